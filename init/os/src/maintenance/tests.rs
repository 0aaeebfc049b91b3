use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::sync::Arc;
use std::thread::{JoinHandle, spawn};
use std::time::{Duration, SystemTime};

use muster_pki::identity::IdentityKey;
use muster_pki::operator::OperatorIdentity;
use muster_pki::tls::maintenance_server_config;
use proptest::prelude::*;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING as ECDSA, EcdsaKeyPair, KeyPair as _};

use super::client::MaintenanceSession;
use super::discovery::{Announcement, answer, search};
use super::messages::{MachineDescription, MaintenanceAction, Reply, Request, Transfer, receive};
use super::proof::{image_key, new_code, normalize_code};
use super::server::{DiskAccess, MachineAccess, serve};
use crate::recovery::DiskSecret;

const CODE: &str = "ABCD-EFGH-IJKL-MNOP";

fn now() -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_hours(500_000)
}

/// Serves one session of a machine from the image of `owner`. The thread returns whether it has acted.
fn machine(owner: &OperatorIdentity) -> (SocketAddr, JoinHandle<bool>) {
    machine_with(owner, DiskAccess::Plain)
}

fn machine_with(owner: &OperatorIdentity, disk: DiskAccess) -> (SocketAddr, JoinHandle<bool>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (image_key, operators) = (Some(image_key(owner)), vec![owner.public_key()]);
    let access = MachineAccess { code: CODE.to_owned(), image_key, operators, disk };
    let address = listener.local_addr().unwrap();
    let thread = spawn(move || {
        let tls = Arc::new(maintenance_server_config(IdentityKey::generate().self_signed(now())));
        let mut has_acted = false;
        let act = |_, _: &mut dyn Transfer| {
            has_acted = true;
            Ok("done".to_owned())
        };
        serve((listener.accept().unwrap().0, tls), (MachineDescription::default(), &access), act)
            .ok();
        has_acted
    });
    (address, thread)
}

fn open(address: SocketAddr, operator: &OperatorIdentity) -> MaintenanceSession {
    MaintenanceSession::open(address, operator, now(), Duration::from_mins(1)).unwrap()
}

#[test]
fn a_machine_obeys_the_key_of_its_image_or_its_code_and_nobody_else() {
    let (owner, stranger) = (OperatorIdentity::generate(), OperatorIdentity::generate());
    let wrong = new_code();
    for (caller, code, is_admitted) in [
        (&owner, None, true),
        (&stranger, Some(CODE), true),
        (&stranger, None, false),
        (&stranger, Some(&*wrong), false),
    ] {
        let (address, thread) = machine(&owner);
        let reply =
            open(address, caller).request(MaintenanceAction::Wipe, code, |_| Ok(())).unwrap();
        assert_eq!(matches!(reply, Reply::Refused(_)), !is_admitted, "{reply:?}");
        assert_eq!(thread.join().unwrap(), is_admitted);
    }
}

#[test]
fn a_backup_needs_the_key_and_the_code() {
    let (owner, stranger) = (OperatorIdentity::generate(), OperatorIdentity::generate());
    for (caller, code, is_admitted) in
        [(&owner, Some(CODE), true), (&owner, None, false), (&stranger, Some(CODE), false)]
    {
        let (address, thread) = machine(&owner);
        open(address, caller)
            .request(MaintenanceAction::Backup { snapshot: false }, code, |_| Ok(()))
            .unwrap();
        assert_eq!(thread.join().unwrap(), is_admitted);
    }
}

#[test]
fn a_machine_proves_its_image_and_its_code_before_it_is_told_anything() {
    let (owner, stranger) = (OperatorIdentity::generate(), OperatorIdentity::generate());
    let session = open(machine(&owner).0, &owner);
    assert!(session.is_of(&owner) && session.shows(&normalize_code("abcd efgh 1jkl mn0p")));
    let impostor = open(machine(&stranger).0, &owner);
    assert!(!impostor.is_of(&owner) && !impostor.shows(&new_code()));
}

/// Returns a locked disk, and the secret in the envelope that its TPM would have made.
fn locked() -> (DiskAccess, DiskSecret) {
    let random = SystemRandom::new();
    let key = EcdsaKeyPair::generate_pkcs8(&ECDSA, &random).unwrap();
    let key = EcdsaKeyPair::from_pkcs8(&ECDSA, key.as_ref(), &random).unwrap();
    let secret = DiskSecret {
        passphrase: String::new(),
        machine_key: key.public_key().as_ref().to_vec(),
        node: String::new(),
    };
    let sign =
        Box::new(move |message: &[u8]| Some(key.sign(&random, message).ok()?.as_ref().to_vec()));
    (DiskAccess::Locked { envelope: "envelope".to_owned(), sign }, secret)
}

#[test]
fn a_locked_machine_proves_only_its_own_tpm() {
    let (owner, (disk, own)) = (OperatorIdentity::generate(), locked());
    let session = open(machine_with(&owner, disk).0, &owner);
    assert_eq!(session.envelope(), Some("envelope"));
    assert!(session.has_tpm_of(&own) && !session.has_tpm_of(&locked().1));
    assert!(!open(machine(&owner).0, &owner).has_tpm_of(&own));
}

#[test]
fn the_console_of_an_encrypted_machine_changes_no_setting_and_anybody_may_bring_its_passphrase() {
    use MaintenanceAction::{Apply, Unblock, Unlock, Wipe};
    let (owner, stranger) = (OperatorIdentity::generate(), OperatorIdentity::generate());
    let apply = || Apply {
        node_file: String::new(),
        image_key: String::new(),
        image: Vec::new(),
        refuses_removals: false,
    };
    let unlock = || Unlock { passphrase: String::new() };
    for (disk, action, caller, code, is_admitted) in [
        (DiskAccess::Open, apply(), &stranger, Some(CODE), false),
        (DiskAccess::Open, Unblock, &stranger, Some(CODE), false),
        (DiskAccess::Open, unlock(), &stranger, None, false),
        (DiskAccess::Open, Wipe, &stranger, Some(CODE), true),
        (DiskAccess::Open, apply(), &owner, None, true),
        (DiskAccess::Plain, apply(), &stranger, Some(CODE), true),
        (locked().0, unlock(), &stranger, None, true),
        (locked().0, Wipe, &stranger, None, false),
    ] {
        let (name, (address, thread)) = (format!("{action:?}"), machine_with(&owner, disk));
        open(address, caller).request(action, code, |_| Ok(())).unwrap();
        assert_eq!(thread.join().unwrap(), is_admitted, "{name}");
    }
}

#[test]
fn a_search_lists_a_machine_once_and_a_short_question_gets_no_answer() {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = socket.local_addr().unwrap();
    UdpSocket::bind("127.0.0.1:0").unwrap().send_to(b"muster-os discover 1", address).unwrap();
    answer(&socket, || panic!("answered")).unwrap();
    let own = Announcement { name: "a".to_owned(), ..Announcement::default() };
    let told = own.clone();
    spawn(move || while answer(&socket, || told.clone()).is_ok() {});
    let mut searches =
        std::iter::repeat_with(|| search(&[address, address], Duration::from_millis(200)).unwrap());
    assert_eq!(searches.find(|found| !found.is_empty()).unwrap(), [(address, own)]);
}

proptest! {
    #[test]
    fn other_bytes_are_no_request(length in 0..40_u32, bytes: Vec<u8>) {
        prop_assert!(receive::<Request>(&mut &bytes[..]).is_err());
        prop_assert!(receive::<Request>(&mut &[&length.to_be_bytes()[..], &bytes].concat()[..]).is_err());
    }
}
