//! The client's view of [`keelson_base::spdy`]: it opens streams, and is never asked to.
//!
//! The kubelet's header blocks are not read, because its replies carry nothing but the stream that they answer.

use std::sync::atomic::{AtomicBool, Ordering};

use keelson_base::spdy::{self, kind};
use tokio::io::AsyncRead;

use crate::BodyError;

/// Protocol named in `Upgrade`.
pub const PROTOCOL: &str = "SPDY/3.1";

/// The versions of the exec protocol that end with a status. WebSockets use the same names.
pub(crate) const CHANNEL_V4: &str = "v4.channel.k8s.io";
pub(crate) const CHANNEL_V5: &str = "v5.channel.k8s.io";

/// Length of every frame's head.
pub const HEAD_BYTES: usize = spdy::HEAD_BYTES;

const WINDOW_UPDATE: u16 = 9;

/// Nothing more is sent on the stream.
pub type Fin = bool;

/// What a kubelet sends.
#[derive(Debug, PartialEq, Eq)]
pub enum Frame {
    Data {
        stream: u32,
        fin: Fin,
        payload: Vec<u8>,
    },
    /// The stream was opened as asked.
    Reply {
        stream: u32,
    },
    /// The stream ended before its time.
    Reset {
        stream: u32,
    },
    Ping {
        id: u32,
    },
    GoAway,
    /// The other side opens a stream, which no exec does.
    Opened {
        stream: u32,
    },
    /// Settings, headers, window updates: nothing to do.
    Other,
}

/// The first eight bytes of a frame.
#[derive(Clone, Copy, Debug)]
pub struct Head {
    head: spdy::Head,
    /// Bytes that follow.
    pub length: usize,
}

/// Reads the head of a frame.
///
/// # Errors
/// A frame larger than is taken, or of another version.
pub fn head(bytes: [u8; HEAD_BYTES]) -> Result<Head, String> {
    let head = spdy::Head::read(bytes).map_err(|error| error.to_string())?;
    let length = head.payload_bytes();
    Ok(Head { head, length })
}

/// Reads the rest of a frame.
///
/// # Errors
/// A payload too short for its type, or an unknown type.
pub fn frame(head: Head, payload: Vec<u8>) -> Result<Frame, String> {
    Ok(
        match head
            .head
            .with_payload(payload)
            .map_err(|error| error.to_string())?
        {
            spdy::Frame::Data {
                stream,
                is_last,
                bytes,
            } => Frame::Data {
                stream,
                fin: is_last,
                payload: bytes,
            },
            spdy::Frame::Open { stream, .. } => Frame::Opened { stream },
            spdy::Frame::Reply(stream) => Frame::Reply { stream },
            spdy::Frame::Reset(stream) => Frame::Reset { stream },
            spdy::Frame::Ping(id) => Frame::Ping { id },
            spdy::Frame::GoAway => Frame::GoAway,
            spdy::Frame::Other(other) if ![kind::SETTINGS, WINDOW_UPDATE].contains(&other) => {
                return Err(format!("SPDY frame of unknown type {other}"));
            }
            _ => Frame::Other,
        },
    )
}

/// Reads the next frame from a connection.
pub(crate) async fn receive(from: &mut (impl AsyncRead + Unpin)) -> Result<Frame, BodyError> {
    let (head, payload) = spdy::receive(from).await?;
    let length = payload.len();
    Ok(frame(Head { head, length }, payload)?)
}

/// Writes frames; keeps what the header compression of a connection must keep.
#[derive(Default)]
pub struct Writer {
    /// The zlib head was written.
    begun: AtomicBool,
}

impl Writer {
    /// Opens a stream with headers.
    pub fn open(&self, stream: u32, headers: &[(&str, &str)]) -> Vec<u8> {
        spdy::open(stream, headers, !self.begun.swap(true, Ordering::Relaxed))
    }
}

/// Bytes of a stream.
pub fn data(stream: u32, fin: Fin, payload: &[u8]) -> Vec<u8> {
    spdy::data(stream, fin, payload)
}

/// A client's ping, whose number is odd.
pub(crate) fn ping() -> Vec<u8> {
    spdy::ping(1)
}

/// The answer to a ping.
pub fn pong(id: u32) -> Vec<u8> {
    spdy::ping(id)
}

/// Refuses a stream (status 3).
pub fn refuse(stream: u32) -> Vec<u8> {
    spdy::refusal(stream)
}

#[cfg(test)]
mod tests {
    use keelson_base::spdy::control;
    use keelson_base::spdy::kind::{GOAWAY, HEADERS, PING, RST_STREAM, SETTINGS, SYN_REPLY, SYN_STREAM};

    use super::*;

    #[test]
    fn reads_generated_frames() {
        keelson_testkit::nests::generate(1_000, |choices| {
            let (stream, fin) = (choices.below(1 << 16) as u32 * 0x7fff, choices.flag());
            let length = choices.pick(&[0, 1, 255, 256, 4_096]);
            let payload = choices.bytes(length);
            let numbered = |kind| control(kind, fin, &[&stream.to_be_bytes(), &payload[..]].concat());
            let (sent, expected) = match choices.below(7) {
                0 => (numbered(SYN_STREAM), Frame::Opened { stream }),
                1 => (numbered(SYN_REPLY), Frame::Reply { stream }),
                2 => (numbered(RST_STREAM), Frame::Reset { stream }),
                3 => (numbered(PING), Frame::Ping { id: stream }),
                4 => (numbered(GOAWAY), Frame::GoAway),
                5 => (
                    numbered(choices.pick(&[SETTINGS, HEADERS, WINDOW_UPDATE])),
                    Frame::Other,
                ),
                _ => (data(stream, fin, &payload), Frame::Data { stream, fin, payload }),
            };
            let (start, rest) = sent.split_first_chunk().unwrap();
            let start = head(*start).unwrap();
            assert_eq!(
                (start.length, frame(start, rest.into())),
                (rest.len(), Ok(expected))
            );
        });
    }

    fn read(bytes: &[u8]) -> Result<Frame, String> {
        let head = head(*bytes.first_chunk().unwrap())?;
        assert_eq!(head.length, bytes.len() - HEAD_BYTES);
        frame(head, bytes[HEAD_BYTES..].to_vec())
    }

    #[test]
    fn frames_read_what_is_written() {
        assert_eq!(
            read(&data(3, true, b"abc")),
            Ok(Frame::Data {
                stream: 3,
                fin: true,
                payload: b"abc".to_vec()
            })
        );
        assert_eq!(read(&pong(7)), Ok(Frame::Ping { id: 7 }));
        assert_eq!(read(&refuse(2)), Ok(Frame::Reset { stream: 2 }));
        let writer = Writer::default();
        assert_eq!(
            read(&writer.open(1, &[("streamtype", "error")])),
            Ok(Frame::Opened { stream: 1 })
        );
    }

    #[test]
    fn header_blocks_are_zlib() {
        use std::io::Read as _;
        let writer = Writer::default();
        let (first, second) = (
            writer.open(1, &[("streamtype", "error")]),
            writer.open(3, &[("streamtype", "stdin")]),
        );
        let mut stream = first[18..].to_vec();
        stream.extend_from_slice(&second[18..]);
        let mut plain = vec![0; 2 * (4 + 4 + 10 + 4 + 5)];
        flate2::read::ZlibDecoder::new(stream.as_slice())
            .read_exact(&mut plain)
            .unwrap();
        assert!(plain.ends_with(b"stdin"));
        assert_eq!(&plain[..8], &[0, 0, 0, 1, 0, 0, 0, 10]);
    }

    #[test]
    fn any_bytes_are_frames_or_refused() {
        let opened = Writer::default().open(1, &[("streamtype", "error")]);
        let sent = [
            opened,
            data(1, false, b"abc"),
            pong(7),
            refuse(2),
            data(1, true, b""),
        ]
        .concat();
        let pieces = ["\0\0\0\0", "\0", "\u{1}", "\u{7f}"];
        keelson_testkit::mutations::feed(&[&sent], &pieces, 3_000, |bytes| {
            let mut rest = bytes;
            while let Some((start, after)) = rest.split_first_chunk() {
                let Ok(head) = head(*start) else { return };
                let Some((payload, after)) = after.split_at_checked(head.length) else {
                    return;
                };
                let _ = frame(head, payload.to_vec());
                rest = after;
            }
        });
    }

    #[test]
    fn hostile_frames_are_refused() {
        assert!(head([0, 0, 0, 1, 0, 0xff, 0xff, 0xff]).is_err());
        assert!(head([0x80, 2, 0, 1, 0, 0, 0, 0]).is_err());
        assert!(read(&control(SYN_REPLY, false, &[0])).is_err());
        assert!(read(&control(99, false, &[])).is_err());
    }
}
