//! The frames of SPDY/3.1, for both sides of the streams between an API server and a kubelet.
//!
//! The header blocks of each direction form one zlib stream. Ours are stored without compression, which every inflater
//! reads. As in upstream's spdystream, there is no flow control.

mod headers;

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt as _};

pub use self::headers::{HEADER_BLOCK_BYTES_MAX, HeaderReader};

/// The length of every frame's head.
pub const HEAD_BYTES: usize = 8;
/// The longest payload that is read.
pub const PAYLOAD_BYTES_MAX: usize = 1 << 20;

const VERSION: u32 = 3;
const CONTROL_BIT: u32 = 1 << 31;
const REFUSED_STREAM: u32 = 3;

/// The types of control frames.
pub mod kind {
    pub const SYN_STREAM: u16 = 1;
    pub const SYN_REPLY: u16 = 2;
    pub const RST_STREAM: u16 = 3;
    pub const SETTINGS: u16 = 4;
    pub const PING: u16 = 6;
    pub const GOAWAY: u16 = 7;
    pub const HEADERS: u16 = 8;
}

/// Why a frame cannot be read.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    #[error("SPDY frame of {0} bytes, more than {PAYLOAD_BYTES_MAX}")]
    TooLong(usize),
    #[error("SPDY frame of version {0}")]
    Version(u32),
    #[error("SPDY frame of type {kind} is {length} bytes")]
    Truncated { kind: u16, length: usize },
}

/// A received frame. Header blocks are still compressed, and empty if the frame is too short for one.
#[derive(Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Frame {
    Data {
        stream: u32,
        is_last: bool,
        bytes: Vec<u8>,
    },
    Open {
        stream: u32,
        is_last: bool,
        headers: Vec<u8>,
    },
    Reply(u32),
    Headers(Vec<u8>),
    Reset(u32),
    Ping(u32),
    GoAway,
    /// Settings, a window update, or a type that the protocol says to ignore.
    Other(u16),
}

/// The first eight bytes of a frame.
#[derive(Clone, Copy, Debug)]
pub struct Head([u8; HEAD_BYTES]);

impl Head {
    /// # Errors
    /// The frame is too long, or of another version.
    pub fn read(bytes: [u8; HEAD_BYTES]) -> Result<Self, Error> {
        let head = Self(bytes);
        let (first, length) = (head.first_word(), head.payload_bytes());
        let version = (first & !CONTROL_BIT) >> 16;
        if length > PAYLOAD_BYTES_MAX {
            Err(Error::TooLong(length))
        } else if first & CONTROL_BIT != 0 && version != VERSION {
            Err(Error::Version(version))
        } else {
            Ok(head)
        }
    }

    /// The head as it was received.
    pub fn bytes(self) -> [u8; HEAD_BYTES] {
        self.0
    }

    /// A data frame's stream, or a control frame's bit, version and type.
    fn first_word(self) -> u32 {
        let [a, b, c, d, ..] = self.0;
        u32::from_be_bytes([a, b, c, d])
    }

    /// The number of bytes that follow.
    pub fn payload_bytes(self) -> usize {
        let [.., a, b, c] = self.0;
        u32::from_be_bytes([0, a, b, c]) as usize
    }

    /// # Errors
    /// The payload is too short for the frame's type.
    pub fn with_payload(self, bytes: Vec<u8>) -> Result<Frame, Error> {
        let [_, _, _, _, flags, ..] = self.0;
        let (first, is_last) = (self.first_word(), flags & 1 == 1);
        if first & CONTROL_BIT == 0 {
            return Ok(Frame::Data {
                stream: first,
                is_last,
                bytes,
            });
        }
        let (kind, length) = ((first & 0xffff) as u16, bytes.len());
        let number = bytes.first_chunk().map(|number| u32::from_be_bytes(*number));
        let number = number.ok_or(Error::Truncated { kind, length });
        let block = |start: usize| bytes.get(start..).unwrap_or_default().to_vec();
        Ok(match kind {
            kind::SYN_STREAM => Frame::Open {
                stream: number? & !CONTROL_BIT,
                is_last,
                headers: block(10),
            },
            kind::SYN_REPLY => Frame::Reply(number? & !CONTROL_BIT),
            kind::HEADERS => Frame::Headers(block(4)),
            kind::RST_STREAM => Frame::Reset(number? & !CONTROL_BIT),
            kind::PING => Frame::Ping(number?),
            kind::GOAWAY => Frame::GoAway,
            other => Frame::Other(other),
        })
    }
}

/// Reads the head and the payload of the next frame.
///
/// # Errors
/// The connection has ended, or the head is invalid.
pub async fn receive(from: &mut (impl AsyncRead + Unpin)) -> io::Result<(Head, Vec<u8>)> {
    let mut head = [0; HEAD_BYTES];
    from.read_exact(&mut head).await?;
    let head = Head::read(head).map_err(io::Error::other)?;
    let mut payload = vec![0; head.payload_bytes()];
    from.read_exact(&mut payload).await?;
    Ok((head, payload))
}

/// Opens a stream. `is_first` says that the session has not sent a header block yet.
pub fn open(stream: u32, headers: &[(&str, &str)], is_first: bool) -> Vec<u8> {
    let payload = [
        &stream.to_be_bytes()[..],
        &[0; 6],
        &header_block(headers, is_first),
    ];
    control(kind::SYN_STREAM, false, &payload.concat())
}

/// Accepts a stream. `is_first` is as for [`open`].
pub fn reply(stream: u32, is_first: bool) -> Vec<u8> {
    let payload = [&stream.to_be_bytes()[..], &header_block(&[], is_first)];
    control(kind::SYN_REPLY, false, &payload.concat())
}

/// Refuses a stream.
pub fn refusal(stream: u32) -> Vec<u8> {
    let payload = [stream, REFUSED_STREAM].map(u32::to_be_bytes);
    control(kind::RST_STREAM, false, payload.as_flattened())
}

/// A ping, or the answer to one. Clients use odd numbers, and servers even ones.
pub fn ping(id: u32) -> Vec<u8> {
    control(kind::PING, false, &id.to_be_bytes())
}

/// Bytes of a stream.
pub fn data(stream: u32, is_last: bool, bytes: &[u8]) -> Vec<u8> {
    frame(stream & !CONTROL_BIT, is_last, bytes)
}

/// A control frame of any [`kind`].
pub fn control(kind: u16, is_last: bool, payload: &[u8]) -> Vec<u8> {
    frame(CONTROL_BIT | (VERSION << 16) | u32::from(kind), is_last, payload)
}

/// A text after its length, as header blocks and the protocol's dictionary hold it.
pub fn with_length(text: &str) -> Vec<u8> {
    [&(text.len() as u32).to_be_bytes()[..], text.as_bytes()].concat()
}

/// A deflate block of less than 64 KiB without compression.
pub fn stored(bytes: &[u8]) -> Vec<u8> {
    let length = bytes.len() as u16;
    [&[0][..], &length.to_le_bytes(), &(!length).to_le_bytes(), bytes].concat()
}

fn frame(first: u32, is_last: bool, payload: &[u8]) -> Vec<u8> {
    let second = (u32::from(is_last) << 24) | payload.len() as u32;
    [&first.to_be_bytes()[..], &second.to_be_bytes(), payload].concat()
}

fn header_block(headers: &[(&str, &str)], is_first: bool) -> Vec<u8> {
    let mut plain = (headers.len() as u32).to_be_bytes().to_vec();
    plain.extend(
        headers
            .iter()
            .flat_map(|(name, value)| [*name, *value])
            .flat_map(with_length),
    );
    let zlib_head: &[u8] = if is_first { &[0x78, 0x01] } else { &[] };
    // The empty block makes the reader hand out what it has.
    [zlib_head, &stored(&plain), &stored(&[])].concat()
}
