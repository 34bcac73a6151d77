//! Compresses log frames and blocks of records with zstd.
//!
//! Layout: CRC-32 of the rest (4), length of the plain bytes (4), one zstd frame. Little-endian.

use std::cell::RefCell;

use bytes::Bytes;
use zstd::bulk::{Compressor, Decompressor};

/// Shorter inputs stay plain, because they would save little.
const PLAIN_BYTES_MIN: usize = 512;
/// Longer inputs stay plain, so a longer length is damage.
pub const PLAIN_BYTES_MAX: usize = 16 << 20;
const HEADER_BYTES: usize = 8;
const LEVEL: i32 = 1;

thread_local! {
    // Creating a context costs more than compressing a block.
    static COMPRESSOR: RefCell<Option<Compressor<'static>>> = RefCell::new(Compressor::new(LEVEL).ok());
    static DECOMPRESSOR: RefCell<Decompressor<'static>> = RefCell::default();
}

/// Why compressed bytes cannot be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Damage {
    #[error("compressed data does not match its checksum")]
    Checksum,
    #[error("compressed data claims {0} bytes, more than the limit of {PLAIN_BYTES_MAX}")]
    TooLong(usize),
    #[error("compressed data is malformed")]
    Malformed,
}

/// Returns `prefix` followed by the compressed form of `plain`, or `None` unless that saves an eighth.
pub fn compress(prefix: &[u8], plain: &[u8]) -> Option<Vec<u8>> {
    if !(PLAIN_BYTES_MIN..=PLAIN_BYTES_MAX).contains(&plain.len()) {
        return None;
    }
    let frame = COMPRESSOR.with_borrow_mut(|compressor| compressor.as_mut()?.compress(plain).ok())?;
    let saves = prefix.len() + HEADER_BYTES + frame.len() <= plain.len() - plain.len() / 8;
    saves.then(|| seal(prefix, plain.len() as u32, &frame))
}

fn seal(prefix: &[u8], length: u32, frame: &[u8]) -> Vec<u8> {
    let mut bytes = [prefix, &[0; 4], &length.to_le_bytes(), frame].concat();
    let (sum, rest) = bytes[prefix.len()..].split_at_mut(4);
    sum.copy_from_slice(&crc32fast::hash(rest).to_le_bytes());
    bytes
}

/// Reverses [`compress`], given the bytes after the prefix. Allocates at most [`PLAIN_BYTES_MAX`].
pub fn decompress(compressed: &[u8]) -> Result<Bytes, Damage> {
    let (sum, rest) = compressed.split_first_chunk().ok_or(Damage::Malformed)?;
    if u32::from_le_bytes(*sum) != crc32fast::hash(rest) {
        return Err(Damage::Checksum);
    }
    let (length, frame) = rest.split_first_chunk().ok_or(Damage::Malformed)?;
    let length = u32::from_le_bytes(*length) as usize;
    if length > PLAIN_BYTES_MAX {
        return Err(Damage::TooLong(length));
    }
    let mut plain = Vec::with_capacity(length);
    match DECOMPRESSOR.with_borrow_mut(|decompressor| decompressor.decompress_to_buffer(frame, &mut plain)) {
        Ok(written) if written == length => Ok(plain.into()),
        _ => Err(Damage::Malformed),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text() -> Vec<u8> {
        (0..200)
            .flat_map(|number| format!(r#"{{"name":"pod-{number}"}}"#).into_bytes())
            .collect()
    }

    #[test]
    fn round_trips_after_a_prefix() {
        let compressed = compress(b"ab", &text()).unwrap();
        assert!(compressed.starts_with(b"ab") && compressed.len() < text().len() / 4);
        assert_eq!(decompress(&compressed[2..]).unwrap(), text());
    }

    /// Reads the documented layout with zstd's streaming decoder.
    #[test]
    fn any_size_and_entropy_follows_the_layout() {
        let random: Vec<u8> = (0..8_200_u32)
            .flat_map(|seed| <sha2::Sha256 as sha2::Digest>::digest(seed.to_le_bytes()))
            .collect();
        for size in (9..=18).flat_map(|bits| [0, 1, 100].map(|more| (1_usize << bits) + more)) {
            for mask in [0, 0x03, 0x0f, 0x3f, 0xff_u8] {
                let plain: Vec<u8> = random[..size].iter().map(|byte| byte & mask).collect();
                let Some(compressed) = compress(b"", &plain) else {
                    assert!(mask > 0x0f, "{size} bytes, mask {mask}");
                    continue;
                };
                assert_eq!(compressed[4..HEADER_BYTES], (size as u32).to_le_bytes());
                let streamed = zstd::stream::decode_all(&compressed[HEADER_BYTES..]).unwrap();
                assert!(
                    streamed == plain && decompress(&compressed).unwrap() == plain,
                    "{size} bytes"
                );
            }
        }
    }

    #[test]
    fn leaves_short_long_and_dense_input_plain() {
        assert_eq!(compress(b"", &[0; PLAIN_BYTES_MIN - 1]), None);
        assert_eq!(compress(b"", &vec![0; PLAIN_BYTES_MAX + 1]), None);
        let dense: Vec<u8> = (0..50_u8)
            .flat_map(|seed| <sha2::Sha256 as sha2::Digest>::digest([seed]))
            .collect();
        assert_eq!(compress(b"", &dense), None);
        let longest = compress(b"", &vec![0; PLAIN_BYTES_MAX]).unwrap();
        assert_eq!(decompress(&longest).unwrap().len(), PLAIN_BYTES_MAX);
    }

    #[test]
    fn detects_every_changed_byte_and_truncation() {
        let whole = compress(b"", &text()).unwrap();
        for place in 0..whole.len() {
            let mut bytes = whole.clone();
            bytes[place] ^= 1;
            assert_eq!(decompress(&bytes), Err(Damage::Checksum));
            assert!(decompress(&whole[..place]).is_err());
        }
    }

    #[test]
    fn rejects_false_lengths_under_a_valid_checksum() {
        let frame = &compress(b"", &text()).unwrap()[HEADER_BYTES..];
        let length = text().len() as u32;
        for wrong in [0, length - 1, length + 1, PLAIN_BYTES_MAX as u32] {
            assert_eq!(decompress(&seal(b"", wrong, frame)), Err(Damage::Malformed));
        }
        let too_long = Damage::TooLong(u32::MAX as usize);
        assert_eq!(decompress(&seal(b"", u32::MAX, frame)), Err(too_long));
        for place in 0..frame.len() {
            let mut frame = frame.to_vec();
            frame[place] ^= 0x81;
            let plain = decompress(&seal(b"", length, &frame));
            assert!(plain.is_err() || plain.is_ok_and(|plain| plain.len() == text().len()));
        }
        assert_eq!(decompress(&seal(b"", length, frame)).unwrap(), text());
    }
}
