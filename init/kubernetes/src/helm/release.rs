//! One release, as an attempt or a dry run reads it.

use muster_kubernetes_objects::VersionInfo;
use muster_types::UnixMillis;
use muster_types::kubernetes::{HelmChart, ObjectName};
use tracing::warn;

use super::guard::Guard;
use super::history::History;
use super::inputs::{ChartInputs, Helm};
use super::ledger::Ledger;
use super::live::Live;
use super::objects::{self, ChartObject};
use super::process::Workspace;
use super::proxy::Proxy;
use super::record::{Record, Release};
use super::report::{ChartProblem, blocking};
use super::store::Store;
use crate::api::{ApiError, KubernetesApiClient};
use crate::spec::KeyFile;

pub(super) struct ReleaseView<'a> {
    helm: &'a Helm,
    pub(super) chart: &'a HelmChart,
    pub(super) inputs: &'a ChartInputs,
    pub(super) live: Live<'a>,
    pub(super) store: Store,
    /// As it was last read.
    pub(super) ledger: Ledger,
}

impl<'a> ReleaseView<'a> {
    pub(super) fn new(helm: &'a Helm, chart: &'a HelmChart, inputs: &'a ChartInputs) -> Self {
        let client = &mut KubernetesApiClient::local(&helm.specs, KeyFile::AdminClient);
        Self {
            helm,
            chart,
            inputs,
            live: Live::new(client, chart),
            store: Store::new(client, chart),
            ledger: Ledger::default(),
        }
    }

    pub(super) async fn read(&mut self, now: UnixMillis) -> Result<(), ApiError> {
        self.ledger = self.store.ledger(now).await?;
        Ok(())
    }

    pub(super) async fn own_records(&mut self) -> Result<Vec<Record>, ApiError> {
        let mut records = Vec::new();
        for revision in &self.ledger.own {
            records.push(self.store.own_record(revision.number).await?);
        }
        Ok(records)
    }

    /// Helm may take a manifest that Muster cannot read. That must not freeze the release.
    pub(super) async fn own_objects(
        &mut self,
        number: u32,
    ) -> Result<Vec<ChartObject>, ChartProblem> {
        let record = self.store.own_record(number).await?;
        Ok(self.or_empty(blocking(move || record.release()?.objects()).await))
    }

    /// Reads a record that somebody else has written. A damaged one counts as empty, so that it freezes no release.
    pub(super) async fn public_release(&mut self, number: u32) -> Result<Release, ApiError> {
        let record = self.store.public_record(number).await?;
        Ok(self.or_empty(blocking(move || record.release()).await))
    }

    /// Returns the objects that the last revision of somebody else claims to have.
    pub(super) async fn foreign_objects(&mut self) -> Result<Vec<ChartObject>, ApiError> {
        let Some(last) = self.ledger.ahead() else { return Ok(Vec::new()) };
        // If that revision has failed, the objects of the one before it still exist.
        let deployed = self
            .ledger
            .public
            .iter()
            .rfind(|one| one.was_deployed())
            .filter(|one| one.number != last.number);
        let numbers: Vec<_> =
            deployed.into_iter().chain([last]).map(|revision| revision.number).collect();
        let mut all = Vec::new();
        for number in numbers {
            let release = self.public_release(number).await?;
            let objects = blocking(move || release.objects()).await;
            all.extend(self.or_empty(objects));
        }
        Ok(all)
    }

    fn or_empty<T: Default>(&self, read: Result<T, ChartProblem>) -> T {
        read.unwrap_or_else(|why| {
            warn!(chart = self.chart.setting, %why, "ignoring the content of a record");
            T::default()
        })
    }

    /// Returns the objects of the last own revision that was deployed.
    pub(super) async fn deployed_objects(&mut self) -> Result<Vec<ChartObject>, ChartProblem> {
        let own =
            self.ledger.deployed().or(self.ledger.own.last()).filter(|_| !self.ledger.is_foreign());
        match own.map(|own| own.number) {
            Some(number) => self.own_objects(number).await,
            None => Ok(Vec::new()),
        }
    }

    /// Returns the names in that revision, and in a later one of somebody else.
    pub(super) async fn present_names(&mut self) -> Result<Vec<ObjectName>, ChartProblem> {
        let own = objects::names(&self.deployed_objects().await?);
        Ok([own, objects::names(&self.foreign_objects().await?)].concat())
    }

    /// Prepares a Helm that sees these records. Without a guard, it can change nothing.
    pub(super) async fn workspace(
        &mut self,
        records: Vec<Record>,
        guard: Option<Guard>,
    ) -> Result<Workspace, ChartProblem> {
        let history = History::new(
            Store::new(&mut self.live.client, self.chart),
            records,
            self.ledger.notes.good,
        );
        let proxy = Proxy::start(&self.helm.specs, history, guard).await;
        let proxy =
            proxy.map_err(|error| ChartProblem::Failed(format!("cannot serve Helm: {error}")))?;
        let version: VersionInfo = self.live.client.get("/version").await?;
        Workspace::create(&self.helm.host, self.chart, self.inputs, proxy, version.git_version)
            .await
    }

    /// Says why Muster leaves the release of a person alone.
    pub(super) fn refusal(&self) -> String {
        let release = format!("{} -n {}", self.chart.name, self.chart.namespace);
        let next = match (&self.chart.source, self.chart.adopts) {
            (None, false) => "to uninstall it without its hooks, add `adopt: true`".to_owned(),
            (Some(_), false) => format!("to take it over, copy its values from `helm get values {release}`, and add `adopt: true`"),
            (_, true) => "nobody has agreed to the takeover of its last revision; raise the entry's `attempt`".to_owned(),
        };
        format!("Muster has not installed the release {}; {next}", self.chart.release())
    }
}
