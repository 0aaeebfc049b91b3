use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::sync::Arc;
use std::thread::{JoinHandle, spawn};
use std::time::{Duration, SystemTime};

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING as ECDSA, EcdsaKeyPair, KeyPair as _};
use muster_pki::identity::IdentityKey;
use muster_pki::operator::OperatorIdentity;
use muster_pki::tls::maintenance_server_config;
use muster_types::Role;
use proptest::prelude::*;

use super::access::{Caller, DiskAccess, MachineAccess, OpenDisk};
use super::client::{CallerSecrets, MaintenanceSession, Provenance};
use super::discovery::{Announcement, answer, search};
use super::messages::{MachineDescription, MaintenanceAction, Reply, Request, Transfer, receive};
use super::proof::{image_key, machine_key, new_code, normalize_code};
use super::server::serve;
use crate::recovery::DiskSecret;
use crate::repair::RepairAction;

const CODE: &str = "ABCD-EFGH-IJKL-MNOP";

fn now() -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_hours(500_000)
}

fn access_of(owner: &OperatorIdentity) -> MachineAccess {
    MachineAccess {
        is_in_maintenance: true,
        code: CODE.to_owned(),
        image_key: Some(image_key(owner)),
        operators: vec![owner.public_key()],
        has_stale_operators: false,
        rescue_key: None,
        disk: DiskAccess::Plain,
    }
}

/// Serves one session of a machine from the image of `owner`. The thread returns whether it has acted.
fn machine(owner: &Arc<OperatorIdentity>) -> (SocketAddr, JoinHandle<bool>) {
    let owner = Arc::clone(owner);
    machine_with("uuid", move || access_of(&owner))
}

fn machine_with(
    uuid: &str,
    access: impl Fn() -> MachineAccess + Send + 'static,
) -> (SocketAddr, JoinHandle<bool>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let description =
        MachineDescription { uuid: Some(uuid.to_owned()), ..MachineDescription::default() };
    let thread = spawn(move || {
        let tls = Arc::new(maintenance_server_config(IdentityKey::generate().self_signed(now())));
        let mut has_acted = false;
        let act = |_, _, _: &mut dyn Transfer| {
            has_acted = true;
            Ok("done".to_owned())
        };
        serve((listener.accept().unwrap().0, tls), description, access, act).ok();
        has_acted
    });
    (address, thread)
}

fn operator() -> Arc<OperatorIdentity> {
    Arc::new(OperatorIdentity::generate())
}

fn with_code(code: Option<&str>) -> CallerSecrets<'_> {
    CallerSecrets { code, passphrase: None }
}

fn open(address: SocketAddr, operator: &OperatorIdentity) -> MaintenanceSession {
    MaintenanceSession::open(address, operator, now(), Duration::from_mins(1)).unwrap()
}

#[test]
fn a_machine_obeys_the_key_of_its_image_or_its_code_and_nobody_else() {
    let (owner, stranger) = (operator(), operator());
    let wrong = new_code();
    for (caller, code, is_admitted) in [
        (&owner, None, true),
        (&stranger, Some(CODE), true),
        (&stranger, None, false),
        (&stranger, Some(&*wrong), false),
    ] {
        let (address, thread) = machine(&owner);
        let reply = open(address, caller)
            .request(MaintenanceAction::Wipe, with_code(code), |_| Ok(()))
            .unwrap();
        assert_eq!(matches!(reply, Reply::Refused(_)), !is_admitted, "{reply:?}");
        assert_eq!(thread.join().unwrap(), is_admitted);
    }
}

#[test]
fn a_backup_needs_the_key_and_the_code() {
    let (owner, stranger) = (operator(), operator());
    for (caller, code, is_admitted) in
        [(&owner, Some(CODE), true), (&owner, None, false), (&stranger, Some(CODE), false)]
    {
        let (address, thread) = machine(&owner);
        open(address, caller)
            .request(MaintenanceAction::Backup { snapshot: false }, with_code(code), |_| Ok(()))
            .unwrap();
        assert_eq!(thread.join().unwrap(), is_admitted);
    }
}

#[test]
fn a_machine_proves_its_image_and_its_code_before_it_is_told_anything() {
    let (owner, stranger) = (operator(), operator());
    let session = open(machine(&owner).0, &owner);
    assert!(
        session.provenance(&owner) == Some(Provenance::Image)
            && session.shows(&normalize_code("abcd efgh 1jkl mn0p"))
    );
    let impostor = open(machine(&stranger).0, &owner);
    assert!(impostor.provenance(&owner).is_none() && !impostor.shows(&new_code()));
}

#[test]
fn the_key_of_one_machine_proves_no_other_machine_and_no_higher_role() {
    use Role::{ControlPlane, Worker};
    let owner = operator();
    let proven = |claimed: &str, key: String| {
        let of_owner = Arc::clone(&owner);
        let access = move || MachineAccess { image_key: Some(key.clone()), ..access_of(&of_owner) };
        open(machine_with(claimed, access).0, &owner).provenance(&owner)
    };
    let machine = |role| Some(Provenance::Machine { id: "a".to_owned(), role });
    let [voter, worker] =
        [ControlPlane, Worker].map(|role| machine_key(&image_key(&owner), "a", role));
    assert_eq!(proven("a", voter.clone()), machine(ControlPlane));
    assert_eq!(proven("a", machine_key(&voter, "a", Worker)), machine(Worker));
    assert_eq!(proven("a", machine_key(&worker, "a", ControlPlane)), machine(Worker));
    for key in [voter, worker] {
        assert_eq!(proven("b", machine_key(&key, "b", ControlPlane)), None);
    }
}

/// Returns a locked machine, and the secret in the envelope that its TPM would have made.
fn locked(owner: &Arc<OperatorIdentity>) -> (SocketAddr, DiskSecret) {
    let key = EcdsaKeyPair::generate_pkcs8(&ECDSA, &SystemRandom::new()).unwrap();
    let key = Arc::new(EcdsaKeyPair::from_pkcs8(&ECDSA, key.as_ref()).unwrap());
    let secret = DiskSecret {
        passphrase: String::new(),
        machine_key: key.public_key().as_ref().to_vec(),
        node: String::new(),
    };
    let owner = Arc::clone(owner);
    let access = move || {
        let key = Arc::clone(&key);
        let sign = Box::new(move |message: &[u8]| {
            Some(key.sign(&SystemRandom::new(), message).ok()?.as_ref().to_vec())
        });
        MachineAccess {
            disk: DiskAccess::Locked { envelope: "envelope".to_owned(), sign },
            ..access_of(&owner)
        }
    };
    (machine_with("uuid", access).0, secret)
}

#[test]
fn a_locked_machine_proves_only_its_own_tpm() {
    let owner = operator();
    let (address, own) = locked(&owner);
    let session = open(address, &owner);
    assert_eq!(session.envelope(), Some("envelope"));
    assert!(session.has_tpm_of(&own) && !session.has_tpm_of(&locked(&owner).1));
    assert!(!open(machine(&owner).0, &owner).has_tpm_of(&own));
}

fn apply() -> MaintenanceAction {
    MaintenanceAction::Apply {
        node_file: String::new(),
        image_key: String::new(),
        image: Vec::new(),
        refuses_removals: false,
    }
}

#[test]
fn the_passphrase_of_an_open_disk_admits_a_caller_without_a_key() {
    for (passphrase, is_admitted) in [("right", true), ("wrong", false)] {
        let (address, thread) = machine_with("uuid", || {
            let open = OpenDisk { envelope: "envelope".to_owned(), passphrase: "right".to_owned() };
            MachineAccess { disk: DiskAccess::Open(Some(open)), ..access_of(&operator()) }
        });
        let session = open(address, &operator());
        assert_eq!((session.open_envelope(), session.envelope()), (Some("envelope"), None));
        session
            .request(
                apply(),
                CallerSecrets { code: None, passphrase: Some(passphrase) },
                |_| Ok(()),
            )
            .unwrap();
        assert_eq!(thread.join().unwrap(), is_admitted);
    }
}

#[test]
fn a_mode_that_ends_after_the_greeting_admits_nobody() {
    let (owner, is_first) = (operator(), std::cell::Cell::new(true));
    let of_owner = Arc::clone(&owner);
    let access =
        move || MachineAccess { is_in_maintenance: is_first.take(), ..access_of(&of_owner) };
    let (address, thread) = machine_with("uuid", access);
    open(address, &owner)
        .request(MaintenanceAction::Wipe, with_code(Some(CODE)), |_| Ok(()))
        .unwrap();
    assert!(!thread.join().unwrap());
}

#[test]
fn each_action_needs_its_proofs() {
    use MaintenanceAction::{RecoverAdmin, Unblock, Unlock, Wipe};
    let (owner, new) = (operator(), operator().public_key());
    let plain = || access_of(&owner);
    let open = || MachineAccess { disk: DiskAccess::Open(None), ..plain() };
    let worker = || MachineAccess { has_stale_operators: true, ..open() };
    let locked = || MachineAccess {
        disk: DiskAccess::Locked { envelope: String::new(), sign: Box::new(|_| None) },
        ..plain()
    };
    let rescue = |key| MachineAccess { rescue_key: Some(key), operators: Vec::new(), ..plain() };
    let unlock = || Unlock { passphrase: String::new() };
    let recover = || RecoverAdmin { key: new, name: String::new(), passphrase: None };
    // For a stranger, the code, the key, and both.
    for (access, action, expected) in [
        (plain(), apply(), [false, true, true, true]),
        (open(), apply(), [false, false, true, true]),
        (open(), Unblock, [false, false, true, true]),
        (open(), unlock(), [false, false, true, true]),
        (open(), Wipe, [false, true, true, true]),
        (
            open(),
            MaintenanceAction::Repair(RepairAction::CheckFileSystems),
            [false, true, true, true],
        ),
        (open(), MaintenanceAction::Repair(RepairAction::DeleteLogs), [false, false, true, true]),
        (worker(), apply(), [false, false, false, true]),
        (worker(), Wipe, [false, true, false, true]),
        (locked(), unlock(), [true; 4]),
        (locked(), Wipe, [false, true, true, true]),
        (plain(), recover(), [false; 4]),
        (rescue(owner.public_key()), recover(), [false; 4]),
        (rescue(new), recover(), [false, true, false, true]),
    ] {
        let admitted = [(false, false), (true, false), (false, true), (true, true)].map(
            |(has_code, has_key)| {
                let (address, key) = ([127, 0, 0, 1].into(), has_key.then(|| owner.public_key()));
                access
                    .refusal(&action, Caller { address, key, has_code, has_recovery_key: false })
                    .is_none()
            },
        );
        assert_eq!(admitted, expected, "{action:?}");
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
