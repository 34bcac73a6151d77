//! Compresses an open-ended stream as one gzip member, without keeping a compressor between its batches.
//!
//! A compressor takes hundreds of kilobytes, which an idle watch must not hold. Each batch therefore becomes deflate blocks of
//! its own that end on a byte boundary. A member per batch would be simpler, but some clients read only the first.

use std::io::Write;

use bytes::{Buf, Bytes};
use flate2::Compression;
use flate2::write::DeflateEncoder;
use futures::{Stream, StreamExt};
use keelson_base::deflate;

use super::Rope;

/// Upstream's level.
pub(crate) const LEVEL: Compression = Compression::new(1);
/// A smaller batch is not worth setting up a compressor.
const COMPRESSED_BYTES_MIN: usize = 32 * 1024;

/// Shorter blocks are copied, because the threads of all their readers would contend for one reference count.
const COPIED_BYTES_MAX: usize = 1024;

/// Deflate, with no name or time (RFC 1952).
const HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff];
/// Stored blocks without content (RFC 1951). The first makes a reader hand over what it has.
const FLUSH_BLOCK: [u8; 5] = [0, 0, 0, 0xff, 0xff];
const FINAL_BLOCK: [u8; 5] = [1, 0, 0, 0xff, 0xff];

/// A reader can decode each batch as soon as it has arrived.
pub(crate) fn stream(batches: impl Stream<Item = Rope> + Send) -> impl Stream<Item = Rope> + Send {
    let start = Some((Box::pin(batches), Member::default()));
    futures::stream::unfold(start, |state| async move {
        let (mut batches, mut member) = state?;
        Some(match batches.next().await {
            Some(batch) => (member.append(batch), Some((batches, member))),
            None => (member.finish(), None),
        })
    })
}

/// Deflate blocks that refer to nothing before them, so that any member can include them.
#[derive(Debug)]
pub(crate) struct Blocks {
    bytes: Bytes,
    checksum: u32,
    plain_bytes: usize,
}

impl Blocks {
    pub(crate) fn compress(mut plain: Rope, level: Compression) -> Self {
        let (plain_bytes, mut checksum) = (plain.len(), crc32fast::Hasher::new());
        let mut encoder = DeflateEncoder::new(Vec::new(), level);
        while plain.has_remaining() {
            checksum.update(plain.chunk());
            encoder
                .write_all(plain.chunk())
                .expect("writing to memory cannot fail");
            plain.advance(plain.chunk().len());
        }
        deflate::flush(&mut encoder, |encoder| encoder.get_ref().len())
            .expect("writing to memory cannot fail");
        Self {
            // Taken before the encoder is dropped, which would add a final block.
            bytes: std::mem::take(encoder.get_mut()).into_boxed_slice().into(),
            checksum: checksum.finalize(),
            plain_bytes,
        }
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        self.bytes.len()
    }
}

/// A gzip stream that is being written. Everything that it appends must be sent, in that order.
#[derive(Default)]
pub(crate) struct Member {
    has_header: bool,
    checksum: crc32fast::Hasher,
    /// Modulo 2^32, as the trailer has it.
    length: u32,
}

impl Member {
    fn advance(&mut self, plain_bytes: usize, out: &mut Rope) {
        if !std::mem::replace(&mut self.has_header, true) {
            out.put(&HEADER);
        }
        self.length = self.length.wrapping_add(plain_bytes as u32);
    }

    /// Appends text without compressing it.
    pub(crate) fn store(&mut self, mut plain: Bytes, out: &mut Rope) {
        self.advance(plain.len(), out);
        self.checksum.update(&plain);
        while !plain.is_empty() {
            let length = u16::try_from(plain.len()).unwrap_or(u16::MAX);
            let ([low, high], [not_low, not_high]) = (length.to_le_bytes(), (!length).to_le_bytes());
            out.put(&[0, low, high, not_low, not_high]);
            out.share(plain.split_to(length.into()));
        }
    }

    pub(crate) fn share(&mut self, blocks: &Blocks, out: &mut Rope) {
        self.advance(blocks.plain_bytes, out);
        let checksum = crc32fast::Hasher::new_with_initial_len(blocks.checksum, blocks.plain_bytes as u64);
        self.checksum.combine(&checksum);
        match blocks.bytes.len() < COPIED_BYTES_MAX {
            true => out.put(&blocks.bytes),
            false => out.share(blocks.bytes.clone()),
        }
    }

    fn append(&mut self, batch: Rope) -> Rope {
        let mut out = Rope::default();
        if batch.len() < COMPRESSED_BYTES_MIN {
            self.store(batch.join(), &mut out);
            out.put(&FLUSH_BLOCK);
        } else {
            self.share(&Blocks::compress(batch, LEVEL), &mut out);
        }
        out
    }

    pub(crate) fn finish(mut self) -> Rope {
        let mut out = Rope::default();
        self.advance(0, &mut out);
        out.put(&FINAL_BLOCK);
        out.put(&self.checksum.finalize().to_le_bytes());
        out.put(&self.length.to_le_bytes());
        out
    }
}

#[cfg(test)]
mod tests {
    use flate2::write::GzDecoder;
    use rand::SeedableRng;
    use rand::distr::{Alphanumeric, SampleString};
    use rand::rngs::StdRng;

    use super::*;

    #[tokio::test]
    async fn each_batch_is_readable_on_arrival_and_all_form_one_member() {
        let mut rng = StdRng::seed_from_u64(1);
        let sizes = [
            300_000,
            10,
            0,
            COMPRESSED_BYTES_MIN - 1,
            COMPRESSED_BYTES_MIN,
            2_000_000,
            5,
        ];
        let texts = sizes.map(|size| Bytes::from(Alphanumeric.sample_string(&mut rng, size)));
        let batches = futures::stream::iter(texts.clone().map(Rope::from));
        let sent: Vec<Bytes> = stream(batches).map(Rope::join).collect().await;
        assert!(sent[0].len() < texts[0].len());
        let mut decoder = GzDecoder::new(Vec::new());
        for (text, bytes) in texts.iter().zip(&sent) {
            decoder.write_all(bytes).unwrap();
            decoder.flush().unwrap();
            assert!(
                std::mem::take(decoder.get_mut()) == text[..],
                "{} bytes",
                text.len()
            );
        }
        decoder.write_all(&sent[texts.len()]).unwrap();
        assert!(
            decoder.finish().unwrap().is_empty(),
            "the checksum and length match"
        );
    }

    #[test]
    fn members_can_mix_stored_text_with_the_same_blocks() {
        let (object, long) = (
            Bytes::from("object ".repeat(999)),
            Bytes::from(vec![b'a'; 200_000]),
        );
        let blocks = Blocks::compress(object.clone().into(), LEVEL);
        for own in [Bytes::new(), Bytes::from_static(b"own"), long] {
            let (mut member, mut out) = (Member::default(), Rope::default());
            member.share(&blocks, &mut out);
            member.store(own.clone(), &mut out);
            member.share(&blocks, &mut out);
            out.share(member.finish().join());
            let mut decoder = GzDecoder::new(Vec::new());
            decoder.write_all(&out.join()).unwrap();
            assert!(decoder.finish().unwrap() == [&object[..], &own, &object].concat());
        }
    }

    #[test]
    fn batches_of_any_size_and_entropy_arrive_whole() {
        let is_cut = |text: &Vec<u8>| {
            let mut member = Member::default();
            let sent =
                [&text[..], b"next"].map(|batch| member.append(Bytes::copy_from_slice(batch).into()).join());
            keelson_testkit::gzip::decode_unfinished(&sent.concat()) != [&text[..], b"next"].concat()
        };
        let cut = keelson_testkit::gzip::texts().filter(is_cut);
        assert_eq!(Vec::from_iter(cut.map(|text| text.len())), [0; 0]);
    }
}
