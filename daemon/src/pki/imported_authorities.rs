//! Authorities of `node.yaml`, which a cluster is born with instead of new ones.

use muster_config::{ImportedAuthority, NodeConfig};
use muster_pki::authority::{Authority, AuthorityKind, ImportError};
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

/// Refuses an authority that a new cluster could not use. Without the right time, only one that cannot be read.
pub(crate) fn check(
    config: &NodeConfig,
    now: UnixMillis,
) -> Result<(), (&'static str, ImportError)> {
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

/// Returns the fingerprints, which all founders must have in common.
pub(crate) fn birth_fields(config: &NodeConfig) -> impl Iterator<Item = (String, String)> {
    read(config).filter_map(|(section, authority)| {
        Some((
            format!("{section} (SHA-256)"),
            describe(authority.ok()?.certificate()).ok()?.fingerprint,
        ))
    })
}
