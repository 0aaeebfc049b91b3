//! The wire form of a message within a size. hickory compresses only the first 120 names, which halves what fits.

use std::collections::BTreeMap;

use hickory_proto::op::{Header, HeaderCounts, Message};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use hickory_proto::serialize::binary::{BinEncodable as _, BinEncoder};

const HEADER_SIZE: usize = 12;

/// Size of the record of EDNS, without options.
const EDNS_SIZE: usize = 11;

/// Largest offset that a compressed name can point to, and the mark of a pointer (RFC 1035, 4.1.4).
const MAX_OFFSET: u16 = 0x3fff;
const POINTER: u16 = 0xc000;

/// Encodes the records that fit into `limit` bytes, in their order. Marks the message as truncated if any does not.
pub(super) fn encode(message: &Message, limit: u16) -> Option<Vec<u8>> {
    let mut writer = Writer { bytes: Vec::with_capacity(512), suffixes: BTreeMap::new() };
    writer.bytes.resize(HEADER_SIZE, 0);
    for query in &message.queries {
        writer.name(query.name(), Compression::Allowed);
        writer.numbers(&[query.query_type().into(), query.query_class().into()]);
    }
    let room = usize::from(limit) - message.edns.as_ref().map_or(0, |_| EDNS_SIZE);
    let (mut counts, mut metadata) = ([0; 3], message.metadata);
    let sections = [&message.answers, &message.authorities, &message.additionals];
    'sections: for (count, records) in counts.iter_mut().zip(sections) {
        for record in records {
            let end = writer.bytes.len();
            writer.record(record)?;
            if writer.bytes.len() > room {
                writer.bytes.truncate(end);
                metadata.truncation = true;
                break 'sections;
            }
            *count += 1;
        }
    }
    let [answers, authorities, mut additionals] = counts;
    if let Some(edns) = &message.edns {
        // RFC 6891, 6.1.2.
        let code = u16::from(metadata.response_code.high()) << 8;
        let flags = u16::from(edns.flags().dnssec_ok) << 15;
        writer.bytes.push(0);
        writer.numbers(&[RecordType::OPT.into(), edns.max_payload(), code, flags, 0]);
        additionals += 1;
    }
    let queries = message.queries.len().try_into().ok()?;
    let counts = HeaderCounts { queries, answers, authorities, additionals };
    Header { metadata, counts }.emit(&mut BinEncoder::new(&mut writer.bytes)).ok()?;
    Some(writer.bytes)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Compression {
    Allowed,
    /// Later names may still point into the name.
    Forbidden,
}

struct Writer<'a> {
    bytes: Vec<u8>,
    /// The offset of each name so far, by the offset of its parent and its first label. The root has the offset 0.
    suffixes: BTreeMap<(u16, &'a [u8]), u16>,
}

impl<'a> Writer<'a> {
    fn numbers(&mut self, numbers: &[u16]) {
        for number in numbers {
            self.bytes.extend_from_slice(&number.to_be_bytes());
        }
    }

    fn record(&mut self, record: &'a Record) -> Option<()> {
        self.name(&record.name, Compression::Allowed);
        self.numbers(&[record.record_type().into(), record.dns_class.into()]);
        self.bytes.extend_from_slice(&record.ttl.to_be_bytes());
        self.numbers(&[0]);
        let start = self.bytes.len();
        self.data(&record.data)?;
        let length = u16::try_from(self.bytes.len() - start).ok()?;
        self.bytes[start - 2..start].copy_from_slice(&length.to_be_bytes());
        Some(())
    }

    /// Compresses names only in the types of RFC 1035 (RFC 3597, 4).
    fn data(&mut self, data: &'a RData) -> Option<()> {
        match data {
            RData::A(address) => self.bytes.extend_from_slice(&address.0.octets()),
            RData::AAAA(address) => self.bytes.extend_from_slice(&address.0.octets()),
            RData::CNAME(target) => self.name(&target.0, Compression::Allowed),
            RData::NS(server) => self.name(&server.0, Compression::Allowed),
            RData::PTR(target) => self.name(&target.0, Compression::Allowed),
            RData::MX(mx) => {
                self.numbers(&[mx.preference]);
                self.name(&mx.exchange, Compression::Allowed);
            }
            RData::SRV(srv) => {
                self.numbers(&[srv.priority, srv.weight, srv.port]);
                self.name(&srv.target, Compression::Forbidden);
            }
            RData::SOA(soa) => {
                self.name(&soa.mname, Compression::Allowed);
                self.name(&soa.rname, Compression::Allowed);
                self.bytes.extend(soa.serial.to_be_bytes());
                self.bytes
                    .extend([soa.refresh, soa.retry, soa.expire].map(i32::to_be_bytes).concat());
                self.bytes.extend(soa.minimum.to_be_bytes());
            }
            RData::Unknown { rdata, .. } => self.bytes.extend_from_slice(&rdata.anything),
            // Of the types without names, only TXT is made here.
            other => self.bytes.extend(other.to_bytes().ok()?),
        }
        Some(())
    }

    fn name(&mut self, name: &'a Name, compression: Compression) {
        let (mut parent, mut new) = (0, name.iter().len());
        for label in name.iter().rev() {
            let Some(offset) = self.suffixes.get(&(parent, label)) else { break };
            (parent, new) = (*offset, new - 1);
        }
        let has_pointer = compression == Compression::Allowed && parent != 0;
        let mut end = self.bytes.len();
        for (index, label) in
            name.iter().enumerate().take(if has_pointer { new } else { usize::MAX })
        {
            self.bytes.push(label.len().try_into().expect("a label has at most 63 bytes"));
            self.bytes.extend_from_slice(label);
            if index < new {
                end = self.bytes.len();
            }
        }
        if has_pointer {
            self.numbers(&[POINTER | parent]);
        } else {
            self.bytes.push(0);
        }
        for label in name.iter().take(new).rev() {
            end -= 1 + label.len();
            let Ok(offset @ ..=MAX_OFFSET) = u16::try_from(end) else { break };
            self.suffixes.insert((parent, label), offset);
            parent = offset;
        }
    }
}
