//! etcd's comparison of a member's data with the others' at its start ("Data Corruption" in its operations guide). A
//! member that differs from any other exits. etcd's later checks are off, because `musterd` makes those comparisons.

use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use crate::supervisor::CommandSpec;
use crate::units::ProgramVersion;

/// First version with feature gates. The next one has no experimental flags.
const FEATURE_GATES: ProgramVersion = ProgramVersion { major: 3, minor: 6, patch: 0 };

const INITIAL_FLAG: &str = "--experimental-initial-corrupt-check=true";
const INITIAL_GATE: &str = "--feature-gates=InitialCorruptCheck=true";

/// Time limit for a member to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns the flag for this version.
pub(super) fn flag(version: ProgramVersion) -> &'static str {
    if version >= FEATURE_GATES { INITIAL_GATE } else { INITIAL_FLAG }
}

/// Takes the check out of a command.
pub(super) fn skip_initial(command: &mut CommandSpec) {
    command.arguments.retain(|flag| flag != INITIAL_FLAG && flag != INITIAL_GATE);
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
        for (version, lacked) in [("3.5.24", "feature-gates"), ("3.7.1", "experimental")] {
            assert!(!flag(version.parse().unwrap()).contains(lacked), "{version}");
        }
    }
}
