//! The answer to one query. No I/O.

use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::{DNSClass, RData, Record, RecordType};
use rand::seq::SliceRandom as _;

use super::zone::{Lookup, TTL, Zone};

/// Largest reply in a datagram, in bytes: it is never fragmented (DNS Flag Day 2020).
const MAX_DATAGRAM: u16 = 1232;

/// Longest chain of aliases.
const MAX_ALIASES: usize = 8;

/// The protocol that a query arrives on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Protocol {
    Udp,
    Tcp,
}

/// A reply, as far as the zone decides it.
#[derive(Debug)]
pub(super) struct Reply {
    message: Message,
    /// Most bytes that the client takes.
    limit: usize,
    /// The query that another server must answer first.
    pub(super) upstream: Option<Message>,
}

impl Reply {
    /// Answers a request. `None` for bytes that are no query: they get no reply.
    pub(super) fn to(request: &[u8], protocol: Protocol, zone: &Zone) -> Option<Self> {
        // The counts of the header (RFC 1035, 4.1.1): one question, and at most the record of EDNS. The
        // parser would allocate memory for any count.
        if !matches!(request.get(4..12)?, [0, 1, 0, 0, 0, 0, 0, 0 | 1]) {
            return None;
        }
        let mut request = Message::from_vec(request).ok()?;
        let query = request
            .queries
            .pop()
            .filter(|_| request.metadata.message_type == MessageType::Query)?;
        let mut message = Message::response(request.metadata.id, request.metadata.op_code);
        message.metadata.recursion_desired = request.metadata.recursion_desired;
        message.metadata.recursion_available = true;
        message.add_query(query.clone());
        message.edns = request.edns.as_ref().map(|asked| {
            let mut edns = Edns::new();
            edns.set_max_payload(MAX_DATAGRAM).set_dnssec_ok(asked.flags().dnssec_ok);
            edns
        });
        let limit = if protocol == Protocol::Udp {
            request.max_payload().min(MAX_DATAGRAM)
        } else {
            u16::MAX
        };
        let mut reply = Self { message, limit: limit.into(), upstream: None };
        let is_supported = request.metadata.op_code == OpCode::Query
            && query.query_class() == DNSClass::IN
            && ![RecordType::AXFR, RecordType::IXFR].contains(&query.query_type());
        reply.message.metadata.response_code =
            if is_supported { reply.resolve(query, zone) } else { ResponseCode::NotImp };
        Some(reply)
    }

    /// Adds the zone's records, following aliases: the resolvers of pods do not follow them.
    fn resolve(&mut self, mut query: Query, zone: &Zone) -> ResponseCode {
        let kind = query.query_type();
        for _ in 0..MAX_ALIASES {
            let name = query.name().clone();
            let (mut found, code) = match zone.lookup(&name, kind) {
                Lookup::Found(found) => (found, ResponseCode::NoError),
                Lookup::Missing => (Vec::new(), ResponseCode::NXDomain),
                Lookup::Unknown => break,
                Lookup::Foreign => {
                    // It has a random id, not the client's.
                    let upstream = self.upstream.insert(Message::query());
                    upstream.metadata.recursion_desired = true;
                    upstream.add_query(query).edns.clone_from(&self.message.edns);
                    break;
                }
            };
            self.message.metadata.authoritative = true;
            found.shuffle(&mut rand::rng());
            // A record has more than 12 bytes, so a reply that is cut here is still too long.
            found.truncate(self.limit / 12);
            self.message.add_answers(
                found.iter().map(|data| Record::from_rdata(name.clone(), TTL, data.clone())),
            );
            match found.pop() {
                Some(RData::CNAME(alias)) if kind != RecordType::CNAME => {
                    query.set_name(alias.0);
                    continue;
                }
                Some(_) => {}
                None => self.message.authorities.extend(zone.authority(&name)),
            }
            return code;
        }
        ResponseCode::ServFail
    }

    /// Adds the answer to [`Self::upstream`]. Without it the reply is SERVFAIL.
    pub(super) fn complete(&mut self, answer: Message) {
        self.message.metadata.response_code = answer.metadata.response_code;
        self.message.metadata.truncation = answer.metadata.truncation;
        self.message.add_answers(answer.answers).add_authorities(answer.authorities);
    }

    pub(super) fn is_failure(&self) -> bool {
        self.message.metadata.response_code == ResponseCode::ServFail
    }

    /// Encodes the reply. One that is too long is marked as truncated and keeps some answers, for resolvers
    /// without TCP.
    pub(super) fn encode(mut self) -> Option<Vec<u8>> {
        loop {
            let bytes = self.message.to_vec().ok()?;
            if bytes.len() <= self.limit {
                return Some(bytes);
            }
            let kept = self.message.answers.len() / 2;
            let mut shorter = self.message.truncate();
            shorter.add_answers(self.message.answers.into_iter().take(kept));
            self.message = shorter;
        }
    }
}
