//! Forwarding to servers that misbehave, each on a port of loopback.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures::future::join_all;
use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::rdata::{NULL, SOA};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use muster_types::ClusterId;
use muster_types::dns::DnsSettings;
use tokio::net::UdpSocket;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::cache::AnswerCache;
use super::decode::decode;
use super::encode::encode;
use super::exchange::{Protocol, UpstreamQuery};
use super::forward::Forwarder;
use super::loops::find_loops;
use super::tests::{CLUSTER, reply_to, zone};

/// A server. It ends when it is dropped.
struct Upstream {
    address: SocketAddr,
    queries: Arc<AtomicUsize>,
    _task: JoinSet<()>,
}

impl Upstream {
    /// Sends the datagrams that `answer` makes of each query and the number of earlier ones.
    async fn start<F: Future<Output = Vec<Vec<u8>>> + Send + 'static>(
        answer: impl Fn(Message, usize) -> F + Send + 'static,
    ) -> Self {
        let socket = Arc::new(UdpSocket::bind("127.0.0.1:0").await.unwrap());
        let (address, queries) = (socket.local_addr().unwrap(), Arc::<AtomicUsize>::default());
        let (count, mut task) = (Arc::clone(&queries), JoinSet::new());
        task.spawn(async move {
            let (mut buffer, mut replies) = (vec![0; 512], JoinSet::new());
            while let Ok((length, client)) = socket.recv_from(&mut buffer).await {
                let request = Message::from_vec(&buffer[..length]).unwrap();
                let (all, socket) =
                    (answer(request, count.fetch_add(1, Relaxed)), Arc::clone(&socket));
                replies.spawn(async move {
                    for datagram in all.await {
                        socket.send_to(&datagram, client).await.unwrap();
                    }
                });
            }
        });
        Self { address, queries, _task: task }
    }

    async fn scripted(answer: fn(&Message, usize) -> Vec<Vec<u8>>) -> Self {
        Self::start(move |request, earlier| std::future::ready(answer(&request, earlier))).await
    }
}

fn question(name: &str) -> UpstreamQuery {
    UpstreamQuery::plain(Query::query(name.parse().unwrap(), RecordType::A))
}

/// Returns a reply with this number of addresses.
fn message(request: &Message, code: ResponseCode, addresses: u16) -> Message {
    let mut reply = Message::error_msg(request.metadata.id, request.metadata.op_code, code);
    reply.queries.clone_from(&request.queries);
    for number in 0..addresses {
        let address = std::net::IpAddr::from((u32::from(number) + (10 << 24)).to_be_bytes());
        reply.add_answer(Record::from_rdata(
            request.queries[0].name().clone(),
            300,
            address.into(),
        ));
    }
    reply
}

fn bytes(request: &Message, code: ResponseCode, addresses: u16) -> Vec<u8> {
    encode(&message(request, code, addresses), u16::MAX).unwrap()
}

fn good(request: &Message, _: usize) -> Vec<Vec<u8>> {
    vec![bytes(request, ResponseCode::NoError, 1)]
}

fn refusing(request: &Message, _: usize) -> Vec<Vec<u8>> {
    vec![bytes(request, ResponseCode::Refused, 0)]
}

fn settings(upstreams: &[&Upstream]) -> DnsSettings {
    let upstreams = upstreams.iter().map(|upstream| upstream.address).collect();
    DnsSettings { upstreams, ..DnsSettings::default() }
}

/// Returns the code and the number of the answers.
async fn ask(forwarder: &Forwarder, name: &str) -> Option<(ResponseCode, usize)> {
    let answer = forwarder.ask(&question(name)).await?;
    Some((answer.metadata.response_code, answer.answers.len()))
}

#[tokio::test]
async fn every_kind_of_upstream_is_understood() {
    use ResponseCode::{FormErr, NoError, Refused};
    type Script = fn(&Message, usize) -> Vec<Vec<u8>>;
    let cases: [(&str, Script, _); 7] = [
        ("refuses", refusing, Some((Refused, 0))),
        ("is silent", |_, _| Vec::new(), None),
        (
            "loses one",
            |query, n| if n == 0 { Vec::new() } else { good(query, n) },
            Some((NoError, 1)),
        ),
        ("exceeds the size", |query, _| vec![bytes(query, NoError, 600)], Some((NoError, 600))),
        (
            "lacks EDNS",
            |query, n| match query.edns {
                Some(_) => vec![
                    Message::error_msg(query.metadata.id, query.metadata.op_code, FormErr)
                        .to_vec()
                        .unwrap(),
                ],
                None => good(query, n),
            },
            Some((NoError, 1)),
        ),
        (
            "cuts a record",
            |query, _| {
                let mut reply = message(query, NoError, 100);
                reply.metadata.truncation = true;
                vec![reply.to_vec().unwrap()[..512].to_vec()]
            },
            Some((NoError, 30)),
        ),
        (
            "sends other datagrams first",
            |query, _| {
                let (mut other_id, mut other_name) = (query.clone(), query.clone());
                other_id.metadata.id ^= 1;
                other_name.queries[0].set_name(Name::root());
                let wrong = [other_id, other_name].map(|other| bytes(&other, NoError, 2));
                [&[vec![1, 2, 3], query.to_vec().unwrap()][..], &wrong, &good(query, 0)].concat()
            },
            Some((NoError, 1)),
        ),
    ];
    join_all(cases.map(|(what, script, expected)| async move {
        let upstream = Upstream::scripted(script).await;
        let forwarder = Forwarder::new(&settings(&[&upstream]));
        assert_eq!(ask(&forwarder, "a.example.").await, expected, "one that {what}");
    }))
    .await;
}

#[tokio::test]
async fn a_server_that_fails_is_passed_over_and_not_asked_first_again() {
    let silent = Upstream::scripted(|_, _| Vec::new()).await;
    let (refusing, good) = (Upstream::scripted(refusing).await, Upstream::scripted(good).await);
    let forwarder = Forwarder::new(&settings(&[&silent, &refusing, &good]));
    for name in ["a.example.", "b.example."] {
        assert_eq!(ask(&forwarder, name).await, Some((ResponseCode::NoError, 1)));
    }
    assert_eq!([refusing, good].map(|one| one.queries.load(Relaxed)), [1, 2]);
}

#[tokio::test]
async fn a_slow_server_is_still_heard_after_the_next_was_asked() {
    let slow = Upstream::start(|request, _| async move {
        sleep(Duration::from_secs(2)).await;
        good(&request, 0)
    });
    let (slow, refusing) = (slow.await, Upstream::scripted(refusing).await);
    let forwarder = Forwarder::new(&settings(&[&slow, &refusing]));
    assert_eq!(ask(&forwarder, "a.example.").await, Some((ResponseCode::NoError, 1)));
}

#[tokio::test]
async fn the_longest_stub_domain_gets_the_query() {
    let (refusing, good) = (Upstream::scripted(refusing).await, Upstream::scripted(good).await);
    let stubs = [("example", &good), ("corp.example", &refusing), ("lab.corp.example", &good)];
    let stub_domains = stubs.map(|(domain, to)| (domain.to_owned(), vec![to.address])).into();
    let forwarder = Forwarder::new(&DnsSettings { stub_domains, ..settings(&[&refusing]) });
    for (name, count) in
        [("a.LAB.corp.example.", 1), ("corp.example.", 0), ("acorp.example.", 1), ("a.test.", 0)]
    {
        assert_eq!(ask(&forwarder, name).await.unwrap().1, count, "{name}");
    }
}

#[tokio::test]
async fn a_loop_is_found_multiplies_no_query_and_is_left_out_until_it_ends() {
    let (own, zone) = (Arc::new(OnceLock::<Forwarder>::new()), Arc::new(zone()));
    let is_looping = Arc::new(std::sync::atomic::AtomicBool::new(true));
    let (inner, switch) = (Arc::clone(&own), Arc::clone(&is_looping));
    // It passes each query to the cluster's server.
    let upstream = Upstream::start(move |request, _| {
        let mut reply = reply_to(&zone, &request.to_vec().unwrap(), Protocol::Udp);
        let (own, is_looping) = (Arc::clone(&inner), switch.load(Relaxed));
        async move {
            if !is_looping {
                return good(&request, 0);
            }
            if let Some(query) = reply.upstream.take() {
                own.get().unwrap().ask(&query).await;
            }
            vec![reply.encode().unwrap()]
        }
    });
    let upstream = upstream.await;
    let (new, none) = (settings(&[&upstream]), DnsSettings::default());
    let forwarder = own.get_or_init(|| Forwarder::new(&new));
    assert_eq!(find_loops(&new, &none, CLUSTER).await, [("", upstream.address)]);
    assert_eq!(find_loops(&new, &new, CLUSTER).await, []);
    assert_eq!(find_loops(&new, &none, ClusterId::from_bytes([2; 32])).await, []);

    let before = upstream.queries.load(Relaxed);
    assert_eq!(ask(forwarder, "a.example.").await, None);
    assert!(upstream.queries.load(Relaxed) - before <= 4, "more than its repetitions");
    forwarder.check_loops(CLUSTER).await;
    let before = upstream.queries.load(Relaxed);
    assert_eq!(ask(forwarder, "b.example.").await, None);
    assert_eq!(upstream.queries.load(Relaxed), before);

    is_looping.store(false, Relaxed);
    forwarder.check_loops(CLUSTER).await;
    assert_eq!(ask(forwarder, "b.example.").await, Some((ResponseCode::NoError, 1)));
}

fn answer_to(query: &UpstreamQuery, code: ResponseCode, addresses: u16) -> Message {
    message(Message::query().add_query(query.query.clone()), code, addresses)
}

#[test]
fn answers_and_denials_are_cached_for_at_most_30_seconds() {
    let (cache, start) = (AnswerCache::new(10), Instant::now());
    let (found, missing) = (question("a.example."), question("b.example."));
    cache.insert(&found, &mut answer_to(&found, ResponseCode::NoError, 1), start);
    let soa = RData::SOA(SOA::new(Name::root(), Name::root(), 1, 1, 1, 1, 3600));
    let mut denial = answer_to(&missing, ResponseCode::NXDomain, 0);
    denial.add_authority(Record::from_rdata(Name::root(), 3600, soa));
    cache.insert(&missing, &mut denial, start);
    for (query, code) in [(found, ResponseCode::NoError), (missing, ResponseCode::NXDomain)] {
        let answer = cache.get(&query, start + Duration::from_secs(10)).unwrap();
        let times: Vec<_> = answer.all_sections().map(|record| record.ttl).collect();
        assert_eq!((answer.metadata.response_code, times), (code, vec![20]));
        assert!(cache.get(&query, start + Duration::from_secs(31)).is_none());
        assert!(cache.get(&UpstreamQuery { dnssec_ok: true, ..query }, start).is_none());
    }
}

#[test]
fn no_error_and_no_partial_or_large_answer_is_cached() {
    let (query, now) = (question("a.example."), Instant::now());
    let mut truncated = answer_to(&query, ResponseCode::NoError, 1);
    truncated.metadata.truncation = true;
    for (size, mut answer) in [
        (10, truncated),
        (10, answer_to(&query, ResponseCode::ServFail, 1)),
        (10, answer_to(&query, ResponseCode::NXDomain, 0)),
        (10, answer_to(&query, ResponseCode::NoError, 33)),
        (0, answer_to(&query, ResponseCode::NoError, 1)),
    ] {
        let cache = AnswerCache::new(size);
        cache.insert(&query, &mut answer, now);
        assert!(cache.get(&query, now).is_none(), "{answer}");
    }
}

#[test]
fn the_cache_does_not_grow_with_the_names() {
    let (cache, now) = (AnswerCache::new(100), Instant::now());
    let all: Vec<_> = (0..3000).map(|number| question(&format!("a{number}.example."))).collect();
    for query in &all {
        cache.insert(query, &mut answer_to(query, ResponseCode::NoError, 1), now);
    }
    // It evicts in batches.
    let kept = all.iter().filter(|query| cache.get(query, now).is_some()).count();
    assert!((50..=500).contains(&kept), "{kept}");
}

#[test]
fn a_record_that_hickory_rejects_is_passed_on_as_it_is() {
    let mut answer = answer_to(&question("a.example."), ResponseCode::NoError, 0);
    let data = RData::Unknown { code: RecordType::HTTPS, rdata: NULL::with(vec![0xff]) };
    answer.add_answer(Record::from_rdata(Name::root(), 5, data));
    let bytes = answer.to_vec().unwrap();
    assert!(Message::from_vec(&bytes).is_err());
    assert_eq!(encode(&decode(&bytes).unwrap(), 512).unwrap(), bytes);
}
