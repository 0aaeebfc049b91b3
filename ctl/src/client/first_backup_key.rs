//! Gives a new cluster the key for backups that `init` has made. It precedes a call, because that may need the key.

use std::time::Duration;

use muster_messages::operator::{SetBackupKeyRequest, VersionRequest};
use muster_types::FeatureLevel;
use muster_types::error::chain;
use tokio::time::{Instant, timeout};
use tonic::{Code, Status};

use super::session::GrpcClient;
use crate::context::ClusterContext;
use crate::output::print_notice;

/// The feature level from which a cluster takes the key.
const BACKUPS: FeatureLevel = FeatureLevel(7);

/// The command that runs may be about something else. Without a quorum, a later call tries again.
const TIMEOUT: Duration = Duration::from_secs(2);

enum Offer {
    Taken,
    /// Not every founder has reported its level yet.
    TooEarly,
    /// The cluster gets the key after its upgrade.
    TooOld,
}

/// Leaves at least half of the time until `deadline` to the call that follows.
pub(super) async fn give(client: &mut GrpcClient, context: &mut ClusterContext, deadline: Instant) {
    let Some(recipient) = context.description.owed_backup_key.clone() else { return };
    let time = TIMEOUT.min(deadline.saturating_duration_since(Instant::now()) / 2);
    match timeout(time, offer(client, recipient)).await {
        Ok(Ok(Offer::Taken)) => {}
        Ok(Ok(Offer::TooOld)) => {
            // Only for this command.
            context.description.owed_backup_key = None;
            return;
        }
        Ok(Err(status))
            if matches!(status.code(), Code::InvalidArgument | Code::PermissionDenied) =>
        {
            print_notice(&format!(
                "the cluster has refused its first key for backups: {}\n\
                 try: `musterctl backup key backup.key`, as an admin",
                status.message()
            ));
        }
        // `health` warns of a cluster that stays without a key.
        Ok(Ok(Offer::TooEarly) | Err(_)) | Err(_) => return,
    }
    if let Err(error) = context.update(|file| file.owed_backup_key = None) {
        context.description.owed_backup_key = None;
        print_notice(&chain(&error));
    }
}

async fn offer(client: &mut GrpcClient, recipient: String) -> Result<Offer, Status> {
    let levels = client.version(VersionRequest {}).await?.into_inner().feature_levels;
    match levels.map(|levels| FeatureLevel(levels.current.try_into().unwrap_or(u8::MAX))) {
        Some(FeatureLevel::FIRST) => Ok(Offer::TooEarly),
        Some(level) if level >= BACKUPS => {
            let request = SetBackupKeyRequest { recipient, only_as_first: true, dry_run: false };
            client.set_backup_key(request).await.map(|_| Offer::Taken)
        }
        Some(_) | None => Ok(Offer::TooOld),
    }
}
