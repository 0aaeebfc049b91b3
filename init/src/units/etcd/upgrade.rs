//! Versions of etcd that may follow each other on the same data. Pure.
//!
//! etcd supports upgrades by one minor version. It supports no way back once all members have the
//! newer version: they have agreed on it then. Until then a member may return to the older one.
//! ("Upgrading etcd" in its documentation.)

use crate::units::ProgramVersion;
use crate::units::version_rules::{
    etcd_before_next_minor, etcd_corrupts_data, etcd_for_old_logs, is_known_etcd,
};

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
    #[error(
        "etcd {found} cannot follow {from}: install etcd {needed} or a later patch version on all members first"
    )]
    NeedsPatch { found: ProgramVersion, from: ProgramVersion, needed: ProgramVersion },
    #[error(
        "etcd {found} may crash on the data of {from}: install etcd {needed} or a later patch version"
    )]
    FailsOnData { found: ProgramVersion, from: ProgramVersion, needed: ProgramVersion },
    #[error("etcd {found} can corrupt its data: install a later patch version")]
    Corrupts { found: ProgramVersion },
    #[error(
        "this version of Muster does not know etcd {found}: upgrade Muster first, or install an older etcd"
    )]
    Unknown { found: ProgramVersion },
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
    // A member keeps what it has run: a refusal would only cost the quorum. `health` warns.
    if etcd_corrupts_data(found) && last != Some(found) {
        return Err(VersionError::Corrupts { found });
    }
    if !is_known_etcd(found) && last.is_none_or(|last| minor(last) < minor(found)) {
        return Err(VersionError::Unknown { found });
    }
    let Some(from) = last.into_iter().chain(agreed).min() else { return Ok(()) };
    if minor(found) > (from.major, from.minor + 1) {
        return Err(VersionError::Skips { found, from });
    }
    if let Some(needed) = etcd_for_old_logs(found)
        && minor(from) < minor(found)
        && last != Some(found)
    {
        return Err(VersionError::FailsOnData { found, from, needed });
    }
    let is_upgrade = minor(found) > minor(last.unwrap_or(from));
    match etcd_before_next_minor(from).filter(|_| is_upgrade) {
        Some(needed) => Err(VersionError::NeedsPatch { found, from, needed }),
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
            ("3.5.3", "3.4.23", "3.4.23"),
            ("3.6.0", "3.5.32", "3.5.32"),
            ("3.7.4", "3.6.11", "3.6.11"),
            ("3.7.1", "", ""),
            ("3.7.1", "3.7.5", "3.7.1"),
            // It has run here before.
            ("3.7.1", "3.7.1", "3.6.14"),
            ("3.5.1", "3.5.1", "3.5.1"),
            ("3.6.1", "3.6.0", "3.5.16"),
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
            ("3.6.5", "3.5.32", "3.5.30", "install etcd 3.5.32 or a later"),
            ("3.6.5", "", "3.5.30", "install etcd 3.5.32 or a later"),
            ("3.7.5", "3.6.10", "3.6.10", "install etcd 3.6.11 or a later"),
            ("3.7.0", "3.6.18", "3.6.18", "install etcd 3.7.4 or a later"),
            ("3.7.3", "", "3.6.18", "install etcd 3.7.4 or a later"),
            ("3.5.2", "3.4.23", "3.4.23", "can corrupt"),
            ("3.5.0", "", "", "can corrupt"),
        ] {
            let refused = check(found, last, agreed).unwrap_err();
            assert!(refused.contains(advice), "{found} {last} {agreed}: {refused}");
        }
    }
}
