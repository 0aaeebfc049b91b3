//! Applies manifests, and deletes the objects that have left them. An object is applied once for each text that it
//! has, so nothing here competes with other controllers or with people.

mod creations;
mod discovery;
mod inventory;
mod store;

use std::collections::BTreeMap;

use futures::future::BoxFuture;
use hyper::StatusCode;
use muster_kubernetes_objects::{AnyObject, VersionInfo};
use muster_types::kubernetes::{ObjectName, object_text};
use serde_json::json;
use tracing::{info, warn};

pub(crate) use self::discovery::Discovery;
pub use self::inventory::{DesiredObject, KEPT_KINDS};
use self::inventory::{Inventory, Record};
use self::store::StoredInventory;
use crate::api::{ApiError, KubernetesApiClient, WriteVerb};

const DEFINITION: &str = "CustomResourceDefinition";

/// Kinds that other objects need.
const FIRST_KINDS: [&str; 2] = ["Namespace", DEFINITION];

/// The key of a problem that belongs to no manifest.
pub const ALL_MANIFESTS: &str = "manifests";

/// The manifests of a configuration, as one node has read them.
#[derive(Debug, Default)]
pub struct Manifests {
    /// Each object with the name of its manifest, in their order.
    pub objects: Vec<(String, DesiredObject)>,
    /// The manifests that cannot be used. With any, nothing is deleted.
    pub problems: ManifestProblems,
}

/// The first problem of each manifest, by its name.
#[derive(Debug, Clone, Default)]
pub struct ManifestProblems {
    /// Those that time may solve, such as a webhook that has not started.
    pub passing: BTreeMap<String, String>,
    pub lasting: BTreeMap<String, String>,
}

impl ManifestProblems {
    /// Notes a problem, unless the manifest has one that is as serious.
    pub fn add(&mut self, manifest: &str, why: String, may_pass: bool) {
        if !may_pass {
            self.passing.remove(manifest);
            self.lasting.entry(manifest.to_owned()).or_insert(why);
        } else if !self.has(manifest) {
            self.passing.insert(manifest.to_owned(), why);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.passing.is_empty() && self.lasting.is_empty()
    }

    fn has(&self, manifest: &str) -> bool {
        self.passing.contains_key(manifest) || self.lasting.contains_key(manifest)
    }
}

/// Reads the text of the manifest with this name. All texts together may not fit into memory.
pub type TextReader<'a> = &'a (dyn Fn(&str) -> BoxFuture<'static, Result<String, String>> + Sync);

/// One pass over the manifests.
struct Pass<'a> {
    client: &'a mut KubernetesApiClient,
    read: TextReader<'a>,
    discovery: Discovery,
    stored: StoredInventory,
    inventory: Inventory,
    problems: ManifestProblems,
    /// The manifests define kinds, which the API serves only a moment later.
    defines_kinds: bool,
}

/// Makes one pass for the cluster with this id. `former` is the cluster that it was rebuilt from, and `epoch` changes
/// with each restore or recovery. Returns the first problem of each manifest.
///
/// # Errors
/// The inventory could not be read or written. The pass can be repeated.
pub async fn reconcile(
    client: &mut KubernetesApiClient,
    (cluster, former, epoch): (&str, Option<&str>, &str),
    manifests: &Manifests,
    read: TextReader<'_>,
) -> Result<ManifestProblems, ApiError> {
    let mut stored = StoredInventory::read(client, cluster, former).await?;
    let mut inventory = stored.inventory.clone();
    creations::settle(client, &mut inventory).await?;
    inventory.enter_epoch(epoch, manifests.objects.iter().map(|(_, object)| object));
    let mut changed: Vec<_> =
        manifests.objects.iter().filter(|(_, object)| !inventory.has(object)).collect();
    changed.sort_by_key(|(_, object)| !FIRST_KINDS.contains(&object.name.kind.as_str()));
    let names: Vec<_> = changed.iter().map(|(_, object)| object.name.clone()).collect();
    for name in &names {
        inventory.invalidate(name);
    }
    creations::announce(client, &mut inventory, names).await?;
    if manifests.problems.is_empty() {
        inventory.invalidate_others(manifests.objects.iter().map(|(_, object)| object));
    }
    match stored.write(client, &inventory).await {
        // A broken webhook may refuse it, and this change may repair the webhook.
        Err(error @ ApiError::Refused { .. }) if !error.is_conflict() => {}
        written => written?,
    }
    let problems = manifests.problems.clone();
    let defines_kinds = manifests.objects.iter().any(|(_, object)| object.name.kind == DEFINITION);
    let mut pass = Pass {
        client,
        read,
        discovery: Discovery::default(),
        stored,
        inventory,
        problems,
        defines_kinds,
    };
    let result = pass.run(&changed, manifests).await;
    pass.stored.write(pass.client, &pass.inventory).await?;
    result.map(|()| pass.problems)
}

/// The reason why an object is not changed.
#[derive(Debug, thiserror::Error)]
enum ChangeError {
    #[error(transparent)]
    Api(#[from] ApiError),
    #[error("the API does not serve this kind in this version")]
    UnknownKind,
    #[error("it is still being deleted")]
    Terminating,
}

impl Pass<'_> {
    async fn run(
        &mut self,
        changed: &[&(String, DesiredObject)],
        manifests: &Manifests,
    ) -> Result<(), ApiError> {
        for objects in changed.chunk_by(|one, other| one.0 == other.0) {
            let manifest = &objects[0].0;
            let text = match (self.read)(manifest).await {
                Ok(text) => text,
                Err(why) => {
                    self.problems.add(manifest, why, true);
                    continue;
                }
            };
            let mut namespace = objects[0].1.default_namespace.as_deref();
            for (_, object) in objects {
                let created = match namespace.take() {
                    Some(name) => self.client.ensure_namespace(name).await.map(drop),
                    None => Ok(()),
                };
                let applied = async {
                    created?;
                    self.apply(object, &object_text(&text, &object.range)).await
                };
                if let Err(error) = applied.await {
                    self.report(manifest, "apply", &object.name, error).await?;
                }
            }
        }
        for (manifest, object) in
            manifests.objects.iter().filter(|(_, object)| !self.inventory.has(object))
        {
            if !self.problems.has(manifest) {
                let twice = format!("{} is listed twice, in two forms", object.name);
                self.problems.add(manifest, twice, false);
            }
        }
        if !self.problems.is_empty() {
            return Ok(());
        }
        let desired: Vec<_> = manifests.objects.iter().map(|(_, object)| object).collect();
        for record in self.inventory.obsolete(&desired) {
            if let Err(error) = self.delete(&record).await {
                self.report(ALL_MANIFESTS, "delete", &record.name, error.into()).await?;
            }
        }
        Ok(())
    }

    /// Notes the problem of one object. Fails if the API as a whole does not answer, and not only a webhook.
    async fn report(
        &mut self,
        manifest: &str,
        verb: &str,
        object: &ObjectName,
        error: ChangeError,
    ) -> Result<(), ApiError> {
        let may_pass = match &error {
            ChangeError::Api(ApiError::Refused { status, .. }) => {
                status.is_server_error()
                    || [StatusCode::CONFLICT, StatusCode::TOO_MANY_REQUESTS].contains(status)
                    // The earlier problem may be that of its namespace.
                    || [StatusCode::FORBIDDEN, StatusCode::NOT_FOUND].contains(status)
                        && !self.problems.passing.is_empty()
            }
            ChangeError::UnknownKind => self.defines_kinds,
            ChangeError::Api(ApiError::NoAnswer(_)) | ChangeError::Terminating => true,
        };
        let why = match error {
            // The message may repeat a value, and readers see it.
            ChangeError::Api(ApiError::Refused { status, .. }) if object.kind == "Secret" => {
                format!("{status}; `kubectl apply --server-side --dry-run=server` shows the reason")
            }
            ChangeError::Api(ApiError::NoAnswer(why)) => {
                self.client.get::<VersionInfo>("/version").await.map(|_| why)?
            }
            error => error.to_string(),
        };
        self.problems.add(manifest, format!("cannot {verb} {object}: {why}"), may_pass);
        Ok(())
    }

    async fn apply(&mut self, object: &DesiredObject, text: &str) -> Result<(), ChangeError> {
        let path = self
            .discovery
            .path(self.client, &object.name)
            .await?
            .ok_or(ChangeError::UnknownKind)?;
        let present = self.client.find::<AnyObject>(&path).await?.map(|found| found.metadata.uid);
        let mut is_new = present.is_none();
        if !is_new && self.inventory.announced().contains(&object.name) {
            // Somebody else has created it meanwhile. Once it is applied, the announcement would claim it.
            self.inventory.settle(&object.name, None);
            self.stored.write(self.client, &self.inventory).await?;
        }
        let AnyObject { metadata } =
            match (self.client.send(WriteVerb::Apply, &path, text).await, present) {
                // Most of a Job cannot be changed.
                (
                    Err(ApiError::Refused { status: StatusCode::UNPROCESSABLE_ENTITY, .. }),
                    Some(uid),
                ) if object.name.kind == "Job" && object.name.api_version == "batch/v1" => {
                    is_new = true;
                    self.replace(&path, &uid, text).await?
                }
                (applied, _) => applied?,
            };
        // The API accepts the change, and deletes the object once its finalizers are done.
        if metadata.deletion_timestamp.is_some() {
            return Err(ChangeError::Terminating);
        }
        self.inventory.insert(object, &metadata.uid, is_new);
        info!(object = %object.name, "applied an object of a manifest");
        Ok(())
    }

    /// Deletes the object with this id and creates it again, unless the API would refuse the new one.
    async fn replace(&mut self, path: &str, uid: &str, text: &str) -> Result<AnyObject, ApiError> {
        let collection = path.rsplit_once('/').unwrap_or_default().0;
        match self.client.send::<AnyObject>(WriteVerb::Validate, collection, text).await {
            Err(error) if !error.is_conflict() => return Err(error),
            _ => {}
        }
        let options = json!({"preconditions": {"uid": uid}, "propagationPolicy": "Background"});
        self.client.change(WriteVerb::Delete, path, &options).await?;
        info!(path, "replacing a Job that has changed");
        self.client.send(WriteVerb::Apply, path, text).await
    }

    async fn delete(&mut self, record: &Record) -> Result<(), ApiError> {
        let path = self.discovery.path(self.client, &record.name).await?;
        if let Some(path) = path.filter(|_| !record.is_kept()) {
            let options =
                json!({"preconditions": {"uid": record.uid}, "propagationPolicy": "Background"});
            match self.client.change(WriteVerb::Delete, &path, &options).await {
                Ok(()) => info!(object = %record.name, "deleted an object that no manifest has"),
                // The object is gone, or somebody has created another one of its name.
                Err(error) if error.is_not_found() || error.is_conflict() => {}
                Err(error) => return Err(error),
            }
        } else {
            warn!(object = %record.name, "an object that no manifest has is not deleted");
        }
        self.inventory.remove(record);
        Ok(())
    }
}
