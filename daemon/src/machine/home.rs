//! The machine on which the state directory was last used (`machine.json`), and what it means if this is another one.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::{fs, io};

use muster_files::{PRIVATE_MODE, WriteError};
use muster_os::hardware;
use muster_os::run::read_text;
use muster_types::error::chain;
use muster_units::facts;
use serde::{Deserialize, Serialize};
use tracing::warn;

pub(crate) const FILE: &str = "machine.json";

/// Former addresses that are kept. The only control-plane node dials each of them regularly.
const MAX_FORMER: usize = 4;

/// Boards without SMBIOS, such as the Raspberry Pi, have this in place of a UUID.
const BOARD_SERIAL: &str = "/sys/firmware/devicetree/base/serial-number";

/// The ids that a clone does not share with its original.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Hardware {
    /// The UUID or serial number of the board.
    board: Option<String>,
    /// Of physical and emulated cards. A container has none.
    macs: Vec<String>,
}

impl Hardware {
    pub(crate) fn read() -> Self {
        let serial = read_text(BOARD_SERIAL).trim_end_matches('\0').to_owned();
        Self {
            board: hardware::uuid().or_else(|| (!serial.is_empty()).then_some(serial)),
            macs: hardware::links().into_iter().map(|link| link.mac).collect(),
        }
    }

    /// A card that stays shows the same machine: new firmware may change a UUID, and so may a cloud that stops a machine.
    pub(crate) fn is_other_than(&self, recorded: &Self) -> bool {
        let boards = self.board.as_ref().zip(recorded.board.as_ref());
        boards.is_some_and(|(own, recorded)| own != recorded)
            && !self.macs.iter().any(|mac| recorded.macs.contains(mac))
    }
}

/// A machine as a start of `musterd` finds it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct HomeMachine {
    pub(crate) hardware: Hardware,
    name: String,
    address: Option<IpAddr>,
    /// MAC address of the interface with `address`, also of a virtual one. A member keeps that of its join.
    link: Option<String>,
    /// Another machine was seen to run with this identity there, and this one has given way.
    pub(crate) twin: Option<SocketAddr>,
    /// Addresses that the member has had, the latest first. The machine that it was copied from may return there.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) former: Vec<SocketAddr>,
}

/// What a start does about its machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum HomeVerdict {
    /// It goes on, with this record.
    Own(HomeMachine),
    /// It is the copy of a machine that had promised nothing, so it takes a new key.
    Template,
    /// It waits for a person, with this record.
    Held(HomeMachine),
}

impl HomeMachine {
    pub(crate) fn observe(name: &str, address: IpAddr) -> Self {
        let (name, link) = (name.to_owned(), link_with(address));
        Self { hardware: Hardware::read(), name, address: Some(address), link, ..Self::default() }
    }

    /// Returns `None` for a directory of an older version. A damaged file must not keep a member from starting.
    pub(crate) fn load(state_dir: &Path) -> Option<Self> {
        let read = fs::read(path(state_dir)).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
        read.inspect_err(|error| {
            // The check of the state directory reports one that is a file.
            if !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) {
                warn!(
                    error = chain(error),
                    "cannot read machine.json; this machine takes its place"
                );
            }
        })
        .ok()
    }

    pub(crate) fn save(&self, state_dir: &Path) -> Result<(), WriteError> {
        muster_files::replace_if_changed(&path(state_dir), &self.encode(), PRIVATE_MODE)
    }

    fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("texts and addresses are valid JSON")
    }

    /// Returns true if a member with this record does not start on that hardware.
    pub(crate) fn holds(&self, hardware: &Hardware) -> bool {
        self.twin.is_some() || hardware.is_other_than(&self.hardware)
    }

    /// Returns true if this machine has the recorded interface at that address.
    pub(crate) fn is_at_home(&self, address: IpAddr) -> bool {
        self.link.is_some() && self.link == link_with(address)
    }

    /// Compares this machine with the record. `is_bound`: the key has signed or joined.
    pub(crate) fn judge(self, recorded: Option<Self>, is_bound: bool) -> HomeVerdict {
        let Some(recorded) = recorded else { return HomeVerdict::Own(self) };
        if !is_bound {
            // Weaker signs are enough, because a new key loses nothing. One alone is a new lease, or a container.
            let has_moved = self.link != recorded.link && self.address != recorded.address;
            let is_copy = has_moved || self.name != recorded.name || recorded.holds(&self.hardware);
            return if is_copy { HomeVerdict::Template } else { HomeVerdict::Own(self) };
        }
        if recorded.holds(&self.hardware) {
            return HomeVerdict::Held(recorded);
        }
        let board = self.hardware.board.or(recorded.hardware.board);
        let hardware = Hardware { board, macs: self.hardware.macs };
        HomeVerdict::Own(Self {
            hardware,
            link: recorded.link.or(self.link),
            former: recorded.former,
            ..self
        })
    }

    /// Notes the addresses that the member has `left`, and forgets those that are its `own` again.
    pub(crate) fn note_move(&mut self, left: Vec<SocketAddr>, own: &[SocketAddr]) {
        self.former.retain(|address| !left.contains(address) && !own.contains(address));
        self.former.splice(..0, left);
        self.former.truncate(MAX_FORMER);
    }
}

pub(crate) fn path(state_dir: &Path) -> PathBuf {
    state_dir.join(FILE)
}

/// Records that this machine has given way to the one at `twin`. Blocks.
pub(crate) fn record_twin(state_dir: &Path, twin: SocketAddr) {
    let recorded = HomeMachine::load(state_dir).unwrap_or_default();
    if let Err(error) = (HomeMachine { twin: Some(twin), ..recorded }).save(state_dir) {
        warn!(error = chain(&error), "cannot record that this machine is a copy");
    }
}

fn link_with(address: IpAddr) -> Option<String> {
    let found = facts::addresses().ok()?.into_iter().find(|own| own.address == address)?;
    Some(read_text(format!("/sys/class/net/{}/address", found.interface)))
        .filter(|mac| !mac.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn machine(board: &str, macs: &[&str], link: &str, address: u8) -> HomeMachine {
        HomeMachine {
            hardware: Hardware {
                board: Some(board.to_owned()).filter(|board| !board.is_empty()),
                macs: macs.iter().map(ToString::to_string).collect(),
            },
            name: "worker-1".to_owned(),
            address: Some([192, 0, 2, address].into()),
            link: Some(link.to_owned()),
            ..HomeMachine::default()
        }
    }

    fn original() -> HomeMachine {
        machine("u", &["a", "b"], "a", 1)
    }

    fn is_held(now: HomeMachine, recorded: HomeMachine) -> bool {
        matches!(now.judge(Some(recorded), true), HomeVerdict::Held(_))
    }

    #[test]
    fn a_member_is_held_only_on_another_board_without_any_of_its_cards() {
        assert!(is_held(machine("v", &["c"], "c", 1), original()));
        assert!(is_held(machine("v", &[], "c", 2), original()));
        let same = [
            ("a new address", machine("u", &["a", "b"], "a", 2)),
            ("new cards", machine("u", &["c"], "c", 2)),
            ("new firmware", machine("v", &["b"], "b", 1)),
            ("a UUID that cannot be read", machine("", &["c"], "c", 2)),
        ];
        for (change, now) in same {
            assert!(!is_held(now, original()), "{change}");
        }
        assert!(!is_held(machine("", &[], "c", 2), machine("", &[], "a", 1)), "a container");
    }

    #[test]
    fn a_copy_stays_held_on_the_same_hardware() {
        let twin = Some(([192, 0, 2, 9], 50_000).into());
        assert!(is_held(original(), HomeMachine { twin, ..original() }));
    }

    #[test]
    fn a_member_keeps_the_link_of_its_join_and_a_uuid_that_it_cannot_read() {
        let verdict = machine("", &["c"], "c", 2).judge(Some(original()), true);
        assert_eq!(verdict, HomeVerdict::Own(machine("u", &["c"], "a", 2)));
        assert_eq!(original().judge(None, true), HomeVerdict::Own(original()));
    }

    #[test]
    fn a_key_that_has_promised_nothing_is_replaced_on_any_other_machine() {
        let is_template =
            |now: HomeMachine| now.judge(Some(original()), false) == HomeVerdict::Template;
        assert!(is_template(machine("v", &["c"], "c", 1)));
        assert!(is_template(machine("u", &["c"], "c", 2)));
        assert!(is_template(HomeMachine { name: "worker-2".to_owned(), ..original() }));
        // The cluster may have admitted the key just before a power cut.
        assert!(!is_template(original()));
        assert!(
            !is_template(machine("u", &["a"], "a", 2)) && !is_template(machine("u", &[], "c", 1))
        );
    }

    #[test]
    fn the_record_is_read_as_it_was_written() {
        let record = HomeMachine { twin: Some(([192, 0, 2, 9], 50_000).into()), ..original() };
        let root = tempfile::tempdir().unwrap();
        let sample = muster_compat::check("node/machine.json", &record.encode());
        fs::write(path(root.path()), sample).unwrap();
        assert_eq!(HomeMachine::load(root.path()), Some(record));
    }
}
