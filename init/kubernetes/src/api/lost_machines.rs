//! Deletes what a restored etcd says about machines that no longer exist. Each deletion names the object that was read,
//! so it never hits a successor of the same name.

use std::collections::BTreeSet;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use muster_kubernetes_objects::{AnyObject, Metadata, Node, VolumeAttachment};
use muster_types::UnixMillis;
use serde_json::{Value, json};

use super::client::{ApiError, KubernetesApiClient, WriteVerb};
use super::nodes::PATH;

const ATTACHMENTS: &str = "/apis/storage.k8s.io/v1/volumeattachments";

/// Most deletions that are under way at a time.
const CONCURRENCY: usize = 16;

/// Returns true for an object that existed at this time.
pub fn existed_at(object: &Metadata, time: UnixMillis) -> bool {
    let created = object.creation_timestamp.parse::<jiff::Timestamp>();
    created.is_ok_and(|created| created.as_millisecond() <= time.as_millis())
}

/// Deletes this version of a Node. For a volume that it has in use at its end, Kubernetes would wait six minutes.
pub async fn delete_node(client: &mut KubernetesApiClient, node: &Node) -> Result<(), ApiError> {
    let path = format!("{PATH}/{}", node.metadata.name);
    let unused = json!({
        "metadata": {"resourceVersion": node.metadata.resource_version},
        "status": {"volumesInUse": null},
    });
    let AnyObject { metadata } =
        client.send(WriteVerb::Merge, &format!("{path}/status"), &unused.to_string()).await?;
    let options = json!({"preconditions": {"resourceVersion": metadata.resource_version}});
    client.change(WriteVerb::Delete, &path, &options).await
}

/// Deletes the pods of a deleted Node. Kubernetes does so only after a minute, and a `StatefulSet` waits for that.
pub async fn delete_pods(client: &mut KubernetesApiClient, node: &str) -> Result<(), ApiError> {
    let mut pods = Vec::new();
    let keep = |AnyObject { metadata: Metadata { namespace, name, uid, .. } }| {
        let options = json!({"gracePeriodSeconds": 0, "preconditions": {"uid": uid}});
        pods.push((format!("/api/v1/namespaces/{namespace}/pods/{name}"), options));
    };
    client.list(&format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{node}"), keep).await?;
    // A machine that has joined under this name since may run them.
    if client.find_metadata(&format!("{PATH}/{node}")).await?.is_some() {
        return Ok(());
    }
    delete_all(client, pods).await
}

/// Lets the drivers detach the volumes that these Nodes had at this time. Kubernetes attaches those again that a new
/// machine of the same name needs.
pub async fn detach_volumes(
    client: &mut KubernetesApiClient,
    nodes: &BTreeSet<&str>,
    time: UnixMillis,
) -> Result<(), ApiError> {
    let mut attachments = Vec::new();
    let keep = |VolumeAttachment { metadata, spec }| {
        if nodes.contains(spec.node_name.as_str()) && existed_at(&metadata, time) {
            let options = json!({"preconditions": {"uid": metadata.uid}});
            attachments.push((format!("{ATTACHMENTS}/{}", metadata.name), options));
        }
    };
    client.list(ATTACHMENTS, keep).await?;
    delete_all(client, attachments).await
}

/// Ends at the first failure: a webhook whose pods were on those machines may delay each deletion.
async fn delete_all(
    client: &mut KubernetesApiClient,
    objects: Vec<(String, Value)>,
) -> Result<(), ApiError> {
    let mut deletions = Vec::new();
    for (path, options) in objects {
        let mut client = client.share();
        deletions.push(async move {
            match client.change(WriteVerb::Delete, &path, &options).await {
                Err(error) if error.is_not_found() || error.is_conflict() => Ok(()),
                result => result,
            }
        });
    }
    stream::iter(deletions).buffer_unordered(CONCURRENCY).try_collect().await
}
