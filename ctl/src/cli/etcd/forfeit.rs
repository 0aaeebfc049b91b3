//! `etcd forfeit-leadership`.

use clap::Args;
use muster_messages::operator::{EtcdForfeitLeadershipReply, EtcdForfeitLeadershipRequest};
use serde::Serialize;

use crate::cli::failure::CommandFailure;
use crate::client::ApiClient;
use crate::output::{Printer, Render};

/// Move etcd's leadership away from one node, before it is taken down
#[derive(Debug, Args)]
pub(crate) struct ForfeitLeadership {}

impl ForfeitLeadership {
    pub(crate) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let message = EtcdForfeitLeadershipRequest {};
        let what = "move etcd's leadership";
        let node = api.fix_target_node(what).await?;
        let EtcdForfeitLeadershipReply { leader, moved } =
            api.etcd_forfeit_leadership(what, message).await?;
        Ok(out.show(&Forfeited { node, leader, moved })?)
    }
}

#[derive(Debug, Serialize)]
struct Forfeited {
    /// Node that no longer leads, or did not.
    node: String,
    leader: String,
    moved: bool,
}

impl Render for Forfeited {
    fn prose(&self) -> String {
        let Self { node, leader, moved } = self;
        let leader = if leader.is_empty() { "no member" } else { leader };
        if *moved {
            format!("{node} has given up etcd's leadership; {leader} leads now.")
        } else {
            format!("Nothing to do: {node} does not lead etcd; {leader} does.")
        }
    }
}
