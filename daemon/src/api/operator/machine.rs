//! Operator calls about the machine of one node. The node itself answers them.

use muster_messages::{OperatorMethod, operator as wire};
use tonic::Status;

use super::OperatorContext;
use super::arguments::WithArguments as _;
use super::context::CallContext;

impl OperatorContext {
    pub(super) async fn describe_machine(
        &self,
        caller: &CallContext,
        request: wire::DescribeMachineRequest,
    ) -> Result<wire::DescribeMachineReply, Status> {
        let node = self.target(caller)?;
        let call = OperatorMethod::DescribeMachine;
        let mut reply: wire::DescribeMachineReply =
            self.call_target(caller, call, &request).await?;
        if !self.may_see_arguments(caller) {
            reply.withhold_arguments();
        }
        if let Some(clock) = &mut reply.clock {
            let status = self.operations.status_of(caller, node, caller.node_timeout()).await?;
            clock.source = status.time_source;
            clock.offset_ms =
                status.clock_offset_ms.saturating_sub(self.cluster_offset(caller).await);
        }
        Ok(reply)
    }

    /// Returns the offset of the cluster's time from this node's clock, in milliseconds: the median of the
    /// clocks of the control-plane nodes that answer.
    async fn cluster_offset(&self, caller: &CallContext) -> i64 {
        let nodes = self.group.state().control_plane_ids();
        let asked = nodes
            .into_iter()
            .map(|node| self.operations.status_of(caller, node, caller.node_timeout()));
        let answers = futures::future::join_all(asked).await.into_iter().flatten();
        median(answers.map(|status| status.clock_offset_ms).collect())
    }
}

/// Returns the lower one of two middle values; 0 without values.
fn median(mut values: Vec<i64>) -> i64 {
    values.sort_unstable();
    values.get(values.len().saturating_sub(1) / 2).copied().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_wrong_clock_does_not_move_the_median() {
        assert_eq!(median(vec![5, -3, 900_000]), 5);
        assert_eq!((median(vec![7, 1]), median(vec![4]), median(Vec::new())), (1, 4, 0));
    }
}
