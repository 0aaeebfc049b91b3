//! The fields of Kubernetes' objects that Muster reads, for every version of the API.
//!
//! An unknown field is ignored, and one that is absent or `null` has its default. Each type is as wide as the API's own,
//! so an address is a `String` and a port an `i64`: whatever a user can store must be readable.

use std::collections::BTreeMap;

use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value};

/// Declares public structs whose fields are optional, and in camel case in JSON.
macro_rules! objects {
    ($(
        $(#[$attribute:meta])*
        $name:ident $(<$item:ident>)? { $($(#[$field_attribute:meta])* $field:ident: $type:ty),* $(,)? }
    )*) => {$(
        #[derive(Debug, Clone, Default, PartialEq, Deserialize)]
        $(#[$attribute])*
        #[serde(default, rename_all = "camelCase")]
        pub struct $name $(<$item>)? {$(
            $(#[$field_attribute])*
            #[serde(deserialize_with = "null_as_default", skip_serializing_if = "is_default")]
            pub $field: $type,
        )*}
    )*};
}

/// Kubernetes writes `null` for some empty lists and times.
fn null_as_default<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    field: D,
) -> Result<T, D::Error> {
    Option::deserialize(field).map(Option::unwrap_or_default)
}

fn is_default<T: Default + PartialEq>(field: &T) -> bool {
    *field == T::default()
}

pub type Labels = BTreeMap<String, String>;

/// A port, by its number or its name.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(untagged)]
pub enum IntOrString {
    Int(i64),
    String(String),
}

// These are the parts that all kinds share, and the API's description of itself.
objects! {
    AnyObject { metadata: Metadata }
    Metadata {
        namespace: String, name: String, uid: String, resource_version: String, generation: i64,
        creation_timestamp: String, deletion_timestamp: Option<String>, deletion_grace_period_seconds: Option<i64>,
        labels: Labels, annotations: Labels, owner_references: Vec<Reference>,
    }
    Reference { kind: String, name: String, uid: String, controller: bool }
    /// The least that a watch needs to know about an object.
    IdentifiedObject { metadata: Identity }
    Identity { namespace: String, name: String, resource_version: Option<String> }
    /// An object with the clients that have written it.
    ManagedObject { metadata: Management }
    Management { uid: String, managed_fields: Vec<FieldManager> }
    FieldManager { manager: String, operation: String }
    #[serde(bound = "T: Deserialize<'de> + Default")]
    List<T> { metadata: ListMetadata, items: Vec<T> }
    ListMetadata { r#continue: String }
    /// A patch replaces the whole list of conditions, so each keeps its `other_fields`.
    #[derive(Serialize)]
    Condition {
        r#type: String, status: String, reason: String, message: String, last_transition_time: String,
        #[serde(flatten)] other_fields: Map<String, Value>,
    }
    LabelSelector { match_labels: Labels, match_expressions: Vec<LabelRequirement> }
    LabelRequirement { key: String, operator: String, values: Vec<String> }
    /// The body of a refusal.
    Status { code: Option<i64>, message: String }
    VersionInfo { git_version: String }
    ApiGroupList { groups: Vec<ApiGroup> }
    ApiGroup { preferred_version: GroupVersion, versions: Vec<GroupVersion> }
    GroupVersion { group_version: String }
    ApiResourceList { resources: Vec<ApiResource> }
    ApiResource { name: String, kind: String, version: String, namespaced: bool }
}

objects! {
    Node { metadata: Metadata, spec: NodeSpec, status: NodeStatus }
    NodeSpec { unschedulable: bool, taints: Vec<Taint>, #[serde(rename = "podCIDRs")] pod_cidrs: Vec<String> }
    /// A patch replaces the whole list of taints, so each keeps its `other_fields`.
    #[derive(Serialize)]
    Taint { key: String, value: String, effect: String, #[serde(flatten)] other_fields: Map<String, Value> }
    NodeStatus { addresses: Vec<NodeAddress>, conditions: Vec<Condition>, node_info: NodeInfo }
    NodeAddress { r#type: String, address: String }
    NodeInfo {
        kubelet_version: String, container_runtime_version: String,
        os_image: String, kernel_version: String, architecture: String, #[serde(rename = "bootID")] boot_id: String,
    }
}

objects! {
    Pod { metadata: Metadata, spec: PodSpec, status: PodStatus }
    PodSpec {
        node_name: String, host_network: bool, priority: i64, runtime_class_name: Option<String>,
        containers: Vec<Container>, init_containers: Vec<Container>, tolerations: Vec<Toleration>,
        readiness_gates: Vec<ReadinessGate>, security_context: PodSecurityContext,
        volumes: Vec<Volume>, resource_claims: Vec<IgnoredAny>,
    }
    /// With any other type, `source` has one field of that name.
    Volume {
        name: String, persistent_volume_claim: Option<ClaimSource>, host_path: Option<HostPathSource>,
        #[serde(flatten)] source: Map<String, Value>,
    }
    HostPathSource { path: String }
    ClaimSource { claim_name: String }
    VolumeMount { name: String, read_only: bool }
    Container {
        name: String, restart_policy: String, ports: Vec<ContainerPort>,
        readiness_probe: Option<Probe>, startup_probe: Option<Probe>, volume_mounts: Vec<VolumeMount>,
    }
    Probe { period_seconds: i64 }
    ContainerPort { name: Option<String>, protocol: Option<String>, container_port: i64, host_port: i64 }
    Toleration { key: String, value: String, effect: String, toleration_seconds: Option<i64> }
    ReadinessGate { condition_type: String }
    PodSecurityContext { sysctls: Option<IgnoredAny> }
    PodStatus {
        phase: String, message: Option<String>, start_time: String,
        conditions: Vec<Condition>, container_statuses: Vec<ContainerStatus>,
        init_container_statuses: Vec<ContainerStatus>,
        #[serde(rename = "podIP")] pod_ip: String,
        #[serde(rename = "podIPs")] pod_ips: Vec<PodIp>,
    }
    PodIp { ip: String }
    ContainerStatus { name: String, ready: bool, state: ContainerState, last_state: ContainerState }
    ContainerState { waiting: StateDetails, terminated: StateDetails }
    StateDetails { reason: String, message: Option<String>, exit_code: i64 }
    LifecycleHandler { sleep: Option<SleepAction>, exec: Option<ExecAction>, http_get: Option<HttpGetAction> }
    SleepAction { seconds: u64 }
    ExecAction { command: Vec<String> }
    HttpGetAction { scheme: String, host: String, port: Option<IntOrString>, path: String, http_headers: Vec<HttpHeader> }
    HttpHeader { name: String, value: String }
    PodDisruptionBudget { metadata: Metadata, spec: BudgetSpec, status: BudgetStatus }
    BudgetSpec { selector: Option<LabelSelector> }
    BudgetStatus { disruptions_allowed: i64 }
    /// A `DaemonSet`, a `Deployment`, a `StatefulSet` or a `Job`.
    Workload { metadata: Metadata, spec: WorkloadSpec, status: WorkloadStatus }
    WorkloadSpec {
        replicas: Option<i64>, paused: bool, suspend: bool, selector: LabelSelector, update_strategy: UpdateStrategy,
        strategy: UpdateStrategy, template: PodTemplate, ordinals: Ordinals, volume_claim_templates: Vec<AnyObject>,
        persistent_volume_claim_retention_policy: ClaimRetention,
    }
    PodTemplate { spec: PodPlacement }
    PodPlacement { node_name: String, node_selector: Labels, affinity: Affinity }
    Affinity { node_affinity: NodeAffinity }
    NodeAffinity { required_during_scheduling_ignored_during_execution: NodeSelector }
    NodeSelector { node_selector_terms: Vec<NodeSelectorTerm> }
    NodeSelectorTerm { match_expressions: Vec<LabelRequirement>, match_fields: Vec<LabelRequirement> }
    UpdateStrategy { r#type: String, rolling_update: RollingUpdate }
    RollingUpdate { partition: i64, max_surge: Option<IntOrString> }
    Ordinals { start: i64 }
    ClaimRetention { when_scaled: String }
    WorkloadStatus {
        observed_generation: i64, replicas: i64, ready_replicas: i64, updated_replicas: i64,
        desired_number_scheduled: i64, current_number_scheduled: i64, number_ready: i64, updated_number_scheduled: i64,
        current_revision: String, update_revision: String, conditions: Vec<Condition>,
    }
}

objects! {
    Service { metadata: Metadata, spec: ServiceSpec }
    ServiceSpec {
        r#type: String, external_name: String, ports: Vec<ServicePort>, selector: Labels,
        publish_not_ready_addresses: bool,
        #[serde(rename = "clusterIP")] cluster_ip: String,
        #[serde(rename = "clusterIPs")] cluster_ips: Vec<String>,
        #[serde(rename = "externalIPs")] external_ips: Vec<String>,
    }
    ServicePort { name: String, protocol: Option<String>, port: Option<i64>, node_port: i64 }
    EndpointSlice { metadata: Metadata, address_type: String, endpoints: Vec<Endpoint>, ports: Vec<ServicePort> }
    Endpoint {
        addresses: Vec<String>, hostname: Option<String>, node_name: String,
        conditions: EndpointConditions, target_ref: Reference,
    }
    EndpointConditions { ready: Option<bool>, serving: Option<bool> }
    NetworkPolicy { spec: PolicySpec }
    PolicySpec { pod_selector: LabelSelector, policy_types: Vec<String>, ingress: Vec<PolicyRule>, egress: Vec<PolicyRule> }
    PolicyRule { #[serde(rename = "from", alias = "to")] peers: Vec<PolicyPeer>, ports: Vec<PolicyPort> }
    PolicyPeer { ip_block: Option<IpBlock>, namespace_selector: Option<LabelSelector>, pod_selector: Option<LabelSelector> }
    IpBlock { cidr: String, except: Vec<String> }
    PolicyPort { protocol: Option<String>, port: Option<IntOrString>, end_port: Option<i64> }
}

objects! {
    ApiService { metadata: Metadata, spec: ApiServiceSpec, status: ApiServiceStatus }
    ApiServiceSpec { service: Option<IgnoredAny> }
    ApiServiceStatus { conditions: Vec<Condition> }
    Event { involved_object: Reference, message: String, last_timestamp: String }
    Lease { metadata: Metadata, spec: LeaseSpec }
    LeaseSpec { holder_identity: String, renew_time: String }
    /// A role or a binding. Muster only compares them with its own.
    RbacObject { rules: Value, subjects: Value }
    /// The values are in Base64.
    Secret { metadata: Metadata, data: BTreeMap<String, Option<String>> }
    /// The `.dockerconfigjson` of a Secret.
    DockerConfig { auths: BTreeMap<String, DockerLogin> }
    DockerLogin { auth: String, username: Option<String>, password: Option<String> }
    ExecCredential { status: CredentialStatus }
    CredentialStatus { expiration_timestamp: Option<String> }
    StorageClass { metadata: Metadata, provisioner: String, reclaim_policy: String }
    VolumeAttachment { metadata: Metadata, spec: AttachmentSpec }
    AttachmentSpec { node_name: String }
    PersistentVolumeClaim { spec: ClaimSpec }
    ClaimSpec { volume_name: String }
    PersistentVolume { spec: PersistentVolumeSpec }
    PersistentVolumeSpec { host_path: Option<IgnoredAny>, local: Option<IgnoredAny> }
}

// The objects of charts.
objects! {
    /// An object of any kind, with its kind.
    TypedObject { api_version: String, kind: String, metadata: Metadata }
    /// A `CustomResourceDefinition`.
    Definition { metadata: Metadata, spec: DefinitionSpec, status: DefinitionStatus }
    DefinitionSpec { group: String, names: DefinitionNames, versions: Vec<DefinitionVersion> }
    DefinitionNames { kind: String }
    /// A change replaces the whole list of versions, so each keeps its `other_fields`.
    #[derive(Serialize)]
    DefinitionVersion { name: String, #[serde(flatten)] other_fields: Map<String, Value> }
    DefinitionStatus { conditions: Vec<Condition>, stored_versions: Vec<String> }
}

// The object of GitOps. init/kubernetes/src/api/muster_config.yaml defines it.
objects! {
    MusterConfig { metadata: Metadata, spec: MusterConfigSpec, status: MusterConfigStatus }
    MusterConfigSpec { settings: Value, release: Option<ReleaseSpec>, rollout: RolloutSpec }
    ReleaseSpec { image: String, image_pull_secret: Option<String>, #[serde(rename = "plainHTTP")] plain_http: bool }
    RolloutSpec {
        windows: Vec<String>, settle: Option<String>, deadline: Option<String>, canary_time: Option<String>,
        max_unavailable: Option<i64>, allow_outage: bool, drain_policy: Option<String>,
    }
    MusterConfigStatus { release: Option<String>, conditions: Vec<Condition> }
}

impl Metadata {
    /// Returns an empty text for a label that is absent.
    pub fn label(&self, key: &str) -> &str {
        self.labels.get(key).map_or("", String::as_str)
    }

    /// Returns an empty text for an annotation that is absent.
    pub fn annotation(&self, key: &str) -> &str {
        self.annotations.get(key).map_or("", String::as_str)
    }

    /// Returns `NAMESPACE/NAME`.
    pub fn full_name(&self) -> String {
        format!("{}/{}", self.namespace, self.name)
    }
}

impl Condition {
    /// Returns the condition of this type.
    pub fn find<'a>(all: &'a [Self], kind: &str) -> Option<&'a Self> {
        all.iter().find(|condition| condition.r#type == kind)
    }

    pub fn is_true(&self) -> bool {
        self.status == "True"
    }
}

impl Taint {
    pub fn new(key: &str, value: &str, effect: &str) -> Self {
        Self { key: key.into(), value: value.into(), effect: effect.into(), ..Self::default() }
    }
}

impl Pod {
    /// Returns true if it has this condition with the status `True`.
    pub fn has_condition(&self, kind: &str) -> bool {
        Condition::find(&self.status.conditions, kind).is_some_and(Condition::is_true)
    }

    pub fn has_ended(&self) -> bool {
        matches!(self.status.phase.as_str(), "Succeeded" | "Failed")
    }

    /// Returns the init containers that run as long as the pod.
    pub fn sidecars(&self) -> impl Iterator<Item = &Container> {
        self.spec.init_containers.iter().filter(|container| container.restart_policy == "Always")
    }
}

impl EndpointSlice {
    /// Returns the name of its Service.
    pub fn service(&self) -> &str {
        self.metadata.label("kubernetes.io/service-name")
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn null_absent_and_unknown_fields_are_read() {
        let slice = r#"{"metadata": {"creationTimestamp": null}, "endpoints": null, "new": [1]}"#;
        let text = format!(r#"{{"items": [{slice}, {{"ports": [{{"port": -1}}]}}]}}"#);
        let list: List<EndpointSlice> = serde_json::from_str(&text).unwrap();
        assert_eq!(list.items[0], EndpointSlice::default());
        assert_eq!(list.items[1].ports[0].port, Some(-1));
    }

    #[test]
    fn taints_and_conditions_are_written_back_with_their_unknown_fields() {
        let taints =
            json!([{"key": "a", "effect": "NoExecute", "timeAdded": "2026-01-01T00:00:00Z"}]);
        let conditions = json!([{"type": "Ready", "status": "True", "new": {"a": 1}}]);
        let object = json!({"spec": {"taints": taints}, "status": {"conditions": conditions}});
        let node = Node::deserialize(&object).unwrap();
        assert_eq!(json!(node.spec.taints), taints);
        assert_eq!(json!(node.status.conditions), conditions);
    }
}
