//! The reader of other servers' answers. It parses only records that may have compressed names. The data of all others
//! stays as it is, so a type that hickory does not know or would reject reaches the client.

use hickory_proto::op::{Edns, Header, Message, Query, ResponseCode};
use hickory_proto::rr::rdata::NULL;
use hickory_proto::rr::{Name, RData, Record, RecordType};
use hickory_proto::serialize::binary::{BinDecodable as _, BinDecoder};

const WITH_NAMES: [RecordType; 6] = [
    RecordType::CNAME,
    RecordType::MX,
    RecordType::NS,
    RecordType::PTR,
    RecordType::SOA,
    RecordType::SRV,
];

/// Reads a message. A truncated one may end within a record. Drops what concerns only this hop: options and signatures.
pub(super) fn decode(bytes: &[u8]) -> Option<Message> {
    let decoder = &mut BinDecoder::new(bytes);
    let Header { metadata, counts } = Header::read(decoder).ok()?;
    let mut message = Message::new(metadata.id, metadata.message_type, metadata.op_code);
    message.metadata = metadata;
    match counts.queries {
        0 => {}
        1 => message.queries.push(Query::read(decoder).ok()?),
        _ => return None,
    }
    let Message { answers, authorities, additionals, .. } = &mut message;
    let sections = [
        (counts.answers, answers),
        (counts.authorities, authorities),
        (counts.additionals, additionals),
    ];
    let mut high_code = None;
    'sections: for (count, records) in sections {
        for _ in 0..count {
            match read_record(decoder) {
                Some(record) => match record.record_type() {
                    RecordType::OPT => high_code = Some(record.ttl >> 24),
                    RecordType::TSIG => {}
                    _ => records.push(record),
                },
                None if metadata.truncation => break 'sections,
                None => return None,
            }
        }
    }
    message.edns = high_code.map(|_| Edns::new());
    if high_code.is_some_and(|code| code != 0) {
        message.metadata.response_code = ResponseCode::ServFail;
    }
    Some(message)
}

fn read_record(decoder: &mut BinDecoder<'_>) -> Option<Record> {
    let name = Name::read(decoder).ok()?;
    let code = RecordType::from(decoder.read_u16().ok()?.unverified());
    let class = decoder.read_u16().ok()?.unverified();
    let ttl = decoder.read_u32().ok()?.unverified();
    let length = decoder.read_u16().ok()?;
    let data = if WITH_NAMES.contains(&code) {
        RData::read(decoder, code, length).ok()?
    } else {
        let mut rdata = NULL::new();
        rdata.anything = decoder.read_vec(length.unverified().into()).ok()?.unverified();
        RData::Unknown { code, rdata }
    };
    let mut record = Record::from_rdata(name, ttl, data);
    record.dns_class = class.into();
    Some(record)
}
