//! Reads DNS queries and writes replies, after RFC 1035, with the EDNS of RFC 6891.

use std::net::IpAddr;

use hickory_proto::op::{Edns, Header, Message, MessageType, Metadata, OpCode, Query};
use hickory_proto::rr::{self, DNSClass, Name, RData, RecordType, rdata};
use hickory_proto::serialize::binary::{BinDecodable, BinEncodable, BinEncoder};

/// Clients may keep an answer for this many seconds, whether it is positive or negative.
pub const TTL: u32 = 1;
/// The longest query that is read over UDP.
pub const QUERY_BYTES: u16 = 4_096;
/// The longest reply over UDP to a client without EDNS.
const PLAIN_REPLY_BYTES: u16 = 512;
/// The longest reply over UDP, whatever the client offers.
const LONGEST_DATAGRAM: u16 = 8_192;

/// Why a query gets no records.
pub type ErrorCode = hickory_proto::op::ResponseCode;

/// One record of an answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Record {
    Address(IpAddr),
    /// An SRV record, with the addresses of its target for the additional section.
    Service {
        port: u16,
        target: String,
        addresses: Vec<IpAddr>,
    },
    /// The SOA record of the zone.
    Authority,
    /// The NS record of the zone, with the addresses of this server for the additional section.
    NameServer(Vec<IpAddr>),
}

/// A query, as far as it could be read.
#[derive(Debug)]
pub struct DnsQuery {
    head: Metadata,
    /// A reply repeats the question, with the case of its name, because resolvers vary that and compare it.
    question: Option<Query>,
    edns: Option<Edns>,
    /// The labels of the name, in lower case.
    pub labels: Vec<String>,
    /// The type that is asked for.
    pub kind: RecordType,
    /// Set if the query is refused without a lookup in the zone.
    pub error: Option<ErrorCode>,
}

impl DnsQuery {
    /// Returns `None` for anything that must get no reply.
    pub fn read(bytes: &[u8]) -> Option<Self> {
        let head = Header::from_bytes(bytes).ok()?.metadata;
        if head.message_type == MessageType::Response {
            return None;
        }
        let (questions, edns) = Message::from_vec(bytes).map_or_default(|message| (message.queries, message.edns));
        let question = <[Query; 1]>::try_from(questions).ok().map(|[one]| one);
        let error = match &question {
            _ if head.op_code != OpCode::Query => Some(ErrorCode::NotImp),
            _ if edns.as_ref().is_some_and(|edns| edns.version() > 0) => Some(ErrorCode::BADVERS),
            None => Some(ErrorCode::FormErr),
            Some(one) if !matches!(one.query_class, DNSClass::IN | DNSClass::ANY) => Some(ErrorCode::Refused),
            Some(one) if matches!(one.query_type, RecordType::AXFR | RecordType::IXFR) => Some(ErrorCode::Refused),
            Some(_) => None,
        };
        let labels = question.iter().flat_map(|one| one.name.iter());
        let labels = labels.map(|label| String::from_utf8_lossy(label).to_ascii_lowercase());
        Some(Self {
            head,
            labels: labels.collect(),
            kind: question.as_ref().map_or(RecordType::ANY, Query::query_type),
            question,
            edns,
            error,
        })
    }

    /// The most bytes that a reply over UDP may have.
    pub fn datagram_limit(&self) -> u16 {
        let offered = self.edns.as_ref().map_or(0, Edns::max_payload);
        offered.clamp(PLAIN_REPLY_BYTES, LONGEST_DATAGRAM)
    }

    /// The reply of at most `limit` bytes. Additional records are left out first, which needs no flag (RFC 2181, section
    /// 9). If answers are left out too, the reply keeps as many as fit, because some clients never ask again over TCP.
    pub fn reply(&self, found: Result<Vec<Record>, ErrorCode>, limit: u16) -> Vec<u8> {
        let mut reply = Message::response(self.head.id, self.head.op_code);
        reply.metadata = Metadata::response_from_request(&self.head);
        reply.metadata.authoritative = matches!(found, Ok(_) | Err(ErrorCode::NXDomain));
        reply.metadata.response_code = found.as_ref().err().copied().unwrap_or(ErrorCode::NoError);
        reply.queries.extend(self.question.clone());
        reply.edns = self.edns.as_ref().map(|theirs| {
            let mut ours = Edns::new();
            ours.set_max_payload(QUERY_BYTES)
                .set_dnssec_ok(theirs.flags().dnssec_ok);
            ours
        });
        let owner = self.question.as_ref().map_or_default(|one| one.name.clone());
        for record in found.unwrap_or_default() {
            record.add_to(&mut reply, &owner);
        }
        // The SOA record tells a resolver for how long it may keep a negative answer (RFC 2308).
        if reply.metadata.authoritative && reply.answers.is_empty() {
            reply
                .authorities
                .push(rr::Record::from_rdata(name(ZONE), TTL, authority()));
        }
        let whole = encode(&reply, limit);
        if Header::from_bytes(&whole).is_ok_and(|header| !header.metadata.truncation) {
            return whole;
        }
        reply.additionals.clear();
        encode(&reply, limit)
    }
}

/// Leaves out the records that do not fit, and then sets the flag for that.
fn encode(reply: &Message, limit: u16) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut encoder = BinEncoder::new(&mut bytes);
    encoder.set_max_size(limit);
    // This cannot fail, because the header and one question fit into any reply.
    _ = reply.emit(&mut encoder);
    encoder.trim();
    bytes
}

const ZONE: &str = "pando";

/// Whether a name with dots fits into a record.
pub fn is_name(text: &str) -> bool {
    Name::from_labels(text.split('.').map(str::as_bytes)).is_ok()
}

fn name(text: &str) -> Name {
    Name::from_labels(text.split('.').map(str::as_bytes)).unwrap_or_default()
}

fn authority() -> RData {
    // Only the last number matters, because no other server copies the zone.
    let contact = name("hostmaster.pando");
    RData::SOA(rdata::SOA::new(name(ZONE), contact, 1, 3_600, 600, 86_400, TTL))
}

impl Record {
    fn add_to(self, reply: &mut Message, owner: &Name) {
        let record = |owner: &Name, data| rr::Record::from_rdata(owner.clone(), TTL, data);
        let (data, host, addresses) = match self {
            Self::Address(address) => (address.into(), Name::root(), Vec::new()),
            Self::Authority => (authority(), Name::root(), Vec::new()),
            Self::NameServer(addresses) => (RData::NS(rdata::NS(name(ZONE))), name(ZONE), addresses),
            Self::Service {
                port,
                target,
                addresses,
            } => {
                let (priority, weight) = (0, 1);
                let service = rdata::SRV::new(priority, weight, port, name(&target));
                (RData::SRV(service), name(&target), addresses)
            }
        };
        reply.answers.push(record(owner, data));
        let of_host = addresses.into_iter().map(|address| record(&host, address.into()));
        reply.additionals.extend(of_host);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEADER_BYTES: usize = 12;
    const QUESTION: &[u8] = b"\x03WeB\x05pando\0\0\x21\0\x01";

    fn query(opts: &[(u16, u8)]) -> Vec<u8> {
        let opt =
            |&(size, version): &(u16, u8)| [&[0, 0, 41][..], &size.to_be_bytes(), &[0, version, 0, 0, 0, 0]].concat();
        let header = [0, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, opts.len() as u8];
        [&header[..], QUESTION, &opts.iter().flat_map(opt).collect::<Vec<_>>()].concat()
    }

    /// Whether the reply is truncated, and its numbers of answers and of additional records.
    fn reply_for(workers: u16, opts: &[(u16, u8)]) -> (bool, u8, u8) {
        let addresses = vec![IpAddr::from([10, 0, 0, 1])];
        let record = |port| Record::Service {
            port,
            target: "w.web.shop.pando".into(),
            addresses: addresses.clone(),
        };
        let query = DnsQuery::read(&query(opts)).unwrap();
        let reply = query.reply(Ok((0..workers).map(record).collect()), query.datagram_limit());
        assert!(reply.len() <= opts.first().map_or(512, |(size, _)| usize::from(*size).max(512)));
        assert_eq!(&reply[HEADER_BYTES..][..QUESTION.len()], QUESTION);
        (reply[2] & 2 != 0, reply[7], reply[11])
    }

    #[test]
    fn a_long_reply_loses_its_additional_records_first_and_keeps_the_answers_that_fit() {
        assert_eq!(reply_for(9, &[]), (false, 9, 9));
        assert_eq!(reply_for(12, &[]), (false, 12, 0));
        assert_eq!(reply_for(100, &[]), (true, 13, 0));
        assert_eq!(reply_for(100, &[(0, 0)]), (true, 13, 1));
        assert_eq!(reply_for(100, &[(8_192, 0)]), (false, 100, 101));
    }

    #[test]
    fn a_malformed_dns_query_gets_an_error_code_and_a_dns_response_is_ignored() {
        let error = |bytes: &[u8]| DnsQuery::read(bytes).map(|query| query.error);
        let whole = query(&[(1_232, 0)]);
        assert_eq!(error(&whole), Some(None));
        for length in 0..whole.len() {
            assert_eq!(
                error(&whole[..length]),
                (length >= HEADER_BYTES).then_some(Some(ErrorCode::FormErr))
            );
        }
        assert_eq!(error(&query(&[(1_232, 1)])), Some(Some(ErrorCode::BADVERS)));
        assert_eq!(error(&query(&[(512, 0), (512, 0)])), Some(Some(ErrorCode::FormErr)));
        assert_eq!(error(&DnsQuery::read(&whole).unwrap().reply(Ok(Vec::new()), 512)), None);
        for (at, byte) in (0..whole.len()).flat_map(|at| (0..=255).map(move |byte| (at, byte))) {
            let mut changed = whole.clone();
            changed[at] = byte;
            let reply = DnsQuery::read(&changed).map(|query| query.reply(Err(ErrorCode::NXDomain), 512));
            assert!(reply.is_none_or(|reply| reply[..2] == changed[..2] && reply.len() <= 512));
        }
    }
}
