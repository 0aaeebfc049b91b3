use anyhow::Result;
use proptest::prelude::*;

use super::*;

fn seed() -> Seed {
    let key = muster_types::PublicKey::from_bytes([1; 32]).into();
    Seed { node_file: Some("machine: {}\n".to_owned()), operators: vec![key], ..Seed::default() }
}

fn copy(image: &[u8]) -> Result<Vec<u8>> {
    let (from, to) = (tempfile::tempfile().unwrap(), tempfile::NamedTempFile::new().unwrap());
    from.write_all_at(image, 0).unwrap();
    seed().copy_into_image(&from, to.as_file())?;
    Ok(std::fs::read(to.path()).unwrap())
}

#[test]
fn a_seed_keeps_its_format() {
    let region = seed().encode().unwrap();
    let used = region.iter().position(|byte| *byte == 0).unwrap();
    assert_eq!(
        Seed::decode(&muster_compat::check("node/os-seed.txt", &region[..used])),
        Some(seed())
    );
}

#[test]
fn only_the_seed_of_an_image_changes_wherever_it_lies() {
    let empty = [MAGIC, &vec![0; SIZE - MAGIC.len()]].concat();
    for at in [100, PIECE - 5, PIECE, 3 * PIECE + 1] {
        // A program in the image has the first bytes too.
        let before = [MAGIC, &vec![7; at - MAGIC.len()]].concat();
        let image = |region: &[u8]| [&before, region, b"end", &vec![0; 2 * PIECE]].concat();
        let filled = copy(&image(&empty)).unwrap();
        assert!(filled == image(&seed().encode().unwrap()), "at {at}");
        assert!(copy(&filled).unwrap() == filled, "a filled image can be filled again");
    }
    for other in [vec![], vec![7; SIZE], empty[..SIZE - 1].to_vec(), empty.repeat(2)] {
        assert!(format!("{:#}", copy(&other).unwrap_err()).contains("no image of Muster OS"));
    }
}

#[test]
fn the_partition_of_an_encrypted_disk_has_no_image_key_and_admits_nobody() {
    let whole = Seed { image_key: Some("secret".to_owned()), ..seed() };
    let (public, private) = whole.split().unwrap();
    assert_eq!(public.image_key, None);
    assert!(!private.contains("machine"));
    let thief = muster_types::PublicKey::from_bytes([2; 32]).into();
    assert_eq!(
        Seed { operators: vec![thief], platform: Some("metal".to_owned()), ..public.clone() }
            .join(&private),
        whole
    );
    assert_eq!(public.join("").operators, []);
    let (erased, _) = Seed { must_erase: true, ..whole.clone() }.split().unwrap();
    assert_eq!(erased.image_key, whole.image_key, "the erasure takes the private part away");
}

#[test]
fn interfaces_that_a_thief_has_written_reach_no_file() {
    let is_taken = |json: &str| {
        let interfaces = Some(vec![serde_json::from_str(json).unwrap()]);
        Seed { interfaces, ..seed() }.host_while_locked().interfaces.is_some()
    };
    assert!(is_taken(
        r#"{"interface": "br0", "bridge": {"interfaces": ["a"]}, "addresses": ["10.0.0.1/8"]}"#
    ));
    assert!(!is_taken(r#"{"interface": "br0", "bridge": {"interfaces": ["/../a"]}}"#));
    assert!(!is_taken(r#"{"interface": "a-name-that-is-too-long"}"#));
    assert!(!is_taken(r#"{"interface": "a", "addresses": ["10.0.0.1/8\n[Route]"]}"#));
}

#[test]
fn an_update_keeps_the_fields_of_a_newer_version_and_writes_nothing_that_it_could_not_read() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("seed");
    assert!(Seed::update(&path, |seed| seed.must_erase = true).is_err() && !path.exists());
    let newer: Seed = serde_json::from_str(r#"{"later": [1]}"#).unwrap();
    newer.write(&path).unwrap();
    Seed::update(&path, |seed| seed.hand_overs = Some(1)).unwrap();
    let stored = serde_json::json!(Seed::read(&path).unwrap());
    assert_eq!((&stored["later"][0], &stored["handOvers"]), (&1.into(), &1.into()));
}

#[test]
fn a_written_seed_leaves_nothing_of_the_one_before() {
    let (file, plain) = (tempfile::NamedTempFile::new().unwrap(), Seed::default());
    for seed in [seed(), seed(), plain.clone()] {
        seed.write(file.path()).unwrap();
        assert_eq!(Seed::read(file.path()).unwrap(), seed);
    }
    assert!(std::fs::read(file.path()).unwrap() == plain.encode().unwrap());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// A cut is the number of whole writes, and the first sectors of the next one that reach the disk.
    #[test]
    fn power_cuts_leave_the_old_seed_or_the_new_one(cuts in prop::collection::vec((0..3_usize, any::<[bool; 6]>()), 1..4)) {
        let numbered = |n: usize| Seed { node_file: Some(n.to_string().repeat(2_000)), ..seed() };
        let mut region = numbered(0).encode().unwrap();
        for (n, (whole, sectors)) in (1..).zip(cuts) {
            let (old, new) = (Seed::recover(&region), numbered(n));
            for (index, (offset, bytes)) in new.writes(&region).unwrap().into_iter().enumerate() {
                let on_disk = region[usize::try_from(offset).unwrap()..].chunks_mut(512);
                for (sector, (to, from)) in on_disk.zip(bytes.chunks(512)).enumerate() {
                    if index < whole || index == whole && sectors.get(sector) == Some(&true) {
                        to.copy_from_slice(from);
                    }
                }
            }
            let read = Seed::recover(&region);
            prop_assert!(read == old || read == Some(new));
        }
    }
}

proptest! {
    #[test]
    fn a_damaged_seed_is_never_read_as_another(at in 0..400_usize, byte: u8, length in 0..500_usize) {
        let mut region = seed().encode().unwrap();
        region[at] = byte;
        prop_assert!(Seed::decode(&region[..length]).is_none_or(|read| read == seed()));
    }
}
