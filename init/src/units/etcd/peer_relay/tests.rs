use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::net::{TcpListener as Member, TcpStream as Connection};

use tokio::task::yield_now;

use super::request::tests::request;
use super::*;

/// Peer URL's host and port of the only member in these tests.
const PEER: &str = "[100::1]:2380";

struct Relay {
    handle: PeerRelay,
    address: SocketAddr,
    password: Password,
    _tasks: JoinSet<()>,
}

impl Relay {
    async fn start() -> Self {
        let (handle, task) = PeerRelay::open().unwrap();
        let (address, password) = (task.listener.local_addr().unwrap(), task.password.clone());
        let mut tasks = JoinSet::new();
        tasks.spawn(task.run());
        yield_now().await;
        Self { handle, address, password, _tasks: tasks }
    }

    fn set_address(&self, address: SocketAddr) {
        let route = EtcdPeerRoute { name: "cp-2".parse().unwrap(), address, node: None };
        let members = BTreeMap::from([(PEER.parse().unwrap(), route)]);
        let source = Some(Ipv4Addr::new(127, 0, 0, 9).into());
        self.handle.set_routes(EtcdPeerRoutes { source, members });
    }

    /// Sends a request. Returns the connection and the status line.
    fn ask(&self, request: &str) -> (Connection, String) {
        let mut connection = Connection::connect(self.address).unwrap();
        connection.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        connection.write_all(request.as_bytes()).unwrap();
        let mut reply = Vec::new();
        while !reply.ends_with(b"\r\n\r\n") {
            let mut byte = [0];
            connection.read_exact(&mut byte).unwrap();
            reply.extend(byte);
        }
        let reply = String::from_utf8(reply).unwrap();
        (connection, reply.lines().next().unwrap().to_owned())
    }
}

/// These tests block the only thread of their runtime, as a defect in another part of the process
/// could.
#[tokio::test]
async fn etcd_reaches_a_member_where_it_is_now_while_the_runtime_hangs() {
    let relay = Relay::start().await;
    let before = Member::bind("127.0.0.1:0").unwrap();
    relay.set_address(before.local_addr().unwrap());
    let (mut old, status) = relay.ask(&request(PEER, &relay.password));
    assert_eq!(status, "HTTP/1.1 200 OK");
    let (mut member, source) = before.accept().unwrap();
    assert_eq!(source.ip(), Ipv4Addr::new(127, 0, 0, 9), "the address in the certificate");
    let mut received = [0; 5];
    old.write_all(b"hello").unwrap();
    member.read_exact(&mut received).unwrap();
    member.write_all(&received).unwrap();
    old.read_exact(&mut received).unwrap();
    assert_eq!(&received, b"hello");

    let after = Member::bind("127.0.0.1:0").unwrap();
    relay.set_address(after.local_addr().unwrap());
    assert_eq!(old.read(&mut received).unwrap(), 0, "the connection to the former address ends");
    let (_new, status) = relay.ask(&request(PEER, &relay.password));
    assert_eq!(status, "HTTP/1.1 200 OK");
    after.accept().unwrap();
}

#[tokio::test]
async fn a_refusal_says_why_in_etcds_log() {
    let relay = Relay::start().await;
    let member = Member::bind("127.0.0.1:0").unwrap();
    let address = member.local_addr().unwrap();
    relay.set_address(address);
    member.set_nonblocking(true).unwrap();
    let status = |text: String| relay.ask(&text).1;
    let wrong = status(request(PEER, &Password::generate()));
    assert_eq!(wrong, "HTTP/1.1 407 only for this node's etcd");
    let unknown = status(request("[100::2]:2380", &relay.password));
    assert_eq!(unknown, "HTTP/1.1 404 no etcd member has this peer URL");
    let direct = status(request(&address.to_string(), &relay.password));
    assert_eq!(direct, unknown, "no open relay");
    let endless = status("x".repeat(2 * MAX_REQUEST));
    assert_eq!(endless, "HTTP/1.1 400 not a request for a connection");
    assert_eq!(member.accept().unwrap_err().kind(), io::ErrorKind::WouldBlock);
    drop(member);
    let refused = status(request(PEER, &relay.password));
    let expected = format!("HTTP/1.1 502 cannot connect to cp-2 at {address}: Connection refused");
    assert!(refused.starts_with(&expected), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_member_with_another_history_gets_no_connection_and_loses_those_that_it_has() {
    let relay = Relay::start().await;
    let member = Member::bind("127.0.0.1:0").unwrap();
    relay.set_address(member.local_addr().unwrap());
    relay.handle.routes.send_modify(|routes| {
        routes.members.values_mut().next().unwrap().node = Some(NodeId::default());
    });
    let (checks, mut owner) = (relay.handle.checks.clone(), JoinSet::new());
    owner.spawn(async move {
        for conflicts in [false, true] {
            checks.answer(checks.next_request(&BTreeSet::new()).await, Some(conflicts));
        }
    });
    let (mut open, status) = relay.ask(&request(PEER, &relay.password));
    assert_eq!(status, "HTTP/1.1 200 OK");
    let (_, status) = relay.ask(&request(PEER, &relay.password));
    assert!(status.starts_with("HTTP/1.1 409 cp-2 has another history"), "{status}");
    assert_eq!(open.read(&mut [0]).unwrap(), 0);
}
