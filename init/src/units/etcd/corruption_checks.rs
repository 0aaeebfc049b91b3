//! etcd's own comparisons of its members' data ("Data Corruption" in its operations guide).
//!
//! A member that differs at its start exits. If the leader finds a difference later, it raises the CORRUPT
//! alarm, and etcd accepts no write. It still answers reads.

use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use crate::supervisor::CommandSpec;
use crate::units::ProgramVersion;

/// First version whose check of compactions is used: it came in 3.5.5, and etcd's pull request 16048 fixed it.
const COMPACTION_CHECK: ProgramVersion = ProgramVersion { major: 3, minor: 5, patch: 10 };

/// First version with feature gates. The next one has no experimental flags.
const FEATURE_GATES: ProgramVersion = ProgramVersion { major: 3, minor: 6, patch: 0 };

const INITIAL_FLAG: &str = "--experimental-initial-corrupt-check=true";
const BOTH_GATES: &str = "--feature-gates=CompactHashCheck=true,InitialCorruptCheck=true";
const COMPACTION_GATE: &str = "--feature-gates=CompactHashCheck=true";

/// Time limit for a member to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns the flags for this version. A member pauses while it hashes its whole database. So that is rarer where
/// compactions yield a hash anyway.
pub(super) fn flags(version: ProgramVersion) -> &'static [&'static str] {
    if version >= FEATURE_GATES {
        &[BOTH_GATES, "--corrupt-check-time=1h"]
    } else if version >= COMPACTION_CHECK {
        &[
            INITIAL_FLAG,
            "--experimental-compact-hash-check-enabled=true",
            "--experimental-corrupt-check-time=1h",
        ]
    } else {
        &[INITIAL_FLAG, "--experimental-corrupt-check-time=10m"]
    }
}

/// Takes the check at the start out of a command.
pub(super) fn skip_initial(command: &mut CommandSpec) {
    command.arguments.retain(|flag| flag != INITIAL_FLAG);
    for flag in command.arguments.iter_mut().filter(|flag| *flag == BOTH_GATES) {
        *flag = COMPACTION_GATE.into();
    }
}

/// Returns true if all these members listen. The check at the start waits 7 s for each one that is off or is
/// checking too, while the quorum may depend on this member. Blocks.
pub(super) fn all_listen(peers: &[SocketAddr]) -> bool {
    peers.iter().all(|peer| TcpStream::connect_timeout(peer, CONNECT_TIMEOUT).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_version_gets_a_flag_that_it_lacks() {
        for (version, lacked) in [
            ("3.4.37", "compact-hash"),
            ("3.5.4", "compact-hash"),
            ("3.5.24", "feature-gates"),
            ("3.7.1", "experimental"),
        ] {
            let flags = flags(version.parse().unwrap()).join(" ");
            assert!(flags.contains("corrupt-check-time") && !flags.contains(lacked), "{flags}");
        }
    }
}
