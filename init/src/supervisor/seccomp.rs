//! The seccomp filter of a process without privileges. It hides the parts of the kernel that a server of Go does not
//! use, and that most escalations of privileges have used. Calls that need a capability fail anyway.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use seccompiler::{
    BackendError, BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition,
    SeccompFilter, SeccompRule,
};

/// The filter; `None` on an architecture that seccompiler does not know.
pub(super) static FILTER: LazyLock<Option<BpfProgram>> = LazyLock::new(|| build().ok());

/// They fail as on a kernel that lacks them. A filter cannot read the flags of `clone3`, and its callers then use
/// `clone`.
const HIDDEN: [libc::c_long; 15] = [
    libc::SYS_add_key,
    libc::SYS_bpf,
    libc::SYS_clone3,
    libc::SYS_io_uring_enter,
    libc::SYS_io_uring_register,
    libc::SYS_io_uring_setup,
    libc::SYS_keyctl,
    libc::SYS_perf_event_open,
    libc::SYS_process_vm_readv,
    libc::SYS_process_vm_writev,
    libc::SYS_ptrace,
    libc::SYS_request_key,
    libc::SYS_setns,
    libc::SYS_unshare,
    libc::SYS_userfaultfd,
];

/// Added to the number of a call by the x32 ABI, which has the architecture of x86-64 (seccomp(2)).
const X32: i64 = 0x4000_0000;

fn build() -> Result<BpfProgram, BackendError> {
    // A user namespace has every capability.
    let flag = u64::from(libc::CLONE_NEWUSER.cast_unsigned());
    let is_set =
        SeccompCondition::new(0, SeccompCmpArgLen::Dword, SeccompCmpOp::MaskedEq(flag), flag)?;
    let mut rules: BTreeMap<_, _> = HIDDEN.map(|call| (call, Vec::new())).into();
    rules.insert(libc::SYS_clone, vec![SeccompRule::new(vec![is_set])?]);
    rules.extend(rules.clone().into_iter().map(|(call, rules)| (call | X32, rules)));
    let missing = SeccompAction::Errno(libc::ENOSYS.cast_unsigned());
    SeccompFilter::new(rules, SeccompAction::Allow, missing, std::env::consts::ARCH.try_into()?)?
        .try_into()
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn a_process_under_the_filter_starts_others_and_gets_no_user_namespace() {
        let run = || {
            // It applies to this thread and its children.
            seccompiler::apply_filter(FILTER.as_ref().unwrap()).unwrap();
            Command::new("sh")
                .args(["-c", "LC_ALL=C unshare --user true; echo $?"])
                .output()
                .unwrap()
        };
        let output = std::thread::spawn(run).join().unwrap();
        assert_eq!(output.stdout, b"1\n");
        assert!(String::from_utf8_lossy(&output.stderr).contains("not implemented"), "{output:?}");
    }
}
