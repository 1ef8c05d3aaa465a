//! Reads DNS queries and writes replies, after RFC 1035, with the EDNS of RFC 6891.

use std::net::IpAddr;

/// Clients may keep an answer for this many seconds, whether it is positive or negative.
pub const TTL: u32 = 1;
/// The longest query that is read over UDP.
pub const QUERY_BYTES: u16 = 4_096;
/// The longest reply over UDP to a client without EDNS.
const PLAIN_REPLY_BYTES: u16 = 512;
/// The longest reply over UDP, whatever the client offers.
const LONGEST_DATAGRAM: u16 = 8_192;
const HEADER_BYTES: usize = 12;
const NAME_BYTES: usize = 255;
const LABEL_BYTES: usize = 63;
/// The two highest bits mark a pointer to an earlier name.
const POINTER: u16 = 0xc000;

pub const A: u16 = 1;
pub const NS: u16 = 2;
pub const SOA: u16 = 6;
pub const AAAA: u16 = 28;
pub const SRV: u16 = 33;
const OPT: u16 = 41;
const IXFR: u16 = 251;
const AXFR: u16 = 252;
/// Any type, or any class.
pub const ANY: u16 = 255;
const INTERNET: u16 = 1;

const RESPONSE: u16 = 0x8000;
const OPCODE: u16 = 0x7800;
const AUTHORITATIVE: u16 = 0x0400;
const TRUNCATED: u16 = 0x0200;
/// The flags "recursion desired" and "checking disabled", which a reply repeats.
const REPEATED: u16 = 0x0110;
/// The flag of EDNS that asks for DNSSEC. A reply repeats it too.
const DNSSEC_OK: u16 = 0x8000;

/// Why a query gets no records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorCode {
    Format = 1,
    ServerFailure = 2,
    NoSuchName = 3,
    NotImplemented = 4,
    Refused = 5,
    BadVersion = 16,
}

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
#[derive(Debug, Default)]
pub struct DnsQuery {
    id: u16,
    flags: u16,
    /// The bytes of the question. A reply repeats them, because resolvers vary the case and compare it.
    question: Vec<u8>,
    /// The labels of the name, in lower case.
    pub labels: Vec<String>,
    /// The type that is asked for.
    pub kind: u16,
    /// The size that the client offers, and its flags.
    edns: Option<(u16, u16)>,
    /// Set if the query is refused without a lookup in the zone.
    pub error: Option<ErrorCode>,
}

impl DnsQuery {
    /// Returns `None` for anything that must get no reply.
    pub fn read(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader(bytes);
        let mut query = Self {
            id: reader.number()?,
            flags: reader.number()?,
            ..Self::default()
        };
        let counts = [reader.number()?, reader.number()?, reader.number()?, reader.number()?];
        if query.flags & RESPONSE != 0 {
            return None;
        }
        query.error = match query.read_sections(reader, counts) {
            _ if query.flags & OPCODE != 0 => Some(ErrorCode::NotImplemented),
            None => Some(ErrorCode::Format),
            Some(refusal) => refusal.err(),
        };
        Some(query)
    }

    /// Returns `None` if the bytes are malformed.
    fn read_sections(&mut self, mut reader: Reader<'_>, counts: [u16; 4]) -> Option<Result<(), ErrorCode>> {
        let mut class = 0;
        let mut version = 0;
        for _ in 0..counts[0] {
            let start = reader.0;
            let (labels, is_whole) = reader.name()?;
            self.kind = reader.number()?;
            class = reader.number()?;
            if counts[0] == 1 && is_whole {
                self.labels = labels
                    .iter()
                    .map(|label| String::from_utf8_lossy(label).to_ascii_lowercase())
                    .collect();
                self.question = start[..start.len() - reader.0.len()].to_vec();
            }
        }
        for _ in 0..counts[1..].iter().copied().map(u32::from).sum::<u32>() {
            let (owner, _) = reader.name()?;
            let [kind, size, code_and_version, flags, length] = [(); 5].map(|()| reader.number());
            reader.take(length?.into())?;
            if kind? == OPT {
                version = code_and_version? & 0xff;
                if self.edns.replace((size?, flags?)).is_some() || !owner.is_empty() {
                    return None;
                }
            }
        }
        Some(match class {
            _ if version > 0 => Err(ErrorCode::BadVersion),
            _ if self.question.is_empty() => Err(ErrorCode::Format),
            INTERNET | ANY if !matches!(self.kind, AXFR | IXFR) => Ok(()),
            _ => Err(ErrorCode::Refused),
        })
    }

    /// The most bytes that a reply over UDP may have.
    pub fn datagram_limit(&self) -> u16 {
        self.edns
            .map_or(0, |(size, _)| size)
            .clamp(PLAIN_REPLY_BYTES, LONGEST_DATAGRAM)
    }

    /// The reply of at most `limit` bytes. Additional records are left out first, which needs no flag (RFC 2181, section
    /// 9). If answers are left out too, the reply keeps as many as fit, because some clients never ask again over TCP.
    pub fn reply(&self, found: Result<Vec<Record>, ErrorCode>, limit: u16) -> Vec<u8> {
        let code = found.as_ref().err().map_or(0, |code| *code as u16);
        let is_from_zone = matches!(found, Ok(_) | Err(ErrorCode::NoSuchName));
        let records = found.unwrap_or_default();
        let opt = self.edns.map_or_else(Vec::new, |(_, flags)| {
            let fields = [OPT, QUERY_BYTES, (code >> 4) << 8, flags & DNSSEC_OK, 0];
            [0].into_iter()
                .chain(fields.into_iter().flat_map(u16::to_be_bytes))
                .collect()
        });
        let bytes = [&[0; HEADER_BYTES][..], &self.question].concat();
        let mut writer = Writer {
            bytes,
            size_limit: usize::from(limit) - opt.len(),
        };
        let mut answers = 0;
        let mut targets = Vec::new();
        for record in &records {
            let start = writer.bytes.len();
            if !writer.add(&record.bytes(&pointer(HEADER_BYTES))) {
                break;
            }
            answers += 1;
            match record {
                Record::Service { addresses, .. } => targets.push((start + SRV_TARGET_OFFSET, addresses)),
                // The server has the name of the zone, which is that of the question.
                Record::NameServer(addresses) => targets.push((HEADER_BYTES, addresses)),
                Record::Address(_) | Record::Authority => {}
            }
        }
        let is_truncated = answers < records.len();
        // The SOA record tells a resolver for how long it may keep a negative answer (RFC 2308).
        let has_authority = is_from_zone && records.is_empty() && writer.add(&Record::Authority.bytes(ZONE));
        let mut additional = usize::from(!opt.is_empty());
        for (target, addresses) in targets
            .into_iter()
            .filter(|(at, _)| !is_truncated && *at <= usize::from(!POINTER))
        {
            let all: Vec<u8> = addresses
                .iter()
                .flat_map(|ip| Record::Address(*ip).bytes(&pointer(target)))
                .collect();
            additional += if writer.add(&all) { addresses.len() } else { 0 };
        }
        let flag = |is_set: bool, flag: u16| if is_set { flag } else { 0 };
        let flags = RESPONSE | self.flags & (OPCODE | REPEATED) | code & 0xf;
        let flags = flags | flag(is_from_zone, AUTHORITATIVE) | flag(is_truncated, TRUNCATED);
        let questions = u16::from(!self.question.is_empty());
        let header = [
            self.id,
            flags,
            questions,
            answers as u16,
            has_authority.into(),
            additional as u16,
        ];
        writer.bytes[..HEADER_BYTES].copy_from_slice(header.map(u16::to_be_bytes).as_flattened());
        [writer.bytes, opt].concat()
    }
}

const ZONE: &[u8] = b"\x05pando\0";
/// In an SRV record, the target follows a pointer, ten bytes that every record has, and three numbers.
const SRV_TARGET_OFFSET: usize = 2 + 10 + 6;

/// Whether a name with dots fits into a record.
pub fn is_name(name: &str) -> bool {
    name.len() + 2 <= NAME_BYTES && name.split('.').all(|label| (1..=LABEL_BYTES).contains(&label.len()))
}

impl Record {
    fn bytes(&self, owner: &[u8]) -> Vec<u8> {
        let (kind, data) = match self {
            Self::Address(IpAddr::V4(address)) => (A, address.octets().to_vec()),
            Self::Address(IpAddr::V6(address)) => (AAAA, address.octets().to_vec()),
            Self::Service { port, target, .. } => {
                let priority = 0;
                let weight = 1;
                let numbers = [priority, weight, *port].into_iter().flat_map(u16::to_be_bytes);
                let labels = target
                    .split('.')
                    .flat_map(|label| [label.len() as u8].into_iter().chain(label.bytes()));
                (SRV, numbers.chain(labels).chain([0]).collect())
            }
            Self::NameServer(_) => (NS, ZONE.to_vec()),
            Self::Authority => {
                // Only the last number matters, because no other server copies the zone.
                let numbers = [1, 3_600, 600, 86_400, TTL].map(u32::to_be_bytes);
                (SOA, [ZONE, b"\x0ahostmaster", ZONE, numbers.as_flattened()].concat())
            }
        };
        let length = (data.len() as u16).to_be_bytes();
        [
            owner,
            &kind.to_be_bytes(),
            &INTERNET.to_be_bytes(),
            &TTL.to_be_bytes(),
            &length,
            &data,
        ]
        .concat()
    }
}

fn pointer(offset: usize) -> [u8; 2] {
    (POINTER | offset as u16).to_be_bytes()
}

struct Writer {
    bytes: Vec<u8>,
    size_limit: usize,
}

impl Writer {
    /// Appends the bytes if all of them fit.
    fn add(&mut self, bytes: &[u8]) -> bool {
        let fits = self.bytes.len() + bytes.len() <= self.size_limit;
        if fits {
            self.bytes.extend_from_slice(bytes);
        }
        fits
    }
}

struct Reader<'b>(&'b [u8]);

impl<'b> Reader<'b> {
    fn take(&mut self, length: usize) -> Option<&'b [u8]> {
        self.0.split_off(..length)
    }

    fn number(&mut self) -> Option<u16> {
        Some(u16::from_be_bytes(self.take(2)?.try_into().ok()?))
    }

    /// The labels of a name, and whether they are all. A pointer is not followed: the first name has nothing to point to.
    fn name(&mut self) -> Option<(Vec<&'b [u8]>, bool)> {
        let mut labels = Vec::new();
        let before = self.0.len();
        while before - self.0.len() < NAME_BYTES {
            match usize::from(self.take(1)?[0]) {
                0 => return Some((labels, true)),
                length @ ..=LABEL_BYTES => labels.push(self.take(length)?),
                0xc0.. => return self.take(1).map(|_| (labels, false)),
                _ => return None,
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
        assert_eq!(reply_for(12, &[]), (false, 12, 3));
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
                (length >= HEADER_BYTES).then_some(Some(ErrorCode::Format))
            );
        }
        assert_eq!(error(&query(&[(1_232, 1)])), Some(Some(ErrorCode::BadVersion)));
        assert_eq!(error(&query(&[(512, 0), (512, 0)])), Some(Some(ErrorCode::Format)));
        assert_eq!(error(&DnsQuery::read(&whole).unwrap().reply(Ok(Vec::new()), 512)), None);
        for (at, byte) in (0..whole.len()).flat_map(|at| (0..=255).map(move |byte| (at, byte))) {
            let mut changed = whole.clone();
            changed[at] = byte;
            let reply = DnsQuery::read(&changed).map(|query| query.reply(Err(ErrorCode::NoSuchName), 512));
            assert!(reply.is_none_or(|reply| reply[..2] == changed[..2] && reply.len() <= 512));
        }
    }
}
