//! Generated sessions of a client: frames of every type, whose header blocks form one compressed stream.

use std::io::Write as _;

use flate2::Compression;
use flate2::write::ZlibEncoder;
use keelson_base::spdy::kind::{GOAWAY, HEADERS, SETTINGS, SYN_STREAM};
use keelson_base::spdy::{HEAD_BYTES, HEADER_BLOCK_BYTES_MAX, control, data, ping, refusal, with_length};
use keelson_testkit::nests::{Choices, generate};

use super::*;

struct Client(ZlibEncoder<Vec<u8>>);

impl Client {
    fn new(choices: &mut Choices<'_>) -> Self {
        Self(ZlibEncoder::new(
            Vec::new(),
            Compression::new(choices.pick(&[0, 1, 9])),
        ))
    }

    fn header_block(&mut self, headers: &[[&str; 2]]) -> Vec<u8> {
        let texts = headers.as_flattened().iter().flat_map(|text| with_length(text));
        let block = Vec::from_iter((headers.len() as u32).to_be_bytes().into_iter().chain(texts));
        self.0.write_all(&block).and_then(|()| self.0.flush()).unwrap();
        std::mem::take(self.0.get_mut())
    }

    /// `padding` is the value of a header that port-forward does not use.
    fn open(&mut self, opening: &Opening, padding: &str) -> Vec<u8> {
        let port = opening.port.map_or("http".to_owned(), |port| port.to_string());
        let block = self.header_block(&[
            ["streamtype", &opening.kind],
            ["padding", padding],
            ["port", &port],
            ["requestid", &opening.request],
        ]);
        let payload = [&opening.stream.to_be_bytes()[..], &[0; 6], &block].concat();
        control(SYN_STREAM, opening.is_last, &payload)
    }

    fn next(&mut self, choices: &mut Choices<'_>) -> (Vec<u8>, Frame) {
        let (stream, is_last) = (choices.below(1 << 16) as u32 * 0x7fff, choices.flag());
        let length = choices.pick(&[0, 1, 255, 256, 2_000]);
        let bytes = choices.bytes(length);
        let padding = String::from_utf8_lossy(&bytes).into_owned();
        match choices.below(8) {
            0 | 1 => {
                let opening = Opening {
                    stream,
                    is_last,
                    kind: choices.pick(&["data", "error", ""]).to_owned(),
                    port: choices.pick(&[None, Some(0), Some(2379), Some(u16::MAX)]),
                    request: choices.below(100).to_string(),
                };
                (self.open(&opening, &padding), Frame::Open(opening))
            }
            2 => {
                let payload = [stream.to_be_bytes().into(), self.header_block(&[["a", &padding]])].concat();
                (control(HEADERS, is_last, &payload), Frame::Other)
            }
            3 => (refusal(stream), Frame::Reset(stream)),
            4 => (ping(stream), Frame::Ping(stream)),
            5 => (control(SETTINGS, is_last, &bytes), Frame::Other),
            6 => (control(GOAWAY, false, &[0; 8]), Frame::GoAway),
            _ => (
                data(stream, is_last, &bytes),
                Frame::Data {
                    stream,
                    is_last,
                    bytes,
                },
            ),
        }
    }
}

/// The frames up to the end or the first error.
fn read(mut bytes: &[u8]) -> Vec<Frame> {
    let mut codec = Codec::default();
    let next = || {
        let head = Head::read(*bytes.split_off(..HEAD_BYTES)?.first_chunk()?).ok()?;
        let payload = bytes.split_off(..head.payload_bytes())?;
        codec.read(head, payload.into()).ok()
    };
    std::iter::from_fn(next).collect()
}

#[test]
fn reads_generated_sessions() {
    generate(60, |choices| {
        let mut client = Client::new(choices);
        let count = choices.pick(&[1, 5, 100]);
        let (frames, expected): (Vec<_>, Vec<_>) = (0..count).map(|_| client.next(choices)).unzip();
        assert!(read(&frames.concat()) == expected);

        let (mut damaged, index) = (frames, choices.below(count));
        let place = choices.below(damaged[index].len());
        damaged[index][place] = choices.byte();
        assert!(read(&damaged.concat()).starts_with(&expected[..index]));
    });
}

#[test]
fn refuses_a_header_block_that_inflates_beyond_the_limit() {
    generate(10, |choices| {
        let length = HEADER_BLOCK_BYTES_MAX * choices.pick(&[1, 2, 16]);
        for (length, frames) in [(HEADER_BLOCK_BYTES_MAX - 100, 1), (length, 0)] {
            let sent = Client::new(choices).open(&Opening::default(), &"a".repeat(length));
            assert_eq!(read(&sent).len(), frames, "{length}");
        }
    });
}
