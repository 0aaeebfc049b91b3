//! Releases of `musterd` on one machine: two slots for them, the switch between them, and the return to the
//! last good one.
//!
//! `muster-init` (the program of this crate) starts the `musterd` of one slot and watches it. `musterd`
//! installs releases, asks for a switch and confirms it with [`BootSlots`]. They share one file, the boot record.
//! [`step()`] decides what is started. [`keeper`] lets units outlive `musterd`. No code here knows other machines.

mod death_signal;
mod digest;
mod directory;
mod environment;
mod heartbeat;
pub mod keeper;
mod lineage;
mod record;
mod record_file;
mod slots;
pub mod state_format;
mod step;

pub use death_signal::kill_with_parent;
pub use digest::{Digest, DigestError};
pub use directory::{ProgramError, SlotDirectory, SlotError};
pub use environment::InitEnvironment;
pub use heartbeat::{HEARTBEAT, HEARTBEAT_INTERVAL, REPRIEVE, signal_init};
pub use lineage::Lineage;
pub use record::{
    BootRecord, BootSlot, FailedRelease, InstalledRelease, SwitchRefusal, TrialLimits,
};
pub use slots::{
    BootPhase, BootSlots, BootStatus, EarlierRelease, InstallError, ReleaseProgram,
    SlotsUnavailable, SwitchError,
};
pub use step::{BootAction, BootEvent, BootFacts, step};

/// Exit code with which `musterd` asks for a planned restart: `muster-init` starts it again at once, and
/// another release if one was switched to.
pub const PLANNED_RESTART: u8 = 85;

/// Name of the program that a slot must have.
pub const MUSTERD: &str = "musterd";

/// Name in a slot of the `musterd` of an earlier release, which runs in place of the slot's own after a late fallback.
pub const EARLIER_MUSTERD: &str = "musterd-earlier";

/// Variable with the slot that Muster OS has booted. `muster-init` then runs only the installed `musterd`.
pub const IMAGE_SLOT: &str = "MUSTER_INIT_IMAGE_SLOT";

/// Exit code with which `muster-init` asks Muster OS to boot the slot that the record names.
pub const OTHER_IMAGE: u8 = 86;
