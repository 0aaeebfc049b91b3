//! The cache of forwarded answers. It is bounded in entries, in the size of each, and in time.

use std::time::Instant;

use hickory_proto::op::{Message, OpCode};
use hickory_proto::rr::{RData, Record, RecordType};
use hickory_resolver::net::{DnsError, NetError, NoRecords};
use hickory_resolver::{ResponseCache, TtlConfig};

use super::exchange::{UpstreamQuery, is_conclusive};
use super::lookup::{MAX_TTL, TTL};

/// Most records of a cached answer, and most bytes of those that are not parsed.
const MAX_RECORDS: usize = 32;
const MAX_BYTES: usize = 2048;

#[derive(Debug)]
pub(super) struct AnswerCache(ResponseCache);

impl AnswerCache {
    pub(super) fn new(entries: u32) -> Self {
        Self(ResponseCache::new(entries.into(), TtlConfig::default()))
    }

    /// Returns an answer, with the time that is left of it.
    pub(super) fn get(&self, query: &UpstreamQuery, now: Instant) -> Option<Message> {
        match is_shared(query).then(|| self.0.get(&query.query, now))?? {
            Ok(answer) => Some(answer),
            Err(NetError::Dns(DnsError::NoRecordsFound(denial))) => {
                let mut answer = Message::error_msg(0, OpCode::Query, denial.response_code);
                answer.authorities = denial.authorities?.to_vec();
                Some(answer)
            }
            Err(_) => None,
        }
    }

    /// Gives all records of an answer the time for which it may be cached, and caches it if it is complete and small.
    pub(super) fn insert(&self, query: &UpstreamQuery, answer: &mut Message, now: Instant) {
        let ttl = answer.all_sections().map(|record| record.ttl).min().unwrap_or_default();
        let ttl = ttl.clamp(TTL, MAX_TTL);
        for section in [&mut answer.answers, &mut answer.authorities, &mut answer.additionals] {
            for record in section {
                record.ttl = ttl;
            }
        }
        let is_small = answer.all_sections().count() <= MAX_RECORDS
            && answer.all_sections().map(unparsed_size).sum::<usize>() <= MAX_BYTES;
        if !is_shared(query) || !is_small || !is_conclusive(answer) || answer.metadata.truncation {
            return;
        }
        if !answer.answers.is_empty() {
            self.0.insert(query.query.clone(), Ok(answer.clone()), now);
        } else if answer.authorities.iter().any(|record| record.record_type() == RecordType::SOA) {
            // RFC 2308, 5.
            let mut denial = NoRecords::new(query.query.clone(), answer.metadata.response_code);
            denial.negative_ttl = Some(ttl);
            denial.authorities = Some(answer.authorities.as_slice().into());
            self.0.insert(query.query.clone(), Err(denial.into()), now);
        }
    }
}

/// The key lacks the flags of DNSSEC, so queries with them pass the cache by.
fn is_shared(query: &UpstreamQuery) -> bool {
    !query.dnssec_ok && !query.checking_disabled
}

fn unparsed_size(record: &Record) -> usize {
    if let RData::Unknown { rdata, .. } = &record.data { rdata.anything.len() } else { 0 }
}
