use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::sync::Arc;
use std::thread::{JoinHandle, spawn};
use std::time::{Duration, SystemTime};

use muster_pki::identity::IdentityKey;
use muster_pki::operator::OperatorIdentity;
use muster_pki::tls::maintenance_server_config;
use proptest::prelude::*;

use super::client::MaintenanceSession;
use super::discovery::{Announcement, answer, search};
use super::messages::{MachineDescription, MaintenanceAction, Reply, Request, Transfer, receive};
use super::proof::{image_key, new_code, normalize_code};
use super::server::{MachineAccess, serve};

const CODE: &str = "ABCD-EFGH-IJKL-MNOP";

fn now() -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_hours(500_000)
}

/// Serves one session of a machine from the image of `owner`. The thread returns whether it has acted.
fn machine(owner: &OperatorIdentity) -> (SocketAddr, JoinHandle<bool>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (image_key, operators) = (Some(image_key(owner)), vec![owner.public_key()]);
    let access = MachineAccess { code: CODE.to_owned(), image_key, operators };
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
