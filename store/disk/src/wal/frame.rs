//! The bytes of a frame and of the records in it. Pure.
//!
//! Frame: header, records, fill. Header: magic (4), length of the records (4), sequence number (8), CRC-32 of records and
//! fill (4), number of the frame's sectors that are zeros (4), CRC-32 of the header up to here (4). Fill: at least one
//! byte, up to a multiple of `UNIT_BYTES`. Record: kind (1), length (4), payload. All numbers little-endian.
//! The magic is `KSF2`, and the fill is `0xff`. An entry has kind 3, and its payload is the index (8) and the data.
//! A compressed frame has a single record of kind 4, whose payload is the compressed form of its records.
//!
//! A frame torn by a crash must be distinguished from a corrupt one, because only the former may be truncated. A disk
//! writes a sector completely or not at all, over zeros. So a frame is torn if the file ends in it, or if a sector that
//! should hold data is all zeros. This is detectable: a header lies in one sector and is never zeros, the last sector ends
//! with fill, and the header records how many of the sectors between are legitimately zeros.

use bytes::Bytes;

use crate::compression;

const MAGIC: [u8; 4] = *b"KSF2";
/// Magic of the form before this one, whose header had no checksum of its own.
pub const MAGIC_BEFORE: [u8; 4] = *b"KSF1";
const HEADER_BYTES: usize = 28;
/// Bytes of the header its own checksum covers.
const HEADER_SUMMED_BYTES: usize = 24;
/// Frames start at multiples of this, which is no less than a header and divides a sector.
const UNIT_BYTES: usize = 32;
/// Size of the piece of a file a disk writes as one.
const SECTOR_BYTES: usize = 512;
const FILL: u8 = 0xff;
const KIND_HEAD: u8 = 1;
const KIND_STATE: u8 = 2;
const KIND_ENTRY: u8 = 3;
const KIND_COMPRESSED: u8 = 4;
const RECORD_HEADER_BYTES: usize = 5;

/// One record, as read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Record {
    /// First of each segment: what the log was when the segment began.
    Head {
        first_index: u64,
        last_index: u64,
        genesis: Bytes,
    },
    /// Hard state.
    State(Bytes),
    /// One entry.
    Entry { index: u64, data: Bytes },
}

/// A frame whose checksum holds.
#[derive(Debug)]
pub struct Frame {
    pub number: u64,
    pub records: Bytes,
    /// Whole length, header included.
    pub length: usize,
    /// Bytes by which compression has shortened the records.
    pub saved: usize,
}

pub fn put_head(records: &mut Vec<u8>, first_index: u64, last_index: u64, genesis: &[u8]) {
    start(records, KIND_HEAD, 16 + genesis.len());
    records.extend_from_slice(&first_index.to_le_bytes());
    records.extend_from_slice(&last_index.to_le_bytes());
    records.extend_from_slice(genesis);
}

pub fn put_state(records: &mut Vec<u8>, state: &[u8]) {
    start(records, KIND_STATE, state.len());
    records.extend_from_slice(state);
}

pub fn put_entry(records: &mut Vec<u8>, index: u64, encoded_len: usize, encode: impl FnOnce(&mut Vec<u8>)) {
    start(records, KIND_ENTRY, 8 + encoded_len);
    records.extend_from_slice(&index.to_le_bytes());
    let before = records.len();
    encode(records);
    assert_eq!(
        records.len() - before,
        encoded_len,
        "an entry's encoder must write the length it announced"
    );
}

fn start(records: &mut Vec<u8>, kind: u8, length: usize) {
    records.reserve(RECORD_HEADER_BYTES + length);
    records.push(kind);
    let length = u32::try_from(length).expect("records are bounded by the request size limit");
    records.extend_from_slice(&length.to_le_bytes());
}

/// The records as one compressed record, if that is shorter.
pub fn compress(records: &[u8]) -> Option<Vec<u8>> {
    let mut record = compression::compress(&[KIND_COMPRESSED, 0, 0, 0, 0], records)?;
    let length = u32::try_from(record.len() - RECORD_HEADER_BYTES).ok()?;
    record[1..RECORD_HEADER_BYTES].copy_from_slice(&length.to_le_bytes());
    Some(record)
}

/// The plain records of a frame.
fn decompress(stored: Bytes) -> Result<Bytes, Broken> {
    match stored.split_first_chunk::<RECORD_HEADER_BYTES>() {
        Some(([KIND_COMPRESSED, ..], payload)) => {
            compression::decompress(payload).map_err(|_| Broken::Damaged("a frame cannot be decompressed"))
        }
        _ => Ok(stored),
    }
}

/// Makes `buffer` a whole frame, to be written at `offset` of a file.
pub fn seal(buffer: &mut Vec<u8>, offset: u64, number: u64, records: &[u8]) {
    assert!(
        records.len() <= super::FRAME_BYTES_MAX,
        "frame exceeds the size that recovery accepts"
    );
    let length = frame_bytes(records.len());
    buffer.clear();
    buffer.reserve(length);
    buffer.resize(HEADER_BYTES, 0);
    buffer.extend_from_slice(records);
    buffer.resize(length, FILL);
    let header = Header {
        length: u32::try_from(records.len()).expect("the bound is below that"),
        number,
        sum: crc32fast::hash(&buffer[HEADER_BYTES..]),
        zero_sectors: zero_sectors(buffer, offset),
    };
    buffer[..HEADER_BYTES].copy_from_slice(&header.encode());
}

/// Length of a frame with so many bytes of records.
fn frame_bytes(records: usize) -> usize {
    (HEADER_BYTES + records + 1).next_multiple_of(UNIT_BYTES)
}

/// Bytes from `offset` of a file to the end of the sector.
fn left_of_sector(offset: u64) -> usize {
    SECTOR_BYTES - (offset % SECTOR_BYTES as u64) as usize
}

/// How many sectors of a frame are zeros, without the first, which has the header.
fn zero_sectors(frame: &[u8], offset: u64) -> u32 {
    let others = frame.get(left_of_sector(offset)..).unwrap_or_default();
    let zero = others.chunks(SECTOR_BYTES).filter(|sector| is_zero(sector));
    u32::try_from(zero.count()).expect("a frame has fewer sectors than bytes")
}

fn is_zero(bytes: &[u8]) -> bool {
    bytes.iter().all(|byte| *byte == 0)
}

/// What a frame says about itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Header {
    length: u32,
    pub number: u64,
    sum: u32,
    zero_sectors: u32,
}

impl Header {
    fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        bytes[..4].copy_from_slice(&MAGIC);
        bytes[4..8].copy_from_slice(&self.length.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.number.to_le_bytes());
        bytes[16..20].copy_from_slice(&self.sum.to_le_bytes());
        bytes[20..24].copy_from_slice(&self.zero_sectors.to_le_bytes());
        let sum = crc32fast::hash(&bytes[..HEADER_SUMMED_BYTES]);
        bytes[HEADER_SUMMED_BYTES..].copy_from_slice(&sum.to_le_bytes());
        bytes
    }

    /// The header at the start of `bytes`, if there is a valid one.
    fn decode(bytes: &[u8]) -> Option<Self> {
        let bytes = bytes.get(..HEADER_BYTES)?;
        let word = |at: usize| u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]]);
        let valid = bytes[..4] == MAGIC
            && word(HEADER_SUMMED_BYTES) == crc32fast::hash(&bytes[..HEADER_SUMMED_BYTES])
            && word(4) as usize <= super::FRAME_BYTES_MAX;
        valid.then(|| Self {
            length: word(4),
            number: u64::from(word(8)) | u64::from(word(12)) << 32,
            sum: word(16),
            zero_sectors: word(20),
        })
    }

    /// Length of the whole frame.
    pub fn frame_bytes(&self) -> usize {
        frame_bytes(self.length as usize)
    }
}

/// Why no frame can be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Broken {
    /// Some of it is not on the disk. Its header, if that is.
    Torn(Option<Header>),
    /// It is not what was written.
    Damaged(&'static str),
}

impl Broken {
    /// What to say of it.
    pub fn what(self) -> &'static str {
        match self {
            Self::Torn(_) => "a frame is incomplete",
            Self::Damaged(what) => what,
        }
    }
}

/// Reads the frame at the start of `bytes`, which are at `offset` of a file.
pub fn check(bytes: &Bytes, offset: u64) -> Result<Frame, Broken> {
    let Some(header) = Header::decode(bytes) else {
        let sector = &bytes[..bytes.len().min(left_of_sector(offset))];
        return Err(if bytes.len() < HEADER_BYTES || is_zero(sector) {
            Broken::Torn(None)
        } else {
            Broken::Damaged("invalid frame header")
        });
    };
    let length = header.frame_bytes();
    let Some(frame) = bytes.get(..length) else {
        return Err(Broken::Torn(Some(header)));
    };
    if crc32fast::hash(&frame[HEADER_BYTES..]) == header.sum {
        let records = decompress(bytes.slice(HEADER_BYTES..HEADER_BYTES + header.length as usize))?;
        return Ok(Frame {
            number: header.number,
            saved: records.len().saturating_sub(header.length as usize),
            records,
            length,
        });
    }
    Err(if zero_sectors(frame, offset) > header.zero_sectors {
        Broken::Torn(Some(header))
    } else {
        Broken::Damaged("a frame's checksum does not match")
    })
}

/// Whether a frame with a number above `number` starts somewhere behind the start of `bytes`, where another one would.
pub fn has_later(bytes: &[u8], number: u64) -> bool {
    let units = bytes.chunks(UNIT_BYTES).skip(1);
    units
        .filter_map(Header::decode)
        .any(|header| header.number > number)
}

/// Bytes to skip at a frame that fails its check: all of it if its header is valid, else up to the next possible start.
pub fn damaged_bytes(bytes: &[u8]) -> usize {
    Header::decode(bytes).map_or(UNIT_BYTES, |header| header.frame_bytes())
}

/// Why the records of a checked frame are malformed, or do not continue the log.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    #[error("a record header is incomplete")]
    IncompleteHeader,
    #[error("a record is incomplete")]
    Incomplete,
    #[error("a record is too short")]
    TooShort,
    #[error("a record has the unknown kind {0}")]
    UnknownKind(u8),
    #[error("a frame is too long")]
    FrameTooLong,
    #[error("unexpected segment header")]
    UnexpectedHead,
    #[error("missing segment header")]
    MissingHead,
    #[error("the segment belongs to another member or cluster")]
    ForeignSegment,
    #[error("entry {0} follows entry {1}")]
    EntryGap(u64, u64),
    #[error("the segment follows entry {0}, but the previous segment ends at {1}")]
    SegmentGap(u64, u64),
}

/// The records of a checked frame.
pub fn records(records: &Bytes) -> impl Iterator<Item = Result<Record, RecordError>> + '_ {
    let mut at = 0;
    std::iter::from_fn(move || {
        if at == records.len() {
            return None;
        }
        let record = one(&records.slice(at..));
        match record {
            Ok((record, length)) => {
                at += length;
                Some(Ok(record))
            }
            Err(what) => {
                at = records.len();
                Some(Err(what))
            }
        }
    })
}

fn one(bytes: &Bytes) -> Result<(Record, usize), RecordError> {
    if bytes.len() < RECORD_HEADER_BYTES {
        return Err(RecordError::IncompleteHeader);
    }
    let length = u32::from_le_bytes([bytes[1], bytes[2], bytes[3], bytes[4]]) as usize;
    let end = RECORD_HEADER_BYTES + length;
    if end > bytes.len() {
        return Err(RecordError::Incomplete);
    }
    let payload = bytes.slice(RECORD_HEADER_BYTES..end);
    let number = |at: usize| {
        payload
            .get(at..at + 8)
            .and_then(|part| <[u8; 8]>::try_from(part).ok())
            .map(u64::from_le_bytes)
            .ok_or(RecordError::TooShort)
    };
    let record = match bytes[0] {
        KIND_HEAD => Record::Head {
            first_index: number(0)?,
            last_index: number(8)?,
            genesis: payload.slice(16..),
        },
        KIND_STATE => Record::State(payload),
        KIND_ENTRY => Record::Entry {
            index: number(0)?,
            data: payload.slice(8..),
        },
        kind => return Err(RecordError::UnknownKind(kind)),
    };
    Ok((record, end))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records that begin and end at many places of sectors, with and without sectors that are zeros.
    fn samples() -> Vec<Vec<u8>> {
        let zeros = vec![0; 1_100];
        vec![
            vec![1],
            zeros.clone(),
            [&[7; 600], &zeros[..]].concat(),
            [&zeros[..], &[7; 300]].concat(),
        ]
    }

    fn little_endian(bytes: &[u8]) -> usize {
        bytes
            .iter()
            .rev()
            .fold(0, |number, byte| number * 256 + usize::from(*byte))
    }

    /// Reads a frame of one entry by the documented layout alone. Returns its number, and the entry's index and data.
    fn read_as_documented(frame: &[u8], offset: usize) -> (usize, usize, Vec<u8>) {
        let sum = |bytes: &[u8]| crc32fast::hash(bytes) as usize;
        let (header, body) = frame.split_at(28);
        let (records, fill) = body.split_at(little_endian(&header[4..8]));
        assert!(header.starts_with(b"KSF2") && frame.len().is_multiple_of(32));
        assert!((1..=32).contains(&fill.len()) && fill.iter().all(|byte| *byte == 0xff));
        assert_eq!(little_endian(&header[16..20]), sum(body));
        assert_eq!(little_endian(&header[24..]), sum(&header[..24]));
        let file = [&vec![1; offset][..], frame].concat();
        let zeros = file
            .chunks(512)
            .filter(|sector| *sector == [0_u8; 512].as_slice());
        assert_eq!(little_endian(&header[20..24]), zeros.count());
        assert_eq!(little_endian(&records[1..5]), records.len() - 5);
        let entry = match records[0] {
            4 => {
                assert_eq!(little_endian(&records[5..9]), sum(&records[9..]));
                zstd::stream::decode_all(&records[13..]).unwrap()
            }
            _ => records.to_vec(),
        };
        assert_eq!((entry[0], little_endian(&entry[1..5])), (3, entry.len() - 5));
        (
            little_endian(&header[8..16]),
            little_endian(&entry[5..13]),
            entry[13..].to_vec(),
        )
    }

    #[test]
    fn frames_of_any_size_and_entropy_follow_the_layout() {
        // Every length of the fill, at the first sectors' ends and where compression begins. Then longer lengths.
        let short = keelson_testkit::sweep::bytes(&[17, 243, 485, 983], 17);
        let long = keelson_testkit::sweep::bytes(&[65_536 - 13, (128 << 10) - 13], 1);
        for data in short.iter().chain(&long) {
            let mut plain = Vec::new();
            put_entry(&mut plain, 9, data.len(), |out| out.extend_from_slice(data));
            for (offset, stored) in [(0, plain.clone()), (480, plain.clone())]
                .into_iter()
                .chain(compress(&plain).map(|compressed| (32, compressed)))
            {
                let mut frame = Vec::new();
                seal(&mut frame, offset, 7, &stored);
                let (number, index, read) = read_as_documented(&frame, offset as usize);
                assert!((number, index) == (7, 9) && read == *data, "{} bytes", data.len());
                let checked = check(&Bytes::from(frame), offset).unwrap();
                let entry = Record::Entry {
                    index: 9,
                    data: read.into(),
                };
                assert!(records(&checked.records).eq([Ok(entry)]), "{} bytes", data.len());
            }
        }
    }

    #[test]
    fn distinguishes_torn_from_corrupt_frames() {
        for (offset, records) in [0, 32, 480]
            .into_iter()
            .flat_map(|offset| samples().into_iter().map(move |records| (offset, records)))
        {
            let mut frame = Vec::new();
            seal(&mut frame, offset, 7, &records);
            let look = |bytes: &[u8]| check(&Bytes::copy_from_slice(bytes), offset);
            let found = look(&frame).unwrap();
            assert_eq!(
                (found.number, found.length, &found.records[..]),
                (7, frame.len(), &records[..])
            );
            for bit in 0..frame.len() * 8 {
                let mut bytes = frame.clone();
                bytes[bit / 8] ^= 1 << (bit % 8);
                assert!(
                    matches!(look(&bytes), Err(Broken::Damaged(_))),
                    "offset {offset}, bit {bit}"
                );
            }
            for cut in 0..frame.len() {
                assert!(
                    matches!(look(&frame[..cut]), Err(Broken::Torn(_))),
                    "cut at {cut}"
                );
            }
            let first = left_of_sector(offset).min(frame.len());
            let starts: Vec<usize> = std::iter::once(0)
                .chain((first..frame.len()).step_by(SECTOR_BYTES))
                .collect();
            for missing in 1..1 << starts.len() {
                let mut bytes = frame.clone();
                for (place, start) in starts.iter().enumerate() {
                    let end = starts.get(place + 1).copied().unwrap_or(frame.len());
                    if missing >> place & 1 == 1 {
                        bytes[*start..end].fill(0);
                    }
                }
                let torn = matches!(look(&bytes), Err(Broken::Torn(_)));
                assert_eq!(torn, bytes != frame, "offset {offset}, missing {missing:b}");
            }
        }
    }
}
