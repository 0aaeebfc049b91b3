//! Authorities of `node.yaml`, which a cluster is born with instead of new ones.

use muster_config::{ImportedAuthority, NodeConfig};
use muster_pki::authority::{Authority, AuthorityKind, ImportError, ServiceAccountKey};
use muster_pki::inspect::describe;
use muster_types::UnixMillis;

/// Reads each given authority. Returns it with the path of its section.
pub(crate) fn read(
    config: &NodeConfig,
) -> impl Iterator<Item = (&'static str, Result<Authority, ImportError>)> {
    AuthorityKind::ALL.into_iter().zip(&config.cluster.authorities).filter_map(|(kind, given)| {
        let ImportedAuthority { section, certificate, key } = given.as_ref()?;
        Some((*section, Authority::import(kind, certificate.expose(), key.expose())))
    })
}

const SERVICE_ACCOUNT: &str = "cluster.serviceAccount";

/// Reads the given key for the tokens of service accounts.
pub(crate) fn service_account_key(
    config: &NodeConfig,
) -> Result<Option<ServiceAccountKey>, ImportError> {
    config
        .cluster
        .service_account_key
        .as_ref()
        .map(|key| ServiceAccountKey::import(key.expose()))
        .transpose()
}

/// Refuses an authority that a new cluster could not use. Without the right time, only one that cannot be read.
pub(crate) fn check(
    config: &NodeConfig,
    now: UnixMillis,
) -> Result<(), (&'static str, ImportError)> {
    service_account_key(config).map_err(|error| (SERVICE_ACCOUNT, error))?;
    let mut others = Vec::new();
    read(config).try_for_each(|(section, authority)| {
        let checked = authority.and_then(|authority| {
            authority.check_distinct(&others)?;
            others.push(authority.clone());
            if now.is_plausible() { authority.check_lifetime(now.into()) } else { Ok(()) }
        });
        checked.map_err(|error| (section, error))
    })
}

/// Returns true if the file imports a CA, and so has its key.
pub(crate) fn has_any(config: &NodeConfig) -> bool {
    read(config).next().is_some()
}

/// Returns the fingerprints, which all founders must have in common.
pub(crate) fn birth_fields(config: &NodeConfig) -> impl Iterator<Item = (String, String)> {
    let authorities = read(config).filter_map(|(section, authority)| {
        Some((section, describe(authority.ok()?.certificate()).ok()?.fingerprint))
    });
    let key =
        service_account_key(config).ok().flatten().map(|key| (SERVICE_ACCOUNT, key.fingerprint()));
    authorities
        .chain(key)
        .map(|(section, fingerprint)| (format!("{section} (SHA-256)"), fingerprint))
}
