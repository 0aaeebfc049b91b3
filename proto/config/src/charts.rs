//! The Helm charts that the cluster's configuration lists, with those of its presets.

use std::collections::BTreeMap;
use std::net::IpAddr;

use muster_types::kubernetes::{ChartSource, HelmChart};
use serde_json::json;

use super::check;
use super::fields::CLUSTER_CONFIG;
use super::fields::charts::{self as field, ADDONS, HELM_CHARTS, UPLOADED_CHARTS};
use super::manifests::{Manifest, ManifestSource};
use super::presets::{METALLB, PRESETS, Preset};
use super::problem::Problems;
use super::source::to_json;
use super::tree::{self, Pair, Value, YamlNode, child_path};
use super::write;

/// A chart as it is written, with the fields of its preset.
struct Entry {
    name: String,
    setting: String,
    node: YamlNode,
}

/// Returns true if the setting with this path belongs to a chart.
pub(super) fn has(path: &str) -> bool {
    [HELM_CHARTS.path(), ADDONS.path(), UPLOADED_CHARTS.path()]
        .iter()
        .any(|own| path.starts_with(own))
}

fn records<'a>(root: &'a YamlNode, path: &str) -> impl Iterator<Item = &'a Pair> {
    let pairs = match root.at(path).map(|node| &node.value) {
        Some(Value::Map(pairs)) => pairs.as_slice(),
        _ => &[],
    };
    pairs.iter().filter(|pair| pair.node.is_map())
}

fn entries(root: &YamlNode) -> Vec<Entry> {
    let entry = |list: &str, pair: &Pair, node| Entry {
        name: pair.key.clone(),
        setting: child_path(list, &pair.key),
        node,
    };
    let enabled = records(root, ADDONS.path()).filter(|pair| {
        field::ENABLED.find(&pair.node) == Some(true)
            || field::UNINSTALL.find(&pair.node) == Some(true)
    });
    let presets = enabled.filter_map(|pair| {
        let mut node = Preset::named(&pair.key)?.checked()?;
        // Another chart is not in the repository of the preset's.
        let [own, usual] = [&pair.node, &node].map(|one| field::CHART.find(one).flatten());
        if own.is_some() && own != usual {
            node.remove(field::REPOSITORY.path());
        }
        overlay(&mut node, &pair.node);
        Some(entry(ADDONS.path(), pair, node))
    });
    let own = records(root, HELM_CHARTS.path());
    presets.chain(own.map(|pair| entry(HELM_CHARTS.path(), pair, pair.node.clone()))).collect()
}

/// Merges mappings key by key. Unlike a patch, it keeps a null: with that, Helm removes a default of the chart.
fn overlay(node: &mut YamlNode, above: &YamlNode) {
    let (Value::Map(pairs), Value::Map(changes)) = (&mut node.value, &above.value) else {
        return node.clone_from(above);
    };
    for change in changes {
        match pairs.iter_mut().find(|pair| pair.key == change.key) {
            Some(pair) => overlay(&mut pair.node, &change.node),
            None => pairs.push(change.clone()),
        }
    }
}

impl Preset {
    pub fn named(name: &str) -> Option<Self> {
        PRESETS.into_iter().find(|preset| preset.name == name)
    }

    /// Returns a configuration that installs the same chart without the preset.
    pub fn as_chart(&self) -> String {
        let lines = self
            .fields
            .trim()
            .lines()
            .fold(String::new(), |all, line| all + "      " + line + "\n");
        let Self { name, version, .. } = self;
        format!("cluster:\n  helmCharts:\n    {name}:\n      version: {version}\n{lines}")
    }

    fn checked(&self) -> Option<YamlNode> {
        let mut problems = Problems::default();
        let mut root = tree::load(&self.as_chart(), &mut problems)?;
        check::document(&mut root, &CLUSTER_CONFIG, &|_| Ok(()), &mut problems);
        root.at(HELM_CHARTS.path())?.get(self.name).cloned()
    }
}

impl Entry {
    fn source(&self, uploads: &BTreeMap<String, String>) -> Result<ChartSource, String> {
        let [repository, chart, version] = [&field::REPOSITORY, &field::CHART, &field::VERSION]
            .map(|field| field.find(&self.node).flatten());
        let chart = chart.ok_or("needs `chart`")?;
        let version = version.ok_or("needs `version`");
        match (chart.starts_with("oci://"), repository) {
            (true, Some(_)) => Err("has an oci:// reference, which needs no `repository`".to_owned()),
            (true, None) => {
                let is_plain = field::PLAIN_HTTP.find(&self.node) == Some(true);
                Ok(ChartSource::Registry { reference: chart, version: version?, is_plain })
            }
            (false, Some(url)) => Ok(ChartSource::Repository { url, chart, version: version? }),
            (false, None) => uploads.get(&chart).cloned().map(ChartSource::Upload).ok_or_else(|| {
                format!("needs `repository`, or the archive: `musterctl config upload FILE.tgz --name {chart}`")
            }),
        }
    }

    fn read(&self, uploads: &BTreeMap<String, String>) -> Result<HelmChart, String> {
        let is_uninstalled = field::UNINSTALL.find(&self.node) == Some(true);
        Ok(HelmChart {
            name: self.name.clone(),
            setting: self.setting.clone(),
            namespace: self.namespace().ok_or("needs `namespace`")?,
            pod_security: field::POD_SECURITY.find(&self.node).flatten(),
            source: (!is_uninstalled).then(|| self.source(uploads)).transpose()?,
            // As text, because Helm reads YAML 1.1, and takes a null as the removal of a default.
            values: self.node.get(field::VALUES.path()).map_or_default(write::document).into(),
            adopts: field::ADOPT.find(&self.node) == Some(true),
            rolls_back: field::ROLLBACK.find(&self.node).flatten(),
            timeout: field::TIMEOUT.find(&self.node).unwrap_or_default(),
            attempt: field::ATTEMPT.find(&self.node).unwrap_or_default(),
        })
    }

    fn namespace(&self) -> Option<String> {
        field::NAMESPACE.find(&self.node).flatten()
    }
}

/// Returns the digests of the uploaded archives, by their names.
pub(super) fn uploads(root: &YamlNode) -> BTreeMap<String, String> {
    UPLOADED_CHARTS.find(root).unwrap_or_default()
}

/// Returns the charts of a checked document.
pub(super) fn read(root: &YamlNode) -> Vec<HelmChart> {
    let uploads = uploads(root);
    entries(root).iter().filter_map(|entry| entry.read(&uploads).ok()).collect()
}

/// Returns the path and the problem of each entry that is incomplete. Its fields may be in several files.
pub(super) fn problems(root: &YamlNode) -> Vec<(String, String)> {
    let (all, uploads) = (entries(root), uploads(root));
    let problem = |(at, entry): (usize, &Entry)| {
        let has_addresses = field::ADDRESSES.find(&entry.node).is_some_and(|all| !all.is_empty());
        let takes_addresses = entry.setting == child_path(ADDONS.path(), METALLB);
        let why = match (entry.read(&uploads), all[..at].iter().find(|one| one.name == entry.name))
        {
            (Err(why), _) => why,
            (_, Some(first)) => format!("has the name of {}", first.setting),
            (Ok(chart), _) if takes_addresses && !has_addresses && chart.source.is_some() => {
                "needs `addresses`, such as 192.168.1.240-192.168.1.250".to_owned()
            }
            _ if has_addresses && !takes_addresses => "takes no `addresses`".to_owned(),
            _ => return None,
        };
        Some((entry.setting.clone(), why))
    };
    all.iter().enumerate().filter_map(problem).collect()
}

/// Returns the setting of the addresses, and the preset's entry. They stay while its release does, also if it is not enabled.
fn pool_entry(root: &YamlNode) -> Option<(String, Entry)> {
    let own = root.at(ADDONS.path())?.get(METALLB)?;
    let mut node = Preset::named(METALLB)?.checked()?;
    overlay(&mut node, own);
    let entry =
        Entry { name: METALLB.to_owned(), setting: child_path(ADDONS.path(), METALLB), node };
    let setting = child_path(&entry.setting, field::ADDRESSES.path());
    (field::UNINSTALL.find(&entry.node) != Some(true)).then_some((setting, entry))
}

/// Returns the objects that give the addresses of its preset to `MetalLB`.
pub(super) fn address_pool(root: &YamlNode) -> Option<Manifest> {
    let (setting, entry) = pool_entry(root)?;
    let addresses: Vec<_> =
        field::ADDRESSES.find(&entry.node)?.iter().map(ToString::to_string).collect();
    let metadata = json!({"name": "muster", "namespace": entry.namespace()?});
    let object = |kind, spec| json!({"apiVersion": "metallb.io/v1beta1", "kind": kind, "metadata": metadata, "spec": spec});
    let pool = object("IPAddressPool", json!({"addresses": addresses}));
    let announcement = object("L2Advertisement", json!({"ipAddressPools": ["muster"]}));
    let source = ManifestSource::Inline(format!("{pool}\n---\n{announcement}\n").into());
    (!addresses.is_empty()).then_some(Manifest { setting, source })
}

/// Refuses a pool with an address of the API. Two nodes would answer for it.
pub(super) fn check_pool(
    root: &YamlNode,
    mut floating: impl Iterator<Item = IpAddr>,
) -> Result<(), String> {
    let Some((setting, entry)) = pool_entry(root) else { return Ok(()) };
    let ranges = field::ADDRESSES.find(&entry.node).unwrap_or_default();
    match floating.find(|address| ranges.iter().any(|range| range.contains(*address))) {
        Some(address) => {
            Err(format!("{setting} has {address}, which is the floating address of the API"))
        }
        None => Ok(()),
    }
}

/// Returns a line for each release that `after` begins to uninstall.
pub(super) fn uninstalled(before: &YamlNode, after: &YamlNode) -> Vec<String> {
    let [before, after] = [before, after].map(|root| {
        let marked =
            entries(root).into_iter().filter(|one| field::UNINSTALL.find(&one.node) == Some(true));
        marked
            .filter_map(|one| Some(format!("{}/{}", one.namespace()?, one.name)))
            .collect::<Vec<_>>()
    });
    let new = after.into_iter().filter(|release| !before.contains(release));
    new.map(|release| format!("the Helm release {release}, with its claims and their data"))
        .collect()
}

/// Every setting as text, by its path in the document.
pub(super) fn values(charts: &[HelmChart]) -> BTreeMap<String, String> {
    let mut values = BTreeMap::new();
    for chart in charts {
        let source =
            chart.source.as_ref().map_or_else(|| "uninstalled".to_owned(), ToString::to_string);
        let level = chart.pod_security.as_ref().map_or_default(|level| format!(" ({level})"));
        values.insert(chart.setting.clone(), format!("{source} in {}{level}", chart.namespace));
        if !chart.values.is_empty() {
            values
                .insert(child_path(&chart.setting, field::VALUES.path()), chart.values.to_string());
        }
    }
    values
}

/// Returns the texts and numbers in the values of a chart, which no message may repeat.
pub fn secrets_of(chart: &HelmChart) -> Vec<String> {
    fn collect(node: &YamlNode, found: &mut Vec<String>) {
        match &node.value {
            Value::Scalar { text, .. } if !to_json(node).is_boolean() => {
                found.push(text.to_string());
            }
            Value::List(items) => items.iter().for_each(|item| collect(item, found)),
            Value::Map(pairs) => pairs.iter().for_each(|pair| collect(&pair.node, found)),
            _ => {}
        }
    }
    let mut found = Vec::new();
    collect(&tree::load(&chart.values, &mut Problems::default()).unwrap_or_default(), &mut found);
    found
}

#[cfg(test)]
mod tests {
    use muster_types::{ConfigFiles, FeatureLevel, Role};

    use super::*;
    use crate::{ClusterConfig, redact, removed_settings, settings_of_worker};

    const WEB: &str = "namespace: web, repository: 'https://a.example', chart: web, version: 1.2.3";

    fn files(cluster: &str) -> ConfigFiles {
        [("a.yaml".to_owned(), format!("cluster: {{{cluster}}}"))].into()
    }

    fn charts(cluster: &str) -> Result<Vec<HelmChart>, String> {
        ClusterConfig::parse(&files(cluster))
            .map(|config| config.charts())
            .map_err(|e| e.to_string())
    }

    #[test]
    fn helm_gets_the_values_as_written_and_nobody_else_gets_them() {
        let values = "{a: no, b: null, c: [1.10, '7'], 'on': {password: hunter2}}";
        let files = files(&format!("helmCharts: {{web: {{{WEB}, values: {values}}}}}"));
        let (config, name) = (ClusterConfig::parse(&files).unwrap(), "a".parse().unwrap());
        let written = "a: no\nb: null\nc:\n  - 1.10\n  - \"7\"\n\"on\":\n  password: hunter2\n";
        assert_eq!(
            (&**config.charts()[0].values, config.feature_level()),
            (written, FeatureLevel(6))
        );
        assert_eq!(secrets_of(&config.charts()[0]), ["no", "1.10", "7", "hunter2"]);
        let settings = config.settings(&name, Role::ControlPlane);
        let shown = (
            redact(&files),
            settings.clone().redacted().values(),
            settings,
            settings_of_worker(&files, &name, crate::ListRule::Merge),
        );
        assert!(!format!("{shown:?}").contains("hunter2") && shown.0["a.yaml"].contains("1.2.3"));
        assert!(ClusterConfig::parse(&shown.0).unwrap_err().to_string().contains("is redacted"));
    }

    #[test]
    fn an_incomplete_or_unsafe_entry_is_refused_with_what_it_lacks() {
        for (entry, expected) in [
            ("chart: a", "needs `namespace`"),
            ("namespace: a", "needs `chart`"),
            ("namespace: a, chart: a", "config upload FILE.tgz --name a"),
            ("namespace: a, chart: 'oci://a/b'", "needs `version`"),
            ("namespace: a, chart: 'oci://a/b', version: 1.2", "not an exact version"),
            ("namespace: a, chart: 'oci://me:hunter2@a/b'", "must be a name"),
            ("namespace: a, chart: cilium/cilium", "with its URL in `repository`"),
            ("namespace: a, chart: --debug", "must be a name"),
            ("namespace: a, repository: 'oci://a/b'", "is a registry"),
            ("namespace: a, repository: 'https://me:hunter2@a'", "machine.registries.config"),
            ("namespace: a, values: 'password: hunter2'", "must be a mapping"),
        ] {
            let error = charts(&format!("helmCharts: {{web: {{{entry}}}}}")).unwrap_err();
            assert!(error.contains(expected) && !error.contains("hunter2"), "{entry}: {error}");
        }
        for (cluster, expected) in [
            ("addons: {metallb: {}}".to_owned(), "needs `addresses`"),
            ("addons: {metallb: {addresses: 10.0.0.9-10.0.0.1}}".to_owned(), "neither a subnet"),
            ("addons: {traefik: {}}".to_owned(), "is not one of metrics-server"),
            (
                format!("addons: {{local-path: {{}}}}, helmCharts: {{local-path: {{{WEB}}}}}"),
                "has the name of",
            ),
        ] {
            assert!(charts(&cluster).unwrap_err().contains(expected), "{cluster}");
        }
    }

    #[test]
    fn a_preset_is_the_chart_that_it_prints_and_takes_overrides() {
        for preset in PRESETS {
            let more = if preset.name == METALLB { "addresses: 10.0.0.0/28" } else { "" };
            let [switched] =
                &charts(&format!("addons: {{{}: {{{more}}}}}", preset.name)).unwrap()[..]
            else {
                panic!()
            };
            let printed =
                ClusterConfig::parse(&[("a".to_owned(), preset.as_chart())].into()).unwrap();
            assert_eq!(
                printed.charts(),
                [HelmChart {
                    setting: format!("cluster.helmCharts.{}", preset.name),
                    ..switched.clone()
                }]
            );
        }
        let own = "addons: {metallb: {addresses: 10.0.0.1, chart: 'oci://a/b', values: {c: null}}, local-path: {enabled: false}}";
        let [chart] = &charts(own).unwrap()[..] else { panic!() };
        assert_eq!(chart.source.as_ref().unwrap().to_string(), "oci://a/b 0.16.1");
        assert_eq!(*chart.values, "frrk8s:\n  enabled: false\nc: null\n");
    }

    #[test]
    fn the_pool_is_a_manifest_and_may_not_have_the_address_of_the_api() {
        let with = |vip: &str| {
            let mut files =
                files("addons: {metallb: {enabled: false, addresses: [10.0.0.5-10.0.0.9]}}");
            files.insert(
                "b".to_owned(),
                format!("machine: {{network: {{interfaces: [{{vip: {{ip: {vip}}}}}]}}}}"),
            );
            ClusterConfig::parse(&files).unwrap()
        };
        let ManifestSource::Inline(text) = &with("10.0.0.4").manifests()[0].source else {
            panic!()
        };
        assert!(
            crate::split_manifest(text).unwrap().len() == 2 && text.contains("10.0.0.5-10.0.0.9")
        );
        let check = |vip| with(vip).check_additions(&ClusterConfig::default(), None);
        assert!(check("10.0.0.4").is_ok() && check("10.0.0.9").is_err());
    }

    #[test]
    fn only_a_new_request_to_uninstall_loses_the_release() {
        let [kept, gone] = ["", ", uninstall: true"]
            .map(|more| files(&format!("helmCharts: {{web: {{{WEB}{more}}}}}")));
        let loses = |before: &ConfigFiles, after: &ConfigFiles| {
            let nodes = [("a".parse().unwrap(), Role::ControlPlane)];
            removed_settings(before, after, &nodes, crate::ListRule::Merge)
                .iter()
                .any(|line| line.contains("release web/web"))
        };
        assert!(loses(&kept, &gone) && loses(&files(""), &gone));
        assert!(!loses(&gone, &gone) && !loses(&kept, &files("")));
    }
}
