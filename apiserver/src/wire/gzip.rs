//! Compresses an open-ended stream as one gzip member, without keeping a compressor between its batches.
//!
//! A compressor takes hundreds of kilobytes, which an idle watch must not hold. Each batch therefore becomes deflate blocks of
//! its own that end on a byte boundary. A member per batch would be simpler, but some clients read only the first.

use std::io::Write;

use bytes::Buf;
use flate2::Compression;
use flate2::write::DeflateEncoder;
use futures::{Stream, StreamExt};
use keelson_base::deflate;

use super::Rope;

/// Upstream's level.
pub(crate) const LEVEL: Compression = Compression::new(1);
/// A smaller batch is not worth setting up a compressor. It fits one stored block.
const COMPRESSED_BYTES_MIN: usize = 32 * 1024;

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

#[derive(Default)]
struct Member {
    has_header: bool,
    checksum: crc32fast::Hasher,
    /// Modulo 2^32, as the trailer has it.
    length: u32,
}

impl Member {
    fn open(&mut self) -> Rope {
        let mut out = Rope::default();
        if !std::mem::replace(&mut self.has_header, true) {
            out.put(&HEADER);
        }
        out
    }

    fn append(&mut self, mut batch: Rope) -> Rope {
        let mut out = self.open();
        self.length = self.length.wrapping_add(batch.len() as u32);
        if batch.len() < COMPRESSED_BYTES_MIN {
            let (length, plain) = (batch.len() as u16, batch.join());
            self.checksum.update(&plain);
            out.put(&[0]);
            out.put(&length.to_le_bytes());
            out.put(&(!length).to_le_bytes());
            out.share(plain);
            out.put(&FLUSH_BLOCK);
            return out;
        }
        let mut encoder = DeflateEncoder::new(Vec::new(), LEVEL);
        while batch.has_remaining() {
            self.checksum.update(batch.chunk());
            encoder
                .write_all(batch.chunk())
                .expect("writing to memory cannot fail");
            batch.advance(batch.chunk().len());
        }
        deflate::flush(&mut encoder, |encoder| encoder.get_ref().len())
            .expect("writing to memory cannot fail");
        // Taken before the encoder is dropped, which would add a final block.
        out.share(std::mem::take(encoder.get_mut()).into());
        out
    }

    fn finish(mut self) -> Rope {
        let mut out = self.open();
        out.put(&FINAL_BLOCK);
        out.put(&self.checksum.finalize().to_le_bytes());
        out.put(&self.length.to_le_bytes());
        out
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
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
