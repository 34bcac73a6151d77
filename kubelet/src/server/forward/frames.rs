//! Reads a port-forward client's frames of [`keelson_base::spdy`], with their compressed header blocks.

use keelson_base::spdy::{self, Head, HeaderReader};
use std::io;

/// What a client sends.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Frame {
    Open(Opening),
    Data {
        stream: u32,
        is_last: bool,
        bytes: Vec<u8>,
    },
    Reset(u32),
    Ping(u32),
    GoAway,
    Other,
}

/// A new stream, with the headers that port-forward uses.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Opening {
    pub stream: u32,
    pub is_last: bool,
    /// `data` or `error`.
    pub kind: String,
    pub port: Option<u16>,
    /// Shared by the two streams of a connection.
    pub request: String,
}

/// The compression state of one session.
#[derive(Default)]
pub(super) struct Codec {
    headers: HeaderReader,
    has_written: bool,
}

impl Codec {
    pub(super) fn read(&mut self, head: Head, payload: Vec<u8>) -> io::Result<Frame> {
        Ok(match head.with_payload(payload).map_err(io::Error::other)? {
            spdy::Frame::Open {
                stream,
                is_last,
                headers,
            } => Frame::Open(opening(stream, is_last, self.headers.read(&headers)?)),
            spdy::Frame::Headers(headers) => self.headers.read(&headers).map(|_| Frame::Other)?,
            spdy::Frame::Data {
                stream,
                is_last,
                bytes,
            } => Frame::Data {
                stream,
                is_last,
                bytes,
            },
            spdy::Frame::Reset(stream) => Frame::Reset(stream),
            spdy::Frame::Ping(id) => Frame::Ping(id),
            spdy::Frame::GoAway => Frame::GoAway,
            _ => Frame::Other,
        })
    }

    /// Accepts a stream. Replies must be sent in the order of the calls.
    pub(super) fn reply(&mut self, stream: u32) -> Vec<u8> {
        spdy::reply(stream, !std::mem::replace(&mut self.has_written, true))
    }
}

fn opening(stream: u32, is_last: bool, headers: Vec<(String, String)>) -> Opening {
    let mut found = Opening {
        stream,
        is_last,
        ..Opening::default()
    };
    for (name, value) in headers {
        match name.as_str() {
            "streamtype" => found.kind = value,
            "port" => found.port = value.parse().ok(),
            "requestid" => found.request = value,
            _ => {}
        }
    }
    found
}

#[cfg(test)]
mod generated_tests;

#[cfg(test)]
pub(super) mod tests {
    use keelson_base::spdy::HEAD_BYTES;

    use super::*;

    /// The first two frames of a session of kubectl 1.34.
    const FROM_KUBECTL: [&str; 2] = [
        "800300010000003e0000000100000000000078f9e3c6a7c202253a703a2b294a4dcc851625aca9a0808614cb45e01c60646c6e\
         c9c0c0c0590489c64c50f2663400000000ffff",
        "800300010000001800000003000000000000c2aa19540e2512d60b000000ffff",
    ];

    /// Opens the error stream 1 and the data stream 3.
    pub(crate) fn openings(port: u16) -> Vec<u8> {
        let port = port.to_string();
        let open = |stream, kind| {
            spdy::open(
                stream,
                &[("streamtype", kind), ("port", port.as_str())],
                stream == 1,
            )
        };
        [open(1, "error"), open(3, "data")].concat()
    }

    fn read(codec: &mut Codec, bytes: &[u8]) -> io::Result<Frame> {
        codec.read(
            Head::read(*bytes.first_chunk().unwrap()).unwrap(),
            bytes[HEAD_BYTES..].to_vec(),
        )
    }

    fn recorded(hex: &str) -> Vec<u8> {
        let byte = |at: usize| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
        (0..hex.len()).step_by(2).map(byte).collect()
    }

    #[test]
    fn reads_headers_that_kubectl_compressed() {
        let mut codec = Codec::default();
        for (hex, (stream, kind)) in FROM_KUBECTL.into_iter().zip([(1, "error"), (3, "data")]) {
            let expected = Opening {
                stream,
                is_last: false,
                kind: kind.into(),
                port: Some(2379),
                request: "0".into(),
            };
            assert_eq!(read(&mut codec, &recorded(hex)).unwrap(), Frame::Open(expected));
        }
    }

    #[test]
    fn refuses_truncated_and_oversized_frames() {
        let whole = recorded(FROM_KUBECTL[0]);
        for length in HEAD_BYTES..40 {
            assert!(read(&mut Codec::default(), &whole[..length]).is_err(), "{length}");
        }
        assert!(Head::read([0, 0, 0, 1, 0, 0xff, 0xff, 0xff]).is_err());
    }
}
