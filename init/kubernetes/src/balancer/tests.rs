//! The balancer with real sockets. The test is the servers.

use std::sync::Arc;

use muster_types::ClusterId;
use tokio::io::{
    AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader,
};

use super::ServerHealth::{Down, Ready, Stale, Suspect};
use super::*;
use crate::api::tests::{CLUSTER, authority};
use crate::spec::NodeSpec;

async fn listen() -> (SocketAddr, TcpListener) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    (listener.local_addr().unwrap(), listener)
}

/// Returns false if the connection is closed.
async fn passes(client: &mut TcpStream, server: &mut TcpStream) -> bool {
    client.write_u8(7).await.ok();
    server.read_u8().await.is_ok_and(|byte| byte == 7)
}

#[tokio::test]
async fn a_connection_waits_for_a_server_and_ends_only_with_its_own() {
    let (_sender, specs) = watch::channel(Arc::new(NodeSpec::example()));
    let balancer = ApiServerBalancer::new(&specs);
    let ((endpoint, listener), (a, one), (b, other)) =
        (listen().await, listen().await, listen().await);
    let _task = JoinSet::from_iter([balancer.clone().serve(listener)]);
    let set = |all: &[(SocketAddr, ServerHealth)]| {
        balancer.servers.send_replace(Servers(all.iter().copied().collect()));
    };

    set(&[(a, Down), (b, Down)]);
    let mut first = TcpStream::connect(endpoint).await.unwrap();
    set(&[(a, Ready), (b, Down)]);
    let mut at_one = one.accept().await.unwrap().0;
    assert!(passes(&mut first, &mut at_one).await);
    set(&[(a, Ready)]);
    assert!(passes(&mut first, &mut at_one).await, "another server was removed");

    set(&[(a, Down), (b, Ready)]);
    assert!(first.read_u8().await.is_err(), "its server is silent");
    let mut second = TcpStream::connect(endpoint).await.unwrap();
    let mut at_other = other.accept().await.unwrap().0;
    assert!(passes(&mut second, &mut at_other).await);
    set(&[(a, Ready)]);
    assert!(second.read_u8().await.is_err(), "its server was removed");
}

/// The bug: a write that reached a stopping server between the end of its delay and its GOAWAY got a 503.
#[tokio::test]
async fn a_stopping_server_gets_nothing_of_http2_around_the_end_of_its_delay() {
    let (_sender, specs) = watch::channel(Arc::new(NodeSpec::example()));
    let balancer = ApiServerBalancer::new(&specs);
    let ((endpoint, listener), (address, server)) = (listen().await, listen().await);
    let _task = JoinSet::from_iter([balancer.clone().serve(listener)]);
    balancer.servers.send_replace(Servers([(address, Ready)].into()));
    let connect = async |protocol| {
        let mut hello = planned_stop::tests::client_hello(&[protocol]);
        let mut client = TcpStream::connect(endpoint).await.unwrap();
        client.write_all(&hello).await.unwrap();
        let mut accepted = server.accept().await.unwrap().0;
        accepted.read_exact(&mut hello).await.unwrap();
        (client, accepted)
    };
    let (mut new, mut at_new) = connect("h2").await;
    let (mut old, mut at_old) = connect("http/1.1").await;
    let now = Instant::now();
    balancer.record_stop(address, now - SHUTDOWN_DELAY..now + Duration::from_hours(1));

    new.write_u8(1).await.unwrap();
    assert!(passes(&mut old, &mut at_old).await, "HTTP/1 is paused");
    assert!(passes(&mut at_new, &mut new).await, "a GOAWAY is paused");
    assert!(timeout(RETRY_DELAY, at_new.read_u8()).await.is_err(), "the request has arrived");
}

/// The status code with which a server answers. Without one it drops the requests.
type StatusCode = watch::Sender<Option<u16>>;

async fn answer(stream: impl AsyncRead + AsyncWrite + Unpin, code: StatusCode) -> io::Result<()> {
    let (mut stream, mut line) = (BufReader::new(stream), String::new());
    while stream.read_line(&mut line).await? > 0 {
        let current = *code.borrow();
        if let Some(current) = current.filter(|_| line == "\r\n") {
            let reply = format!("HTTP/1.1 {current} Status\r\ncontent-length: 0\r\n\r\n");
            stream.write_all(reply.as_bytes()).await?;
        }
        line.clear();
    }
    Ok(())
}

async fn start_server(tasks: &mut JoinSet<()>, code: u16) -> (SocketAddr, StatusCode) {
    let ((address, listener), code) = (listen().await, StatusCode::new(Some(code)));
    let shared = code.clone();
    tasks.spawn(async move {
        let mut connections = JoinSet::new();
        while let Ok((stream, _)) = listener.accept().await {
            connections.spawn(answer(stream, shared.clone()));
        }
    });
    (address, code)
}

fn spec_with_keys() -> Arc<NodeSpec> {
    let mut spec = NodeSpec::example();
    spec.keys.insert(KeyFile::Authority, "unused".to_owned());
    Arc::new(spec)
}

/// Starts a balancer that probes these servers. Returns it with its address.
async fn start_balancer(
    tasks: &mut JoinSet<()>,
    specs: &SpecReceiver,
    servers: BTreeSet<SocketAddr>,
) -> (ApiServerBalancer, SocketAddr) {
    let (balancer, (endpoint, listener)) =
        (ApiServerBalancer { tls: None, ..ApiServerBalancer::new(specs) }, listen().await);
    let prober = balancer.clone();
    tasks.spawn(async move { prober.probe(&servers).await });
    tasks.spawn(balancer.clone().serve(listener));
    // Paused time jumps to the next timer whenever all tasks wait for a socket. This keeps the jumps short.
    tasks.spawn(async {
        loop {
            sleep(Duration::from_millis(1)).await;
        }
    });
    (balancer, endpoint)
}

/// Returns a connection on which a server has answered with success.
async fn request(endpoint: SocketAddr) -> TcpStream {
    let (mut stream, mut head) = (TcpStream::connect(endpoint).await.unwrap(), [0; 12]);
    stream.write_all(b"\r\n").await.unwrap();
    stream.read_exact(&mut head).await.unwrap();
    assert_eq!(&head, b"HTTP/1.1 200");
    stream
}

#[tokio::test(start_paused = true)]
async fn failed_probes_close_the_connections_of_an_unready_or_silent_server() {
    for failure in [Some(500), None] {
        let (_sender, specs) = watch::channel(spec_with_keys());
        let mut tasks = JoinSet::new();
        let (a, one) = start_server(&mut tasks, 200).await;
        let (b, other) = start_server(&mut tasks, 500).await;
        let (_, endpoint) = start_balancer(&mut tasks, &specs, [a, b].into()).await;
        let mut stream = request(endpoint).await;
        one.send_replace(failure);
        let (mut rest, limit) = (Vec::new(), Duration::from_secs(12));
        assert!(timeout(limit, stream.read_to_end(&mut rest)).await.is_err(), "no other is ready");
        other.send_replace(Some(200));
        assert!(timeout(limit, stream.read_to_end(&mut rest)).await.is_ok(), "it stays open");
        request(endpoint).await;
    }
}

/// The bug: a server that returned right after the start of a probe was noticed 3 s later.
#[tokio::test(start_paused = true)]
async fn a_silent_server_is_used_within_two_seconds_of_its_return() {
    let (_sender, specs) = watch::channel(spec_with_keys());
    let mut tasks = JoinSet::new();
    let (address, code) = start_server(&mut tasks, 200).await;
    let (balancer, endpoint) = start_balancer(&mut tasks, &specs, [address].into()).await;
    request(endpoint).await;
    for millis in [100, 1100, 2100] {
        code.send_replace(None);
        // The next probe starts at that moment.
        balancer.servers.subscribe().wait_for(|all| all.0[&address] == Down).await.unwrap();
        sleep(Duration::from_millis(millis)).await;
        code.send_replace(Some(200));
        timeout(Duration::from_secs(2), request(endpoint)).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn without_keys_connections_go_to_a_server_that_accepts_them() {
    let (sender, specs) = watch::channel(Arc::new(NodeSpec::example()));
    let mut tasks = JoinSet::new();
    let (address, _code) = start_server(&mut tasks, 200).await;
    let closed = ([127, 0, 0, 1], 1).into();
    let (balancer, endpoint) = start_balancer(&mut tasks, &specs, [closed, address].into()).await;
    request(endpoint).await;
    assert!(!balancer.has_ready_server(), "units would start");
    sender.send_replace(spec_with_keys());
    balancer.servers.subscribe().wait_for(Servers::has_ready).await.unwrap();
}

#[tokio::test]
async fn a_server_of_another_cluster_with_the_same_authority_gets_no_connection() {
    let ((address, listener), (tls, spec)) = (listen().await, authority());
    let _server = JoinSet::from_iter([async move {
        let mut connections = JoinSet::new();
        while let Ok((stream, _)) = listener.accept().await {
            let accepted = tls.accept(stream);
            connections.spawn(async { answer(accepted.await?, StatusCode::new(Some(200))).await });
        }
    }]);
    let mut with_keys = NodeSpec::clone(&spec);
    with_keys.keys.insert(KeyFile::KubeletClient, spec.keys.get(KeyFile::ProxyClient).to_owned());
    let other = ClusterId::from_bytes([4; 32]);
    for spec in [with_keys, NodeSpec::example()] {
        for (cluster, is_used) in [(None, true), (Some(CLUSTER), true), (Some(other), false)] {
            let (_sender, specs) = watch::channel(Arc::new(NodeSpec { cluster, ..spec.clone() }));
            let (balancer, servers) = (ApiServerBalancer::new(&specs), [address].into());
            let limit = if is_used { HOLD_TIME } else { PROBE_INTERVAL };
            tokio::select! {
                () = balancer.probe(&servers) => {}
                connected = timeout(limit, balancer.connect()) => {
                    assert_eq!(connected.is_ok(), is_used, "{cluster:?} {:?}", spec.keys);
                }
            }
        }
    }
}

/// Members with which no steady probe falls into a test.
const MANY: usize = 100_000;

/// Waits for a change of a server's health. Returns the new one.
async fn next_health(
    balancer: &ApiServerBalancer,
    address: SocketAddr,
    from: ServerHealth,
) -> ServerHealth {
    let mut servers = balancer.servers.subscribe();
    let changed = servers.wait_for(|all| all.0[&address] != from);
    timeout(Duration::from_secs(10), changed).await.unwrap().unwrap().0[&address]
}

#[tokio::test(start_paused = true)]
async fn in_a_large_cluster_a_new_connection_brings_the_probe_forward() {
    let (_sender, specs) = watch::channel(spec_with_keys());
    let mut tasks = JoinSet::new();
    let (address, code) = start_server(&mut tasks, 200).await;
    let (balancer, endpoint) = start_balancer(&mut tasks, &specs, [address].into()).await;
    balancer.set_liveness(MANY, BTreeSet::new());
    request(endpoint).await;
    assert_eq!(next_health(&balancer, address, Ready).await, Stale);
    request(endpoint).await;
    code.send_replace(Some(500));
    sleep(Duration::from_secs(8)).await;
    assert!(balancer.is_stale(address), "it was probed without a reason");
    let _client = TcpStream::connect(endpoint).await.unwrap();
    assert_eq!(next_health(&balancer, address, Stale).await, Suspect, "it keeps its connections");
}

#[tokio::test(start_paused = true)]
async fn gossip_holds_a_server_back_until_its_probe_and_without_a_ready_one_all_are_probed() {
    let (_sender, specs) = watch::channel(spec_with_keys());
    let mut tasks = JoinSet::new();
    let (a, one) = start_server(&mut tasks, 200).await;
    let (b, other) = start_server(&mut tasks, 500).await;
    let (balancer, _) = start_balancer(&mut tasks, &specs, [a, b].into()).await;
    balancer.set_liveness(MANY, BTreeSet::new());
    sleep(Duration::from_secs(4)).await;
    balancer.set_liveness(MANY, [a].into());
    assert!(!balancer.has_ready_server());
    assert_eq!(next_health(&balancer, a, Suspect).await, Ready, "the probe overrules gossip");
    sleep(Duration::from_secs(4)).await;
    one.send_replace(Some(500));
    other.send_replace(Some(200));
    balancer.set_liveness(MANY, BTreeSet::new());
    assert_eq!(next_health(&balancer, b, Down).await, Ready);
}

#[tokio::test(start_paused = true)]
async fn a_failed_connect_requests_a_probe() {
    let (_sender, specs) = watch::channel(spec_with_keys());
    let (balancer, closed) =
        (ApiServerBalancer::new(&specs), SocketAddr::from(([127, 0, 0, 1], 1)));
    balancer.servers.send_replace(Servers([(closed, Ready)].into()));
    assert!(timeout(HOLD_TIME, balancer.connect()).await.is_err());
    assert!(balancer.schedule.borrow().requested.contains(&closed));
}
