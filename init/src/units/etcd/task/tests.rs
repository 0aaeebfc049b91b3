use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::SystemTime;

use muster_pki::authority::{Authority, AuthorityKind};
use muster_pki::leaf::{self, CertificateProfile, KeyPair};
use muster_types::ClusterId;
use muster_types::etcd::EtcdGeneration;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpListener;

use super::super::{CertificateWithKey, EtcdCredentials, TrustedAuthorities, start_check};
use super::*;

/// A member at addresses without a listener, with valid credentials.
fn spec(generation: u32, port: u16) -> EtcdSpec {
    #[expect(clippy::disallowed_methods, reason = "the edge of the tests")]
    let now = SystemTime::now();
    let cluster = ClusterId::from_bytes([7; 32]);
    let authority = Authority::create(AuthorityKind::Etcd, "test", &cluster, now);
    let lifetime = Duration::from_hours(1);
    let profile = CertificateProfile::EtcdClient { common_name: "muster".to_owned(), lifetime };
    let key = KeyPair::generate();
    let own = leaf::issue(&authority, &profile, &key.public(), now).unwrap();
    let own = CertificateWithKey::new(own.chain, key.to_pkcs8());
    EtcdSpec {
        peer: SocketAddr::from((Ipv4Addr::LOCALHOST, port)),
        credentials: EtcdCredentials {
            authorities: TrustedAuthorities::new(vec![authority.certificate().clone()]).unwrap(),
            server: own.clone(),
            peer: own.clone(),
            client: own,
        },
        ..start_check::tests::spec(generation)
    }
}

/// When the disk was full, the old etcd kept running but was probed at the new one's address. It
/// counted as hung and was killed again and again, and the new one's data was reported as absent.
#[tokio::test]
async fn what_runs_on_is_asked_where_it_was_started() {
    let directory = tempfile::tempdir().unwrap();
    let dir = EtcdDir::new(directory.path().to_owned());
    let (_handle, mut task) = EtcdUnit::new(dir, policy()).unwrap();
    let runs = spec(1, 1);
    task.set(runs.clone()).await.unwrap();
    fs::write(directory.path().join("g2.started"), "damaged").unwrap();
    for _ in 0..2 {
        let refused = task.set(spec(2, 2)).await.unwrap_err();
        assert!(
            matches!(refused, EtcdUnitError::EtcdDir(EtcdDirError::Corrupt { .. })),
            "{refused}"
        );
        assert_eq!(task.publish.borrow().generation, Some(EtcdGeneration(1)));
        assert_eq!(asked_at(&task).await, runs.peer);
    }
    fs::remove_file(directory.path().join("g2.started")).unwrap();
    let next = spec(2, 2);
    task.set(next.clone()).await.unwrap();
    assert_eq!(asked_at(&task).await, next.peer);
}

/// The API server did not start until etcd's first election had ended a call on the client port.
#[tokio::test]
async fn the_first_answer_of_a_member_is_that_of_its_peer_port() {
    let directory = tempfile::tempdir().unwrap();
    let peer = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let member = spec(1, peer.local_addr().unwrap().port());
    let probe = Probe::new(&member, &EtcdDir::new(directory.path().to_owned())).unwrap();
    let answer = async {
        let (mut connection, _) = peer.accept().await.unwrap();
        // The shortest answer of a TLS server: the alert `handshake_failure`.
        connection.write_all(&[21, 3, 3, 0, 2, 2, 40]).await.unwrap();
        connection
    };
    let ((result, _), _connection) = tokio::join!(probe.run(false), answer);
    assert_eq!(result, ProbeResult::Waiting("it is starting".to_owned()));
}

/// The address that the task probes, taken from the error of a failed probe.
async fn asked_at(task: &EtcdUnitTask) -> SocketAddr {
    let (result, _) = task.probe.clone().unwrap().run(true).await;
    let ProbeResult::Silent(complaint) = result else { panic!("{result:?}") };
    let address = complaint.strip_prefix("etcd at ").unwrap().split(": ").next().unwrap();
    address.parse().unwrap()
}
