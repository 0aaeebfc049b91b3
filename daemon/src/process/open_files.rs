//! Raises the limit of open files, of this process and of its children.

use rustix::io;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Raises the limit to the largest that the system allows. A shell's is often 1,024, for programs that
/// use `select(2)`: too few for the sessions of a large cluster.
pub fn raise_limit() -> io::Result<()> {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })
}
