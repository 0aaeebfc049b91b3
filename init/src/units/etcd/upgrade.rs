//! Versions of etcd that may follow each other on the same data. Pure.
//!
//! etcd supports upgrades by one minor version. It supports no way back once all members have the
//! newer version: they have agreed on it then. Until then a member may return to the older one.
//! ("Upgrading etcd" in its documentation.)

use crate::units::ProgramVersion;

/// Reason why a version of etcd must not run on this data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum VersionError {
    #[error(
        "etcd {found} cannot follow {from}, because an upgrade may skip no minor version: install etcd \
         {}.{} on all members first", from.major, from.minor + 1
    )]
    Skips { found: ProgramVersion, from: ProgramVersion },
    #[error(
        "etcd {found} is too old, because all members have had {agreed}: install etcd {}.{} or newer",
        agreed.major, agreed.minor
    )]
    TooOld { found: ProgramVersion, agreed: ProgramVersion },
}

/// Checks that `found` may run on data on which `last` ran, in a cluster whose members have all had
/// `agreed` or newer. `None` stands for unknown.
pub fn check_version(
    found: ProgramVersion,
    last: Option<ProgramVersion>,
    agreed: Option<ProgramVersion>,
) -> Result<(), VersionError> {
    let minor = |version: ProgramVersion| (version.major, version.minor);
    if let Some(agreed) = agreed.filter(|agreed| minor(found) < minor(*agreed)) {
        return Err(VersionError::TooOld { found, agreed });
    }
    let oldest = last.into_iter().chain(agreed).min();
    match oldest.filter(|from| minor(found) > (from.major, from.minor + 1)) {
        Some(from) => Err(VersionError::Skips { found, from }),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(found: &str, last: &str, agreed: &str) -> Result<(), String> {
        let version = |text: &str| text.parse::<ProgramVersion>().ok();
        let result = check_version(version(found).unwrap(), version(last), version(agreed));
        result.map_err(|error| error.to_string())
    }

    #[test]
    fn an_upgrade_skips_no_minor_version_and_can_be_undone_until_all_members_have_it() {
        for (found, last, agreed) in [
            ("3.6.1", "", ""),
            ("3.4.30", "3.4.23", "3.4.23"),
            ("3.4.23", "3.4.30", "3.4.30"),
            ("3.5.0", "3.4.23", "3.4.23"),
            // Back, while another member still has the older one.
            ("3.4.23", "3.5.16", "3.4.23"),
        ] {
            assert_eq!(check(found, last, agreed), Ok(()), "{found} {last} {agreed}");
        }
        for (found, last, agreed, advice) in [
            ("3.6.0", "3.4.23", "", "install etcd 3.5 on all"),
            // This one has been upgraded, another has not.
            ("3.6.0", "3.5.16", "3.4.23", "install etcd 3.5 on all"),
            // A new member.
            ("3.6.0", "", "3.4.23", "install etcd 3.5 on all"),
            ("3.4.23", "3.5.16", "3.5.16", "install etcd 3.5 or newer"),
            ("3.4.23", "", "3.5.16", "install etcd 3.5 or newer"),
        ] {
            let refused = check(found, last, agreed).unwrap_err();
            assert!(refused.contains(advice), "{found} {last} {agreed}: {refused}");
        }
    }
}
