//! Deprecated APIs that clients have used, by the metric `apiserver_requested_deprecated_apis`
//! (<https://kubernetes.io/blog/2020/09/03/warnings/#metrics>).

use std::collections::BTreeSet;

use super::{ApiError, KubernetesApiClient};

/// Returns the APIs that this minor version no longer has, and that the server was asked for since its start.
pub async fn removed_apis(
    client: &mut KubernetesApiClient,
    minor: u32,
) -> Result<BTreeSet<String>, ApiError> {
    Ok(removed(&String::from_utf8_lossy(&client.metrics().await?), minor))
}

fn removed(metrics: &str, minor: u32) -> BTreeSet<String> {
    let api = |line: &str| {
        let labels = line.strip_prefix("apiserver_requested_deprecated_apis{")?.split_once('}')?.0;
        let label = |name: &str| {
            let value = |label: &'_ str| {
                Some(label.strip_prefix(name)?.strip_prefix('=')?.trim_matches('"').to_owned())
            };
            labels.split(',').find_map(value)
        };
        let removed_in: u32 = label("removed_release")?.strip_prefix("1.")?.parse().ok()?;
        let (group, version, resource) = (label("group")?, label("version")?, label("resource")?);
        let name = format!("{group}/{version} {resource}");
        (removed_in <= minor).then(|| name.trim_start_matches('/').to_owned())
    };
    metrics.lines().filter_map(api).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_apis_that_the_version_lacks_are_named() {
        let metrics = r#"# TYPE apiserver_requested_deprecated_apis gauge
apiserver_requested_deprecated_apis{group="",removed_release="",resource="endpoints",subresource="",version="v1"} 1
apiserver_requested_deprecated_apis{group="batch",removed_release="1.25",resource="cronjobs",subresource="",version="v1beta1"} 1
apiserver_requested_deprecated_apis{group="batch",removed_release="1.25",resource="cronjobs",subresource="status",version="v1beta1"} 1
apiserver_requested_deprecated_apis{group="x",removed_release="1.26",resource="y""#;
        assert_eq!(removed(metrics, 24), BTreeSet::new());
        assert_eq!(removed(metrics, 26), BTreeSet::from(["batch/v1beta1 cronjobs".to_owned()]));
    }
}
