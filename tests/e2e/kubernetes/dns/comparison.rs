//! The differential test: the same queries to the node's server and to `CoreDNS`.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

use anyhow::{Result, ensure};
use hickory_proto::op::{Edns, Message, Query};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use muster_tests::lab::inside;
use muster_tests::{LabCluster, LabHost, coredns, eventually};

use super::dig;
use super::world::Upstreams;
use crate::kubectl::{Kubectl, configure, until_shown};

/// Each is asked for each of [`TYPES`]. `@` stands for the services of the namespace `default`.
const NAMES: &str = "
    cluster.local. svc.cluster.local. pod.cluster.local. @ default.pod.cluster.local. none.cluster.local.
    none.svc.cluster.local. none.@ example.com.@ a.b.c.plain.@ 10-244-3-4.default.pod.cluster.local.
    fd00--4.default.pod.cluster.local. none.default.pod.cluster.local. kubernetes.@ plain.@ PLAIN.@ p-0.plain.@
    10-244-91-1.plain.@ 10-244-91-2.plain.@ _http._tcp.plain.@ _log._udp.plain.@ _log._tcp.plain.@ _tcp.plain.@
    unnamed.@ u-0.unnamed.@ db.@ db-0.db.@ db-9.db.@ fd00-9--3.db.@ 10-244-90-9.db.@ _http._tcp.db.@ portless.@
    10-244-92-1.portless.@ _http._tcp.portless.@ empty.@ many.@ _http._tcp.many.@ big.@ outer.@ outernone.@
    outerrefused.@ outerhost.@ inner.@ chain.@ innernone.@ circle.@ address.@ nas.example. lab.example.
    outside.lab.example. short.lab.example. www.lab.example. dangling.lab.example. none.lab.example.
    _sip._udp.lab.example. big.lab.example. a.child.lab.example. a.test.";

const TYPES: [RecordType; 7] = {
    use RecordType::{A, AAAA, ANY, CNAME, MX, SOA, SRV};
    [A, AAAA, SRV, CNAME, MX, SOA, ANY]
};

/// Further queries.
const QUERIES: [(RecordType, &str); 5] = [
    (RecordType::TXT, "dns-version.cluster.local. plain.@ outer.@ lab.example."),
    (RecordType::NAPTR, "naptr.lab.example."),
    (RecordType::CAA, "lab.example."),
    (RecordType::Unknown(65_280), "other.lab.example."),
    (
        RecordType::PTR,
        "20.0.96.10.in-addr.arpa. 1.91.244.10.in-addr.arpa. 2.91.244.10.in-addr.arpa. 1.90.244.10.in-addr.arpa.
         7.2.0.192.in-addr.arpa. 8.2.0.192.in-addr.arpa.
         1.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.0.9.0.0.0.0.0.d.f.ip6.arpa.",
    ),
];

#[derive(Debug, Clone, Copy)]
enum Transport {
    /// With the size that it offers by EDNS.
    Udp(Option<u16>),
    Tcp,
}

const TRANSPORTS: [Transport; 5] = {
    use Transport::{Tcp, Udp};
    [Udp(None), Udp(Some(1232)), Udp(Some(4096)), Udp(Some(8192)), Tcp]
};

/// F7 of the workloads: names, additional sections, truncation and errors of upstreams differed.
pub(super) fn every_answer_is_that_of_coredns(
    cluster: &LabCluster,
    kubectl: &Kubectl,
    host: &LabHost,
    upstreams: &Upstreams,
) -> Result<()> {
    let Upstreams { main, stub, dead, .. } = upstreams;
    let dns = format!(
        "upstreams: ['{dead}', '{main}'], stubDomains: {{corp.example: {{servers: ['{stub}']}}}}, \
         hosts: {{nas.example: {{addresses: [192.0.2.7, '2001:db8::7']}}}}"
    );
    configure(cluster, &format!("cluster: {{network: {{dns: {{{dns}}}}}}}"))?;
    until_shown("192.0.2.7", || dig(host, "nas.example"))?;
    let hosts = "hosts /dev/null {\n192.0.2.7 nas.example\n2001:db8::7 nas.example\nfallthrough\n}";
    let context = Kubectl::new(cluster, &["--embed"])?.run("config current-context")?.success()?;
    let kubeconfig = cluster.operator.dir().join("kubeconfig--embed");
    let usual = format!("{hosts}\n{}", coredns::usual_plugins(&kubeconfig, context.trim(), *main));
    let servers: [SocketAddr; 2] = ["169.254.20.10:53".parse()?, "127.0.0.1:1053".parse()?];
    let forward = format!("forward . {stub}\ncache 30");
    let _reference =
        coredns::serve(host, servers[1], &[(".", &usual), ("corp.example", &forward)])?;
    kubectl.until("get service address -o name", "service/address")?;
    for server in servers {
        eventually("the zone", || {
            let ask = async || ask(server, RecordType::A, "outer.@", Transport::Tcp);
            ensure!(inside(host, ask)?.answers.len() == 3);
            Ok(())
        })?;
    }
    let mut cases: Vec<_> = TYPES.map(|kind| (kind, NAMES)).into_iter().chain(QUERIES).collect();
    cases.push((RecordType::A, "outerbig.@"));
    let differences = inside(host, async || {
        let mut found = Vec::new();
        for (kind, name) in
            cases.iter().flat_map(|(kind, all)| all.split_whitespace().map(|name| (*kind, name)))
        {
            for transport in TRANSPORTS {
                found.extend(difference(servers, kind, name, transport)?);
            }
        }
        for name in ["wiki.corp.example.", "none.corp.example."] {
            found.extend(difference(servers, RecordType::A, name, Transport::Udp(None))?);
        }
        Ok(found)
    })?;
    ensure!(
        differences.is_empty(),
        "{} differences:\n{}",
        differences.len(),
        differences.join("\n")
    );
    Ok(())
}

fn difference(
    [own, reference]: [SocketAddr; 2],
    kind: RecordType,
    name: &str,
    transport: Transport,
) -> Result<Option<String>> {
    let own = summary(&ask(own, kind, name, transport)?);
    let reference = summary(&ask(reference, kind, name, transport)?);
    Ok((own != reference).then(|| {
        format!("{kind} {name} {transport:?}\n  Muster  {own:.400}\n  CoreDNS {reference:.400}")
    }))
}

fn ask(server: SocketAddr, kind: RecordType, name: &str, transport: Transport) -> Result<Message> {
    let mut request = Message::query();
    request.metadata.recursion_desired = true;
    let name = Name::from_ascii(name.replace('@', "default.svc.cluster.local."))?;
    request.add_query(Query::query(name, kind));
    let (timeout, mut reply) = (Some(Duration::from_secs(30)), vec![0; u16::MAX.into()]);
    let length = if let Transport::Udp(size) = transport {
        if let Some(size) = size {
            request.edns.insert(Edns::new()).set_max_payload(size);
        }
        let socket = UdpSocket::bind((server.ip(), 0))?;
        socket.set_read_timeout(timeout)?;
        socket.send_to(&request.to_vec()?, server)?;
        let length = socket.recv(&mut reply)?;
        ensure!(length <= size.unwrap_or(512).into(), "{length} bytes for {request}");
        length
    } else {
        let (mut stream, bytes, mut length) =
            (TcpStream::connect(server)?, request.to_vec()?, [0; 2]);
        stream.set_read_timeout(timeout)?;
        stream.write_all(&[&u16::try_from(bytes.len())?.to_be_bytes()[..], &bytes].concat())?;
        stream.read_exact(&mut length)?;
        let length = u16::from_be_bytes(length).into();
        stream.read_exact(&mut reply[..length])?;
        length
    };
    Ok(Message::from_vec(&reply[..length])?)
}

/// Returns the code, the size of EDNS, and each section. Of a truncated answer it has the numbers of records: both
/// servers shuffle addresses before they cut them.
fn summary(reply: &Message) -> String {
    let line = |record: &Record| match &record.data {
        // The serial number is the time of the last change in CoreDNS.
        RData::SOA(soa) => {
            format!("{} SOA {} {} {}", record.name, soa.mname, soa.rname, soa.minimum)
        }
        data => format!("{} {} {data}", record.name, record.record_type()),
    };
    let section = |records: &Vec<Record>| {
        let mut lines: Vec<_> = records.iter().map(|record| line(record).to_lowercase()).collect();
        lines.sort();
        if reply.metadata.truncation { lines.len().to_string() } else { lines.join(", ") }
    };
    // A cache counts the time down, so only its limit is the same.
    let is_short_lived = reply.all_sections().all(|record| record.ttl <= 30);
    let sections = [&reply.answers, &reply.authorities, &reply.additionals].map(section);
    let (code, size) = (reply.metadata.response_code, reply.edns.as_ref().map(Edns::max_payload));
    format!("{code:?} {size:?} {is_short_lived} TC={} {sections:?}", reply.metadata.truncation)
}
