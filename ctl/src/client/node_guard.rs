//! Stops a call about one node that does not name its node although `--node` selects some. The cluster would carry it
//! out on the node that answers.

use muster_messages::OperatorMethod;
use muster_messages::operator::Scope;
use muster_types::wire::NODE_METADATA;
use tonic::service::Interceptor;
use tonic::{GrpcMethod, Request, Status};

/// The calls that have another scope than that of one node, and still go to the node that they name.
const ALSO_ABOUT_ONE_NODE: [OperatorMethod; 5] = [
    OperatorMethod::NodeStatus,
    OperatorMethod::PlanEtcdRestore,
    OperatorMethod::PullImage,
    OperatorMethod::RunDebugContainer,
    OperatorMethod::WriteDebugInput,
];

/// Marks the requests of a client that has selected nodes.
#[derive(Debug, Clone, Copy)]
pub(super) struct HasSelection;

/// Sees every request of a session.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NodeGuard;

impl Interceptor for NodeGuard {
    fn call(&mut self, request: Request<()>) -> Result<Request<()>, Status> {
        let name = request.extensions().get::<GrpcMethod<'_>>().map_or("", GrpcMethod::method);
        let is_about_one_node = OperatorMethod::ALL.iter().any(|call| {
            call.as_str() == name
                && (call.scope() == Scope::Node || ALSO_ABOUT_ONE_NODE.contains(call))
        });
        if is_about_one_node
            && request.extensions().get::<HasSelection>().is_some()
            && !request.metadata().contains_key(NODE_METADATA)
        {
            return Err(Status::internal(format!(
                "{name} was not sent, because it names none of the selected nodes; this is a bug of musterctl"
            )));
        }
        Ok(request)
    }
}
