//! The answer to one query. No I/O.

use std::net::IpAddr;

use hickory_proto::op::{Edns, Header, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::CNAME;
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};
use hickory_proto::serialize::binary::BinDecodable as _;
use rand::seq::SliceRandom as _;

use super::encode::encode;
use super::exchange::{Protocol, UpstreamQuery};
use super::lookup::{Lookup, RecordSet, TTL};
use super::overrides::Overrides;
use super::zone::Zone;

/// Largest payload of a datagram, in bytes.
const MAX_DATAGRAM: u16 = 65_507;

/// The size that is offered upstream for a client without EDNS, in bytes. A truncated answer may have no records.
const DEFAULT_UPSTREAM_SIZE: u16 = 2048;

/// Longest chain of aliases.
const MAX_ALIASES: usize = 8;

/// The types whose records are shuffled, so that clients which take the first one spread their load.
const SHUFFLED: [RecordType; 3] = [RecordType::A, RecordType::AAAA, RecordType::MX];

/// A reply, as far as the local sources decide it.
#[derive(Debug)]
pub(super) struct Reply {
    message: Message,
    /// Most bytes that the client takes.
    limit: u16,
    /// The query that another server must answer first.
    pub(super) upstream: Option<UpstreamQuery>,
}

impl Reply {
    /// Answers a request. `None` for bytes that are no query: they get no reply.
    pub(super) fn to(
        bytes: &[u8],
        protocol: Protocol,
        zone: &Zone,
        overrides: &Overrides,
    ) -> Option<Self> {
        let Header { metadata, counts } = Header::from_bytes(bytes).ok()?;
        if metadata.message_type != MessageType::Query {
            return None;
        }
        let mut message = Message::response(metadata.id, metadata.op_code);
        message.metadata.recursion_desired = metadata.recursion_desired;
        message.metadata.checking_disabled = metadata.checking_disabled;
        message.metadata.recursion_available = true;
        let mut reply = Self { message, limit: 512, upstream: None };
        // One question, and at most the records of EDNS and a signature. The parser would allocate for any count.
        let is_plain = (counts.queries, counts.answers) == (1, 0)
            && counts.authorities <= 1
            && counts.additionals <= 2;
        let request = is_plain.then(|| Message::from_vec(bytes).ok()).flatten();
        reply.message.metadata.response_code = match request {
            _ if metadata.op_code != OpCode::Query => ResponseCode::NotImp,
            Some(request) => reply.answer(request, protocol, zone, overrides),
            None => ResponseCode::FormErr,
        };
        Some(reply)
    }

    fn answer(
        &mut self,
        mut request: Message,
        protocol: Protocol,
        zone: &Zone,
        overrides: &Overrides,
    ) -> ResponseCode {
        let size = request.max_payload();
        self.limit = if protocol == Protocol::Udp { size.min(MAX_DATAGRAM) } else { u16::MAX };
        let dnssec_ok = request.edns.as_ref().is_some_and(|asked| asked.flags().dnssec_ok);
        if request.edns.is_some() {
            self.message.edns.insert(Edns::new()).set_max_payload(size).set_dnssec_ok(dnssec_ok);
        }
        self.message.queries = std::mem::take(&mut request.queries);
        let Some(query) = self.message.queries.first() else { return ResponseCode::FormErr };
        if request.version() != 0 {
            return ResponseCode::BADVERS;
        }
        let (name, kind, class) = (query.name().clone(), query.query_type(), query.query_class());
        let is_transfer = [RecordType::AXFR, RecordType::IXFR].contains(&kind);
        let foreign = if is_transfer || class != DNSClass::IN && zone.contains(&name) {
            return ResponseCode::Refused;
        } else if class == DNSClass::IN {
            match self.resolve(name, kind, zone, overrides) {
                Resolution::Local(code) => return code,
                Resolution::Foreign(name) => name,
            }
        } else {
            name
        };
        let mut query = Query::query(foreign, kind);
        query.set_query_class(class);
        self.upstream = Some(UpstreamQuery {
            query,
            protocol,
            size: if request.edns.is_some() { size } else { DEFAULT_UPSTREAM_SIZE },
            dnssec_ok,
            authentic_data: request.metadata.authentic_data,
            checking_disabled: request.metadata.checking_disabled,
        });
        // An alias of the cluster is an answer, whatever becomes of its target.
        if self.message.answers.is_empty() { ResponseCode::ServFail } else { ResponseCode::NoError }
    }

    /// Adds the local records, following aliases: the resolvers of pods do not follow them.
    fn resolve(
        &mut self,
        mut name: Name,
        kind: RecordType,
        zone: &Zone,
        overrides: &Overrides,
    ) -> Resolution {
        // A record has more than 12 bytes, so a reply that is cut here is still too long.
        let most = usize::from(self.limit) / 12;
        let mut code = ResponseCode::NoError;
        for aliases in 0..=MAX_ALIASES {
            let found = overrides.lookup(zone, &name, kind, most);
            self.message.metadata.authoritative |= !matches!(found, Lookup::Foreign);
            match found {
                Lookup::Alias(target) => {
                    let alias = RData::CNAME(CNAME(target.clone()));
                    let owner = std::mem::replace(&mut name, target);
                    self.message.add_answer(Record::from_rdata(owner, TTL, alias));
                    if kind == RecordType::CNAME {
                        return Resolution::Local(code);
                    }
                }
                Lookup::Found(set) if !set.records.is_empty() => {
                    self.add(&name, set, most);
                    return Resolution::Local(code);
                }
                Lookup::Missing if aliases == 0 => {
                    code = ResponseCode::NXDomain;
                    break;
                }
                Lookup::Found(_) | Lookup::Missing => break,
                Lookup::Unknown => return Resolution::Local(ResponseCode::ServFail),
                Lookup::Foreign => return Resolution::Foreign(name),
            }
        }
        self.message.answers.clear();
        let asked = self.message.queries.first();
        self.message.authorities.extend(asked.and_then(|query| zone.authority(query.name())));
        Resolution::Local(code)
    }

    fn add(&mut self, name: &Name, set: RecordSet, most: usize) {
        let RecordSet { mut records, targets, ttl } = set;
        if records.len() > 1 && SHUFFLED.contains(&records[0].record_type()) {
            records.shuffle(&mut rand::rng());
        }
        let records = records.into_iter().take(most);
        self.message.add_answers(records.map(|data| Record::from_rdata(name.clone(), ttl, data)));
        let address = |(name, address): (_, IpAddr)| Record::from_rdata(name, ttl, address.into());
        self.message.add_additionals(targets.into_iter().map(address));
    }

    /// Adds the answer to the query that was in [`Self::upstream`].
    pub(super) fn complete(&mut self, query: &UpstreamQuery, mut answer: Message) {
        let is_set = |one: &Record, other: &Record| {
            one.record_type() == other.record_type() && one.name == other.name
        };
        for set in answer.answers.chunk_by_mut(is_set) {
            if SHUFFLED.contains(&set[0].record_type()) {
                set.shuffle(&mut rand::rng());
            }
        }
        let (own, theirs) = (&mut self.message.metadata, answer.metadata);
        own.truncation = theirs.truncation;
        if self.message.answers.is_empty() {
            own.response_code = theirs.response_code;
            own.authoritative = theirs.authoritative;
            own.authentic_data = theirs.authentic_data && (query.dnssec_ok || query.authentic_data);
            self.message.add_authorities(answer.authorities).add_additionals(answer.additionals);
        } else {
            answer.answers.iter_mut().for_each(|record| record.ttl = record.ttl.min(TTL));
        }
        self.message.add_answers(answer.answers);
    }

    pub(super) fn is_failure(&self) -> bool {
        self.message.metadata.response_code == ResponseCode::ServFail
    }

    /// Encodes the reply, with as many records as the client takes.
    pub(super) fn encode(&self) -> Option<Vec<u8>> {
        encode(&self.message, self.limit)
    }
}

/// The outcome of the local sources.
enum Resolution {
    Local(ResponseCode),
    /// Another server has this name: the one in the query, or the target of its aliases.
    Foreign(Name),
}
