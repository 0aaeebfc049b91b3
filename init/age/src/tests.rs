//! Debian's `age` may lack post-quantum keys, so tests/e2e/etcd/bucket.rs tries those with a newer one.

use std::fs;
use std::process::Command;

use super::*;

fn encrypted(keys: &[&String], plain: &[u8]) -> Vec<u8> {
    let keys: Vec<_> = keys.iter().copied().cloned().collect();
    Recipients::parse(&keys).unwrap().encrypt(plain).unwrap()
}

fn decrypted(file: &[u8], key_file: &str) -> Result<Vec<u8>, DecryptError> {
    let mut plain = Vec::new();
    decrypt(file, key_file, &mut plain).map(|()| plain)
}

#[test]
fn each_key_of_either_kind_opens_a_file_of_any_length_and_no_other_key() {
    for generate in [generate_key, x25519::generate_key] {
        let [first, second, other] = [(); 3].map(|()| generate());
        for length in [0, 1, 200_000] {
            let plain: Vec<u8> = (0..=250).cycle().take(length).collect();
            let file = encrypted(&[&first.1, &second.1], &plain);
            for key_file in [&first.0, &second.0] {
                assert!(decrypted(&file, key_file).unwrap() == plain, "{length}");
            }
            assert!(matches!(decrypted(&file, &other.0), Err(DecryptError::OtherKeys)));
            assert!(matches!(decrypted(&file, &first.1), Err(DecryptError::NoKey)));
            let cut = &file[..file.len() - 1];
            assert!(matches!(decrypted(cut, &first.0), Err(DecryptError::Data(_))));
        }
    }
}

#[test]
fn one_file_from_windows_may_have_private_keys_of_both_kinds() {
    let (new, old) = (generate_key(), x25519::generate_key());
    assert!(new.1.starts_with("age1pq1"));
    let key_file = format!("{}\n  {}", new.0, old.0).replace('\n', " \r\n");
    for public in [&new.1, &old.1] {
        assert_eq!(decrypted(&encrypted(&[public], b"text"), &key_file).unwrap(), b"text");
    }
}

#[test]
fn the_stock_program_reads_and_writes_files_for_an_old_key() {
    let directory = tempfile::tempdir().unwrap();
    let age = |arguments: &[&str]| {
        let output = Command::new("age").args(arguments).current_dir(&directory).output();
        let output = output.expect("run age (Debian: age)");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        output.stdout
    };
    let (key_file, public) = x25519::generate_key();
    fs::write(directory.path().join("key"), &key_file).unwrap();
    fs::write(directory.path().join("plain"), "text").unwrap();
    fs::write(directory.path().join("ours"), encrypted(&[&public], b"text")).unwrap();
    assert_eq!(age(&["-d", "-i", "key", "ours"]), b"text");
    assert_eq!(decrypted(&age(&["-r", &public, "plain"]), &key_file).unwrap(), b"text");
}

#[test]
fn a_wrong_key_is_named_by_its_place_and_not_repeated() {
    let (new, old) = (generate_key(), x25519::generate_key());
    let mistyped = |key: &str| {
        let other = if &key[20..21] == "q" { "p" } else { "q" };
        format!("{}{other}{}", &key[..20], &key[21..])
    };
    for (second, expected) in [
        (old.1.clone(), "mixes post-quantum keys (key 1) and X25519 keys (key 2)"),
        (mistyped(&new.1), "key 2 is mistyped"),
        (mistyped(&old.1), "key 2 is mistyped"),
        (new.0.clone(), "key 2 is a private key"),
        (old.0.clone(), "key 2 is a private key"),
        (String::new(), "key 2 is not a public key of age"),
    ] {
        let message = Recipients::parse(&[new.1.clone(), second]).unwrap_err().to_string();
        assert!(message.contains(expected), "{message}");
        assert!(message.len() < 200 && !message.contains("AGE-SECRET"), "{message}");
    }
}
