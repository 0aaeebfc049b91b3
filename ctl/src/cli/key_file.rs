//! The file of `pki rotate secrets --key-file`.

use std::path::{Path, PathBuf};

use muster_messages::operator::disruption::rotate::Key;
use muster_messages::operator::disruption::{Kind, Rotate};
use muster_messages::operator::{Disruption, StartRolloutRequest};
use muster_pki::encryption_key::EncryptionKey;

use super::failure::{CommandError, CommandFailure, ExitCode};
use crate::client::ApiClient;
use crate::files;
use crate::output::print_notice;

/// Bytes of a file with a key.
const MAX_FILE: usize = 1024;

#[derive(Debug, thiserror::Error)]
enum KeyFileError {
    #[error("--key-file is for the key `secrets` only")]
    Unused,
    #[error("{} has no key: 32 bytes in base64\ntry: name a file that does not exist yet", .0.display())]
    NoKey(PathBuf),
}

impl CommandError for KeyFileError {
    fn exit_code(&self) -> ExitCode {
        ExitCode::Usage
    }
}

/// Adds the key in a file to a rotation. A new key is on the disk before the rotation begins, and only if it can begin:
/// the operator would keep a key that nothing needs.
pub(super) async fn add_key(
    rotation: &mut Rotate,
    path: &Path,
    is_dry_run: bool,
    api: &mut ApiClient,
) -> Result<(), CommandFailure> {
    if !rotation.keys.contains(&Key::Secrets.into()) {
        return Err(KeyFileError::Unused.into());
    }
    match files::read(path, MAX_FILE) {
        Err(error) if error.is_missing() => {}
        read => {
            let key: EncryptionKey =
                read?.trim().parse().map_err(|_| KeyFileError::NoKey(path.to_owned()))?;
            rotation.encryption_key = key.expose().to_string();
            return Ok(());
        }
    }
    rotation.encryption_key = EncryptionKey::generate().expose().to_string();
    let shown = path.display();
    if is_dry_run {
        print_notice(&format!("The rotation would write a new key to {shown}."));
        return Ok(());
    }
    let disruption = Some(Disruption { kind: Some(Kind::Rotate(rotation.clone())) });
    let plan = StartRolloutRequest { disruption, dry_run: true, ..Default::default() };
    api.start_privileged_rollout("start the rollout", plan).await?;
    files::create_all(&[(path.to_owned(), format!("{}\n", rotation.encryption_key).as_bytes())])?;
    print_notice(&format!(
        "Wrote the new key to {shown}. A backup has the keys of its time; run `musterctl backup` when the rotation is \
         finished. Keep this file, and the old key, only for plain snapshots of etcd, which need theirs as \
         cluster.secretboxEncryptionSecret."
    ));
    Ok(())
}
