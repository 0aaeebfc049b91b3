//! Gives a new cluster the release keys that `init` has chosen, after the first call that the cluster answers.

use std::time::Duration;

use muster_messages::OperatorMethod;
use muster_messages::operator::TrustFirstReleaseKeysRequest;
use muster_types::error::chain;
use tonic::Code;

use super::ApiClient;
use crate::output::print_notice;

/// The command that runs is about something else. Without a quorum, a later one tries again.
const TIMEOUT: Duration = Duration::from_secs(2);

impl ApiClient {
    pub(super) async fn give_first_release_keys(&mut self) {
        let keys =
            self.context().description.release_keys.iter().map(ToString::to_string).collect();
        let request = TrustFirstReleaseKeysRequest { keys };
        let mut api = self.clone();
        api.set_timeout(TIMEOUT);
        let kind = OperatorMethod::TrustFirstReleaseKeys.idempotency();
        let what = "give the cluster its release keys";
        let reply = api.call_only(kind, what, request, async |client, request| {
            client.trust_first_release_keys(request).await
        });
        match reply.await {
            Ok(reply) if reply.is_early => return,
            Ok(_) => {}
            // That cluster gets them with its first import.
            Err(error) if error.has_code(Code::Unimplemented) => {}
            Err(error) if error.is_transient() => return,
            Err(error) => print_notice(&format!(
                "{error}\ntry: add the output of `musterctl release public-key` to cluster.releases.keys"
            )),
        }
        if let Err(error) = self.context_mut().update(|file| file.owes_release_keys = false) {
            print_notice(&chain(&error));
        }
    }
}
