use proptest::prelude::*;

use super::*;

fn seed() -> Seed {
    let key = muster_types::PublicKey::from_bytes([1; 32]).into();
    Seed { node_file: Some("machine: {}\n".to_owned()), operators: vec![key], ..Seed::default() }
}

fn copy(image: &[u8]) -> Result<Vec<u8>, String> {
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
        assert!(copy(&other).unwrap_err().contains("no image of Muster OS"));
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

proptest! {
    #[test]
    fn a_damaged_seed_is_never_read_as_another(at in 0..400_usize, byte: u8, length in 0..500_usize) {
        let mut region = seed().encode().unwrap();
        region[at] = byte;
        prop_assert!(Seed::decode(&region[..length]).is_none_or(|read| read == seed()));
    }
}
