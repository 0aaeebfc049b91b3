//! Tokens that workers got at their adoption. The cluster may not exist by then, so the context keeps each token's
//! verifier until a call succeeds.

use std::path::{Path, PathBuf};
use std::time::Duration;

use data_encoding::HEXLOWER;
use muster_messages::OperatorMethod;
use muster_messages::hello::NodeRole;
use muster_messages::operator::CreateTokenRequest;
use muster_pki::token::Token;
use muster_types::time::whole_millis;
use zeroize::Zeroizing;

use super::api::ApiClient;
use super::error::CallError;
use crate::context::WORKER_TOKENS;
use crate::files::{self, FileError};
use crate::output::print_notice;

/// Lifetime from the token's creation in the cluster, as for `token create`.
const LIFETIME: Duration = Duration::from_hours(24);

/// Bytes of a file: a verifier has two keys.
const MAX_FILE: usize = 1024;

fn id_of(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

impl ApiClient {
    /// Makes the cluster admit one worker with this token. Returns false if it cannot take the token now.
    pub(crate) async fn admit_one_worker(&mut self, token: &Token) -> Result<bool, CallError> {
        let verifier = token.verifier().to_bytes().to_vec();
        match self.create_worker_token(token.id().to_string(), verifier).await {
            Err(error) if error.is_transient() => Ok(false),
            other => other.map(|()| true),
        }
    }

    /// Leaves [`Self::admit_one_worker`] to the next call of this context that succeeds.
    pub(crate) fn admit_one_worker_later(&self, token: &Token) -> Result<(), FileError> {
        let directory = self.context().directory.join(WORKER_TOKENS);
        files::create_private_directory(&directory)?;
        let text = Zeroizing::new(HEXLOWER.encode(&token.verifier().to_bytes()));
        files::replace(&directory.join(token.id().as_str()), text.as_bytes())
    }

    /// Gives the cluster the tokens in these files. A token that it refuses is reported and forgotten.
    pub(super) async fn create_pending_tokens(mut self, pending: Vec<PathBuf>) {
        for path in pending {
            let id = id_of(&path);
            let read = |text: &str| HEXLOWER.decode(text.as_bytes()).unwrap_or_default();
            let verifier = match files::read(&path, MAX_FILE) {
                Ok(text) => read(&text),
                Err(error) => return report_unless_missing(&error),
            };
            match self.create_worker_token(id.clone(), verifier).await {
                Ok(()) => {}
                Err(error) if error.is_transient() => return,
                Err(error) => print_notice(&format!(
                    "the worker that was adopted with the token {id} cannot join: {error}\n\
                     try: adopt it again; `musterctl discover` shows its address"
                )),
            }
            files::remove(&path).unwrap_or_else(|error| report_unless_missing(&error));
        }
    }

    async fn create_worker_token(
        &mut self,
        id: String,
        verifier: Vec<u8>,
    ) -> Result<(), CallError> {
        let message = CreateTokenRequest {
            id,
            verifier,
            roles: vec![NodeRole::Worker.into()],
            ttl_ms: whole_millis(LIFETIME),
            uses_allowed: 1,
            description: "an adopted worker".to_owned(),
            ..CreateTokenRequest::default()
        };
        let kind = OperatorMethod::CreateToken.idempotency();
        let what = "create the worker's token";
        let call = self.call_only(kind, what, message, async |client, request| {
            client.create_token(request).await
        });
        match call.await {
            // An earlier attempt, or another command of this context, has created it.
            Err(error) if error.has_code(tonic::Code::AlreadyExists) => Ok(()),
            other => other.map(drop),
        }
    }
}

/// Another command of this context may have taken the file.
fn report_unless_missing(error: &FileError) {
    if !error.is_missing() {
        print_notice(&muster_types::error::chain(error));
    }
}
