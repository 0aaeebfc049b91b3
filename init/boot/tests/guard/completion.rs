//! A running release adds programs to its own slot.

use std::fs;

use muster_boot::{
    BootSlot, BootSlots, Digest, InitEnvironment, InstallError, InstalledRelease, MUSTERD,
    ReleaseProgram,
};
use muster_types::FeatureLevel;

#[test]
fn a_slot_gets_all_packed_programs_or_none_and_an_installation_repairs_them() {
    let root = tempfile::tempdir().unwrap();
    let path = root.path().join("archive");
    fs::write(&path, "one two").unwrap();
    let open = |slot| {
        let environment =
            InitEnvironment { state_dir: root.path().to_owned(), slot, installed: path.clone() };
        BootSlots::open(environment, root.path(), "0.1.0", FeatureLevel(5)).unwrap()
    };
    let program = |name: &str, text: &str| ReleaseProgram {
        name: name.to_owned(),
        path: path.clone(),
        digest: Digest::of(text.as_bytes()),
    };
    let release = InstalledRelease {
        version: "0.2.0".into(),
        digest: Digest::of(b""),
        feature_level: FeatureLevel(5),
    };
    let install =
        || open(BootSlot::Installed).install(&release, &[program(MUSTERD, "one two")], None);
    install().unwrap();
    let slots = open(BootSlot::A);
    let read =
        |name| slots.program(BootSlot::A, name).map(|path| fs::read_to_string(path).unwrap());
    let packed = |second| [(program("ctr", "one"), 0..3), (program("runc", "two"), second)];

    assert!(matches!(slots.complete(&packed(3..6)), Err(InstallError::Digest { .. })));
    assert_eq!([read("ctr"), read("runc")], [None, None]);
    slots.complete(&packed(4..7)).unwrap();
    slots.complete(&[(program(MUSTERD, "one"), 0..3)]).unwrap();
    install().unwrap();
    assert_eq!([MUSTERD, "ctr", "runc"].map(|name| read(name).unwrap()), ["one two", "one", "two"]);

    fs::write(slots.program(BootSlot::A, "runc").unwrap(), "damaged").unwrap();
    install().unwrap();
    slots.complete(&packed(4..7)).unwrap();
    assert_eq!(read("runc").unwrap(), "two");
}
