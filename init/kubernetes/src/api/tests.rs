//! The client and the watches over real TLS. The test is the server, because a real one is not overloaded on demand.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use muster_kubernetes_objects::AnyObject;
use muster_pki::authority::{Authority, AuthorityKind};
use muster_pki::leaf::{CertificateProfile, KeyPair, issue};
use muster_types::ClusterId;
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch::Sender;
use tokio::time::{Instant, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::watch::{self, WatchCache, WatchedResource};
use super::{ApiError, KubernetesApiClient};
use crate::json::text;
use crate::spec::{API_SERVER_NAME, KeyFile, NodeSpec, ServerKind, cluster_api_name};

pub(crate) const CLUSTER: ClusterId = ClusterId::from_bytes([3; 32]);

#[derive(Debug, PartialEq)]
struct Version(String);

impl WatchedResource for Version {
    const PATHS: &[&str] = &["/new", "/old?labelSelector=a"];

    fn read(object: &Value) -> Self {
        Self(text(&object["metadata"]["resourceVersion"]).to_owned())
    }
}

fn object(name: &str, version: u32) -> Value {
    let metadata = json!({"name": name, "resourceVersion": version.to_string()});
    json!({"apiVersion": "v1", "kind": "Thing", "metadata": metadata})
}

/// Makes an authority. Returns the server's side, and the spec of a node that it has certified.
#[expect(clippy::disallowed_methods, reason = "TLS uses the real clock")]
pub(crate) fn authority() -> (TlsAcceptor, Arc<NodeSpec>) {
    let (now, lifetime) = (SystemTime::now(), Duration::from_hours(1));
    let ca = Authority::create(AuthorityKind::Kubernetes, "a", &CLUSTER, now);
    let certify = |profile| {
        let key = KeyPair::generate();
        issue(&ca, &profile, &key.public(), now).unwrap().to_pem() + &key.to_pem()
    };
    let server = certify(CertificateProfile::KubernetesServer {
        common_name: "server".into(),
        names: vec![API_SERVER_NAME.into(), cluster_api_name(CLUSTER)],
        addresses: Vec::new(),
        lifetime,
    });
    let mut spec = NodeSpec::example();
    spec.keys.insert(KeyFile::Authority, ca.certificate_pem());
    let user = CertificateProfile::KubernetesClient {
        user: "node".into(),
        group: None,
        node_group: None,
        lifetime,
    };
    spec.keys.insert(KeyFile::ProxyClient, certify(user));
    let mut roots = RootCertStore::empty();
    roots.add(ca.certificate().clone()).unwrap();
    let provider = Arc::new(muster_pki::tls::general_provider());
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), Arc::clone(&provider));
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_client_cert_verifier(verifier.build().unwrap())
        .with_single_cert(
            vec![CertificateDer::from_pem_slice(server.as_bytes()).unwrap()],
            PrivateKeyDer::from_pem_slice(server.as_bytes()).unwrap(),
        );
    (Arc::new(config.unwrap()).into(), Arc::new(spec))
}

struct Server {
    listener: TcpListener,
    tls: TlsAcceptor,
    specs: Sender<Arc<NodeSpec>>,
}

/// A request. Dropping it cuts its connection.
struct Asked {
    line: String,
    stream: BufReader<TlsStream<TcpStream>>,
}

impl Server {
    async fn start() -> (Self, KubernetesApiClient) {
        let (listener, (tls, spec)) =
            (TcpListener::bind("127.0.0.1:0").await.unwrap(), authority());
        let (specs, user) = (Sender::new(spec), Some((ServerKind::Api, KeyFile::ProxyClient)));
        let client =
            KubernetesApiClient::new(&specs.subscribe(), listener.local_addr().unwrap(), user);
        (Self { listener, tls, specs }, client)
    }

    /// Returns the next request, whose first line must have this text.
    async fn asked(&self, expected: &str) -> Asked {
        let accepted = timeout(Duration::from_mins(1), self.listener.accept()).await;
        let tls = self.tls.accept(accepted.expect(expected).unwrap().0).await.unwrap();
        let (mut stream, mut head) = (BufReader::new(tls), String::new());
        while !head.ends_with("\r\n\r\n") {
            assert!(stream.read_line(&mut head).await.unwrap() > 0, "{head}");
        }
        let line = head.lines().next().unwrap().to_owned();
        assert!(line.contains(expected), "{line} lacks {expected}");
        Asked { line, stream }
    }

    /// Answers a list with one object.
    async fn list(&self, path: &str, name: &str, version: u32) {
        let asked = self.asked(path).await;
        assert!(!asked.line.contains("watch"), "{}", asked.line);
        let list = json!({
            "apiVersion": "v1", "kind": "List", "items": [object(name, version)],
            "metadata": {"resourceVersion": version.to_string()},
        });
        asked.reply(200, "", &list.to_string()).await;
    }

    async fn watch_from(&self, version: u32) -> Asked {
        self.asked(&format!("resourceVersion={version} ")).await
    }
}

impl Asked {
    async fn write(&mut self, text: &str) {
        self.stream.write_all(text.as_bytes()).await.unwrap();
        self.stream.flush().await.unwrap();
    }

    /// Returns a time before the client has the reply.
    async fn reply(mut self, code: u16, headers: &str, body: &str) -> Instant {
        let (now, length) = (Instant::now(), body.len());
        let head = format!("connection: close\r\n{headers}content-length: {length}");
        self.write(&format!("HTTP/1.1 {code} Status\r\n{head}\r\n\r\n{body}")).await;
        now
    }

    async fn events(mut self, events: &[(&str, Value)]) -> Self {
        self.write("HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n").await;
        for (kind, object) in events {
            // In the order of an API server, which decides how the object is parsed.
            let line = format!("{{\"type\":\"{kind}\",\"object\":{object}}}\n");
            self.write(&format!("{:x}\r\n{line}\r\n", line.len())).await;
        }
        self
    }
}

/// Runs a watch during the script.
async fn watching(script: impl AsyncFnOnce(Server, &WatchCache<Version>)) {
    let ((server, client), cache) = (Server::start().await, WatchCache::default());
    tokio::select! {
        () = Box::pin(watch::run(client, &cache)) => panic!("the watch has ended"),
        () = Box::pin(script(server, &cache)) => {}
    }
}

fn names(cache: &WatchCache<Version>) -> Vec<String> {
    let all = cache.borrow();
    all.iter().flatten().map(|((_, name), Version(version))| format!("{name}{version}")).collect()
}

#[tokio::test]
async fn a_watch_resumes_after_errors_and_with_the_certificates_of_a_new_authority() {
    watching(async |mut server, cache| {
        server.list("/new", "a", 1).await;
        let events = [("ADDED", object("b", 2)), ("BOOKMARK", object("", 5))];
        drop(server.watch_from(1).await.events(&events).await);
        server.watch_from(5).await.reply(503, "", "away").await;
        server.watch_from(5).await.reply(401, "", "").await;
        let open = server.watch_from(5).await.events(&[("DELETED", object("a", 6))]).await;
        let (tls, spec) = authority();
        server.tls = tls;
        server.specs.send_replace(spec);
        drop(open);
        server.watch_from(6).await;
        assert_eq!(names(cache), ["b2"]);
    })
    .await;
}

/// The bug: anyone with one namespace could stop the network policies and the DNS of all others from following changes.
#[tokio::test]
async fn a_deeply_nested_object_stops_neither_a_watch_nor_its_list() {
    let deep = |name, version| {
        let mut object = object(name, version);
        let fields = (0..200).fold(json!({}), |inner, _| json!({"f:a": inner}));
        object["metadata"]["managedFields"] = json!([{"fieldsV1": fields}]);
        object
    };
    watching(async |server, cache| {
        let list = json!({"metadata": {"resourceVersion": "1"}, "items": [deep("a", 1)]});
        server.asked("/new").await.reply(200, "", &list.to_string()).await;
        let events = [("ADDED", deep("b", 2)), ("ADDED", object("c", 3))];
        drop(server.watch_from(1).await.events(&events).await);
        server.watch_from(3).await;
        assert_eq!(names(cache), ["a1", "b2", "c3"]);
    })
    .await;
}

#[tokio::test]
async fn a_watch_lists_again_only_if_it_cannot_resume_and_finds_an_older_api() {
    watching(async |server, cache| {
        server.asked("/new").await.reply(404, "", "404 page not found").await;
        server.list("/old?labelSelector=a&", "a", 1).await;
        let _open = server.watch_from(1).await.events(&[("ERROR", json!({"code": 410}))]).await;
        server.asked("limit=").await.reply(500, "", "").await;
        assert_eq!(names(cache), ["a1"], "the copy stays");
        server.list("/old", "b", 7).await;
        server.watch_from(7).await.reply(410, "", r#"{"code": 410}"#).await;
        server.list("/old", "c", 9).await;
        server.watch_from(9).await;
        assert_eq!(names(cache), ["c9"]);
    })
    .await;
}

#[tokio::test]
async fn a_watch_backs_off() {
    watching(async |server, _| {
        let begun = server.asked("limit=").await.reply(500, "", "").await;
        for _ in 0..3 {
            server.asked("limit=").await.reply(500, "", "").await;
        }
        server.list("/new", "a", 1).await;
        // The pauses after the second, third and fourth failure.
        assert!(begun.elapsed() >= Duration::from_millis(400 + 800 + 1600));
        // A server that ends each watch at once.
        let begun = server.watch_from(1).await.reply(200, "", "").await;
        for _ in 0..3 {
            server.watch_from(1).await.reply(200, "", "").await;
        }
        assert!(begun.elapsed() >= Duration::from_secs(1));
    })
    .await;
}

#[tokio::test]
async fn a_watch_and_its_list_honour_retry_after() {
    watching(async |server, _| {
        let refused = server.asked("limit=").await.reply(429, "retry-after: 2\r\n", "").await;
        server.list("/new", "a", 1).await;
        assert!(refused.elapsed() >= Duration::from_secs(2));
        let refused = server.watch_from(1).await.reply(503, "retry-after: 2\r\n", "").await;
        server.watch_from(1).await;
        assert!(refused.elapsed() >= Duration::from_secs(2));
    })
    .await;
}

#[tokio::test]
async fn a_call_waits_for_a_busy_server_but_not_for_long_and_a_probe_not_at_all() {
    let (server, mut client) = Server::start().await;
    let script = async {
        let refused = server.asked("/a").await.reply(429, "retry-after: 1\r\n", "").await;
        server.asked("/a").await.reply(200, "", "7").await;
        assert!(refused.elapsed() >= Duration::from_secs(1));
        let status =
            json!({"code": 429, "message": "No.", "details": {"causes": [{"message": "b"}]}});
        server.asked("/b").await.reply(429, "retry-after: 60\r\n", &status.to_string()).await;
        let checks = "[+]ping ok\n[-]etcd failed: reason withheld\n\
                      [-]poststarthook/a failed: reason withheld\n[-]poststarthook/b failed: reason withheld\n";
        server.asked("/readyz").await.reply(500, "retry-after: 1\r\n", checks).await;
    };
    let calls = async {
        assert_eq!(client.get::<u32>("/a").await.unwrap(), 7);
        assert_eq!(
            client.get::<u32>("/b").await.unwrap_err().to_string(),
            "429 Too Many Requests: No; b"
        );
        let error = client.probe("/readyz", Duration::from_mins(1)).await.unwrap_err();
        assert_eq!(
            error.to_string(),
            "500 Internal Server Error: etcd failed; it is still starting"
        );
    };
    tokio::join!(Box::pin(script), Box::pin(calls));
}

#[tokio::test]
async fn an_object_that_cannot_be_read_hides_no_other_of_a_list() {
    let (server, mut client) = Server::start().await;
    let script = async {
        let items = [object("a", 1), json!({"metadata": {"labels": 7}}), object("b", 1)];
        let page = json!({"metadata": {"continue": "next"}, "items": items});
        server.asked("/things").await.reply(200, "", &page.to_string()).await;
        server.asked("continue=next").await.reply(200, "", r#"{"items": null}"#).await;
    };
    let mut names = Vec::new();
    let list = client.list("/things", |object: AnyObject| names.push(object.metadata.name));
    tokio::join!(Box::pin(script), Box::pin(list)).1.unwrap();
    assert_eq!(names, ["a", "b"]);
}

#[tokio::test]
async fn a_server_of_another_authority_gets_no_request() {
    let (server, mut client) = Server::start().await;
    let accept = async { authority().0.accept(server.listener.accept().await.unwrap().0).await };
    let (accepted, reply) = tokio::join!(Box::pin(accept), Box::pin(client.get::<u32>("/a")));
    assert!(accepted.is_err());
    assert!(
        matches!(&reply, Err(ApiError::NoAnswer(why)) if why.contains("certificate")),
        "{reply:?}"
    );
}
