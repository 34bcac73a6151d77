//! Encodes responses, including those that fill the 65,535 bytes of a TCP message.

use hickory_proto::op::Message;
use hickory_proto::rr::RecordType;
use hickory_proto::serialize::binary::{BinEncodable, BinEncoder};

const HEADER_BYTES: usize = 12;
/// A bit of the header's third byte.
const IS_TRUNCATED: u8 = 0x02;
/// The library compresses about this many names in a message, and spells out the others.
const COMPRESSED_NAMES_MAX: usize = 120;
const POINTER_TO_QUESTION: [u8; 2] = [0xc0, HEADER_BYTES as u8];

/// Records that do not fit are left out, and the response is marked as truncated.
pub(crate) fn encode(message: &Message) -> Option<Vec<u8>> {
    if message.answers.len() >= COMPRESSED_NAMES_MAX
        && let Some(bytes) = encode_addresses(message)
    {
        return Some(bytes);
    }
    let mut bytes = Vec::with_capacity(512);
    let mut encoder = BinEncoder::new(&mut bytes);
    message.emit(&mut encoder).ok()?;
    // The library leaves the start of the first record that did not fit.
    encoder.trim();
    Some(bytes)
}

/// Compresses every name, so that about 4,090 IPv4 addresses fit. `None` unless all records are addresses of the
/// question's name.
fn encode_addresses(message: &Message) -> Option<Vec<u8>> {
    let ([question], [], []) = (
        &message.queries[..],
        &message.authorities[..],
        &message.additionals[..],
    ) else {
        return None;
    };
    let name = question.name().to_bytes().ok()?;
    // The header, the question and the EDNS record.
    let mut bytes = message.truncate().to_vec().ok()?;
    let edns = bytes.split_off(HEADER_BYTES + question.to_bytes().ok()?.len());
    let mut count = 0_u16;
    for record in &message.answers {
        matches!(record.record_type(), RecordType::A | RecordType::AAAA).then_some(())?;
        let whole = record.to_bytes().ok()?;
        let rest = whole.strip_prefix(name.as_slice())?;
        if bytes.len() + POINTER_TO_QUESTION.len() + rest.len() + edns.len() > usize::from(u16::MAX) {
            break;
        }
        bytes.extend_from_slice(&POINTER_TO_QUESTION);
        bytes.extend_from_slice(rest);
        count += 1;
    }
    if usize::from(count) == message.answers.len() {
        bytes[2] &= !IS_TRUNCATED;
    }
    bytes[6..8].copy_from_slice(&count.to_be_bytes());
    bytes.extend(edns);
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use hickory_proto::op::{Edns, Query};
    use hickory_proto::rr::rdata::{A, NULL};
    use hickory_proto::rr::{Name, RData, Record};
    use hickory_proto::serialize::binary::{BinDecodable, BinDecoder};

    use super::*;

    /// Encodes and decodes a response. No byte may follow its last record.
    fn transfer(data: impl Iterator<Item = RData>, edns: Option<Edns>) -> Message {
        let name = Name::from_ascii("db.ns.svc.cluster.local.").unwrap();
        let mut message = Message::query();
        message.add_query(Query::query(name.clone(), RecordType::A));
        message.edns = edns;
        message.add_answers(data.map(|data| Record::from_rdata(name.clone(), 30, data)));
        let bytes = encode(&message).unwrap();
        let mut decoder = BinDecoder::new(&bytes);
        let decoded = Message::read(&mut decoder).unwrap();
        assert!(decoder.is_empty() && bytes.len() <= 65_535);
        assert!(message.answers.starts_with(&decoded.answers));
        assert_eq!(
            decoded.metadata.truncation,
            decoded.answers.len() < message.answers.len()
        );
        decoded
    }

    #[test]
    fn fills_a_message_with_addresses() {
        for count in [1_u32, 119, 120, 121, 4_092, 4_093, 4_094] {
            let decoded = transfer(
                (0..count).map(|number| RData::A(A(number.into()))),
                Some(Edns::new()),
            );
            assert_eq!(decoded.answers.len(), count.min(4_092) as usize);
            assert!(decoded.edns.is_some());
        }
    }

    #[test]
    fn leaves_no_part_of_a_record_that_does_not_fit() {
        for size in 1_000..1_003 {
            let data = std::iter::repeat_n(RData::NULL(NULL::with(vec![7; size])), 70);
            assert!(transfer(data, None).metadata.truncation);
        }
    }
}
