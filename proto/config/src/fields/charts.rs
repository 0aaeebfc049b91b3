//! Fields of the cluster's configuration for Helm charts, and for the presets among them.

use std::collections::BTreeMap;
use std::time::Duration;

use muster_types::FeatureLevel;
use serde_json::Value as Json;

use super::super::chart_values::{self as value, AddressRange};
use super::super::field::{ChangeImpact, Field, FieldDefinition, Records};
use super::super::kind::{self, Kind};
use super::super::limits::{MAX_CHARTS, MAX_HOST_ITEMS};
use super::super::os::kinds::NUMBER as COUNT;
use super::cluster::SAME_FOR_ALL;
use super::table;

const LEVEL: FeatureLevel = FeatureLevel(6);

/// The level of the fields that guard a change.
const GUARDS: FeatureLevel = FeatureLevel(7);

const LABEL: &str = "^[a-z0-9]([a-z0-9-]*[a-z0-9])?$";

static RELEASE: Kind<String> = Kind::text(["name", "names"], LABEL, value::release);
static PRESET: Kind<String> = Kind::text(["preset", "presets"], LABEL, value::preset);
static NAME: Kind<String> = Kind::text(["name", "names"], LABEL, value::namespace);
static SECURITY: Kind<String> = Kind::word(value::SECURITY_LEVELS, value::security_level);
static URL: Kind<String> = Kind::text(["URL", "URLs"], "^https?://", value::repository);
static REFERENCE: Kind<String> = Kind::text(["chart", "charts"], "^[A-Za-z0-9]", value::chart);
static NUMBER: Kind<String> = Kind::scalar(["version", "versions"], value::version);
static TIME: Kind<Duration> = Kind::text(["time", "times"], "^[0-9]+[smhd]$", value::timeout);
static RANGE: Kind<AddressRange> =
    Kind::text(["range", "ranges"], "^[0-9A-Fa-f:./ -]+$", str::parse);

/// A field that a preset may leave out.
type Text = Field<Option<String>>;

pub(in super::super) static NAMESPACE: Text =
    Field::optional("namespace", &NAME, "").doc("Namespace of the release. Muster creates it.");
pub(in super::super) static POD_SECURITY: Text =
    Field::optional("podSecurity", &SECURITY, "").doc("Pod Security level of that namespace.");
pub(in super::super) static REPOSITORY: Text =
    Field::optional("repository", &URL, "").doc("URL of a chart repository.");
pub(in super::super) static CHART: Text = Field::optional("chart", &REFERENCE, "")
    .doc("A name in the repository, an `oci://` reference, or the name of an uploaded chart.");
pub(in super::super) static VERSION: Text =
    Field::optional("version", &NUMBER, "").doc("Version of the chart. An upload needs none.");
pub(in super::super) static PLAIN_HTTP: Field<bool> =
    Field::with_default("plainHttp", &kind::BOOLEAN, "false")
        .doc("The registry of an `oci://` reference has no TLS.");
pub(in super::super) static VALUES: Field<Option<Json>> =
    Field::object("values", value::check_values).doc("Values of the chart.");
pub(in super::super) static UNINSTALL: Field<bool> =
    Field::with_default("uninstall", &kind::BOOLEAN, "false").doc("Uninstalls the release.");
pub(in super::super) static ADOPT: Field<bool> =
    Field::with_default("adopt", &kind::BOOLEAN, "false")
        .level(GUARDS)
        .doc("Muster may take over a release of this name that it has not installed.");
pub(in super::super) static ROLLBACK: Field<Option<bool>> =
    Field::optional("rollback", &kind::BOOLEAN, "true without claims and upgrade hooks")
        .level(GUARDS)
        .doc("Muster takes a failed upgrade back.");
pub(in super::super) static TIMEOUT: Field<Duration> = Field::with_default("timeout", &TIME, "5m")
    .level(GUARDS)
    .doc("Time for which a workload may make no progress, and a hook may run.");
pub(in super::super) static ATTEMPT: Field<u32> = Field::with_default("attempt", &COUNT, "1")
    .level(GUARDS)
    .doc("Another number makes Muster try a failed upgrade again.");
pub(in super::super) static ENABLED: Field<bool> =
    Field::with_default("enabled", &kind::BOOLEAN, "true").doc("Muster installs this preset.");
pub(in super::super) static ADDRESSES: Field<Vec<AddressRange>> =
    Field::list("addresses", &RANGE, MAX_HOST_ITEMS, "")
        .or_one()
        .doc("The addresses that MetalLB gives to Services: subnets, or `FIRST-LAST`.");

static OF_CHART: [&FieldDefinition; 12] = [
    NAMESPACE.entry(),
    POD_SECURITY.entry(),
    REPOSITORY.entry(),
    CHART.entry(),
    VERSION.entry(),
    PLAIN_HTTP.entry(),
    VALUES.entry(),
    UNINSTALL.entry(),
    ADOPT.entry(),
    ROLLBACK.entry(),
    TIMEOUT.entry(),
    ATTEMPT.entry(),
];

static OF_PRESET: [&FieldDefinition; 14] = [
    ENABLED.entry(),
    ADDRESSES.entry(),
    NAMESPACE.entry(),
    POD_SECURITY.entry(),
    REPOSITORY.entry(),
    CHART.entry(),
    VERSION.entry(),
    PLAIN_HTTP.entry(),
    VALUES.entry(),
    UNINSTALL.entry(),
    ADOPT.entry(),
    ROLLBACK.entry(),
    TIMEOUT.entry(),
    ATTEMPT.entry(),
];

table! {
    HELM_CHARTS: Records = Field::records("cluster.helmCharts", &RELEASE, &OF_CHART, MAX_CHARTS)
        .level(LEVEL)
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::Live)
        .doc("Charts that Muster installs and upgrades with Helm, by the names of their releases.")
        .note("Workers and readers do not get the values. A release stays when its entry is removed.")
        .example("{web: {namespace: web, chart: 'oci://registry.example.com/web', version: 1.2.3, values: {replicas: 2}}}");

    ADDONS: Records = Field::records("cluster.addons", &PRESET, &OF_PRESET, MAX_CHARTS)
        .level(LEVEL)
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::Live)
        .doc("Presets of charts: `metrics-server`, `local-path` and `metallb`.")
        .note("The fields of a chart replace those of the preset, and `values` are merged into the preset's.")
        .example("{metrics-server: {enabled: true}, metallb: {addresses: 192.168.1.240-192.168.1.250}}");

    UPLOADED_CHARTS: BTreeMap<String, String> =
        Field::table("cluster.uploadedCharts", &kind::MANIFEST_NAME, &kind::UPLOAD_DIGEST, MAX_CHARTS)
        .level(LEVEL)
        .patchable(SAME_FOR_ALL)
        .disturbs(ChangeImpact::Live)
        .doc("Archives of charts that `musterctl config upload` has given to the control-plane nodes.");
}
