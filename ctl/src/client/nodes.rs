//! Calls to all nodes that `--node` selects, in parallel. Shows nothing.

use futures::{StreamExt as _, stream};
use muster_messages::operator::{Member, MembersReply};

use super::api::ApiClient;
use super::error::CallError;
use super::selector::{NodeArgument, select};

/// Calls at a time. The operator port takes 64 on one connection, streams that stay open included.
const MAX_CALLS: usize = 48;

/// Open streams of one command, over as many connections as they need.
const MAX_STREAMS: usize = 10 * MAX_CALLS;

/// Outcomes of one call to several nodes, by the nodes' names.
#[derive(Debug)]
pub(crate) struct NodeAnswers<T> {
    pub(crate) answers: Vec<(String, T)>,
    pub(crate) failures: Vec<(String, CallError)>,
}

impl ApiClient {
    /// Returns true if `--node` is given.
    pub(crate) fn has_target_node(&self) -> bool {
        !self.selectors.is_empty()
    }

    /// Selects one node by name or id, as `--node` does. A call about one node still needs [`Self::about`] or
    /// [`Self::fix_target_node`], or it fails.
    pub(crate) fn select_node(&mut self, node: String) {
        (self.selectors, self.node) = (vec![NodeArgument::Node(node)], None);
    }

    /// Selects all nodes, unless `--node` is given.
    pub(crate) fn select_all_by_default(&mut self) {
        if self.selectors.is_empty() {
            (self.selectors, self.node) = (vec![NodeArgument::All], None);
        }
    }

    /// Returns the names of the nodes that `--node` selects; `None` without `--node`. `what` completes
    /// "cannot …".
    pub(crate) async fn selected_nodes(
        &mut self,
        what: &'static str,
    ) -> Result<Option<Vec<String>>, CallError> {
        if self.selectors.is_empty() {
            return Ok(None);
        }
        let members = self.selected_members(what).await?;
        Ok(Some(members.into_iter().map(|member| member.name).collect()))
    }

    /// Returns the members that `--node` selects; none without `--node`.
    pub(crate) async fn selected_members(
        &mut self,
        what: &'static str,
    ) -> Result<Vec<Member>, CallError> {
        let MembersReply { members, .. } = self.list_members_for(what).await?;
        select(&self.selectors, &members)
    }

    /// Returns the names of the nodes that `--node` selects; without `--node`, of the one that answers
    /// now. Later calls are about the same nodes.
    pub(crate) async fn fix_selected_nodes(
        &mut self,
        what: &'static str,
    ) -> Result<Vec<String>, CallError> {
        let nodes = match self.selected_nodes(what).await? {
            Some(nodes) => nodes,
            None => vec![self.fetch_version(what).await?.node],
        };
        self.selectors = nodes.iter().cloned().map(NodeArgument::Node).collect();
        Ok(nodes)
    }

    /// Makes a call about each node that `--node` selects, in parallel; without `--node`, about the
    /// node that answers. A node that fails does not hide the others. The failure of an only node is
    /// the error.
    pub(crate) async fn on_each_node<T>(
        &mut self,
        what: &'static str,
        call: impl AsyncFn(&mut Self) -> Result<T, CallError>,
    ) -> Result<NodeAnswers<T>, CallError> {
        let nodes = self.fix_selected_nodes(what).await?;
        self.call_nodes(&nodes, nodes.len() == 1, &call).await
    }

    /// Makes a call about each of these nodes, in parallel. With `is_only` a failure is the error.
    pub(crate) async fn call_nodes<T>(
        &self,
        nodes: &[String],
        is_only: bool,
        call: &impl AsyncFn(&mut Self) -> Result<T, CallError>,
    ) -> Result<NodeAnswers<T>, CallError> {
        let mut calls = Vec::new();
        for node in nodes {
            let mut api = self.about(node)?;
            calls.push(async move { (node.clone(), call(&mut api).await) });
        }
        let mut outcomes = stream::iter(calls).buffered(MAX_CALLS);
        let (mut answers, mut failures) = (Vec::new(), Vec::new());
        while let Some((node, outcome)) = outcomes.next().await {
            match outcome {
                Ok(answer) => answers.push((node, answer)),
                Err(error) if is_only => return Err(error),
                Err(error) => failures.push((node, error)),
            }
        }
        Ok(NodeAnswers { answers, failures })
    }
}

impl ApiClient {
    /// Returns true if `--node` is the name, id or address of one node.
    pub(crate) fn names_one_node(&self) -> bool {
        matches!(self.selectors.as_slice(), [NodeArgument::Node(_) | NodeArgument::Address(_)])
    }

    /// Returns `--node` if it is one name or id.
    pub(crate) fn only_name(&self) -> Option<String> {
        let [NodeArgument::Node(name)] = self.selectors.as_slice() else { return None };
        Some(name.clone())
    }

    /// Like [`Self::on_each_node`], for calls whose replies stay open: all at a time.
    pub(crate) async fn open_on_each_node<T>(
        &mut self,
        what: &'static str,
        call: impl AsyncFn(&mut Self) -> Result<T, CallError>,
    ) -> Result<NodeAnswers<T>, CallError> {
        let nodes = self.fix_selected_nodes(what).await?;
        if nodes.len() > MAX_STREAMS {
            return Err(CallError::TooManyNodes { what, nodes: nodes.len(), most: MAX_STREAMS });
        }
        let mut all = NodeAnswers { answers: Vec::new(), failures: Vec::new() };
        for (number, part) in nodes.chunks(MAX_CALLS).enumerate() {
            if number > 0 {
                self.reconnect(what).await?;
            }
            let NodeAnswers { answers, failures } =
                self.call_nodes(part, nodes.len() == 1, &call).await?;
            all.answers.extend(answers);
            all.failures.extend(failures);
        }
        Ok(all)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::context::ClusterContext;

    /// The bug: each of 10,000 calls had a copy of all names, which is several GB.
    #[test]
    fn the_client_for_one_node_holds_no_other_name() {
        let description = serde_saphyr::from_str("{clusterName: demo, operator: admin}").unwrap();
        let context = ClusterContext { name: "demo".into(), description, directory: "demo".into() };
        let all = ["a", "b"].map(|name| NodeArgument::Node(name.to_owned()));
        let api = ApiClient::new(context, Vec::new(), all.to_vec(), Duration::ZERO);
        assert_eq!(api.about("b").unwrap().selectors, all[1..]);
    }
}
