//! Claim on the settings of this machine. Several `musterd` may run on one machine, as in a local cluster;
//! each would take what another has written for the original.

use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// Name of an abstract socket (unix(7)). The kernel has one set of them for each network namespace, as it has
/// for most kernel parameters, and frees the name when the process ends.
const NAME: &str = "muster-settings";

/// The claim, until it is dropped.
#[derive(Debug)]
pub struct MachineClaim {
    _socket: UnixDatagram,
}

impl MachineClaim {
    /// Claims the settings. `None` if another process has them.
    pub fn acquire() -> io::Result<Option<Self>> {
        Self::named(NAME)
    }

    fn named(name: &str) -> io::Result<Option<Self>> {
        match UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(name)?) {
            Ok(socket) => Ok(Some(Self { _socket: socket })),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => Ok(None),
            Err(error) => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_process_at_a_time_has_the_settings() {
        let name = format!("muster-settings-test-{}", std::process::id());
        let claim = MachineClaim::named(&name).unwrap();
        assert!(claim.is_some() && MachineClaim::named(&name).unwrap().is_none());
        drop(claim);
        assert!(MachineClaim::named(&name).unwrap().is_some());
    }
}
