//! Reads a port-forward client's frames of [`keelson_base::spdy`], with their compressed header blocks.

use flate2::{Decompress, FlushDecompress};
use keelson_base::spdy::{self, Head, stored, with_length};
use std::io;

const HEADER_BLOCK_BYTES_MAX: usize = 16 * 1024;

/// The protocol's zlib dictionary: these words, each after its length, and then the text.
const DICTIONARY_WORDS: &str = "options,head,post,put,delete,trace,accept,accept-charset,accept-encoding,\
    accept-language,accept-ranges,age,allow,authorization,cache-control,connection,content-base,content-encoding,\
    content-language,content-length,content-location,content-md5,content-range,content-type,date,etag,expect,\
    expires,from,host,if-match,if-modified-since,if-none-match,if-range,if-unmodified-since,last-modified,location,\
    max-forwards,pragma,proxy-authenticate,proxy-authorization,range,referer,retry-after,server,te,trailer,\
    transfer-encoding,upgrade,user-agent,vary,via,warning,www-authenticate,method,get,status,200 OK,version,\
    HTTP/1.1,url,public,set-cookie,keep-alive,origin";
const DICTIONARY_TEXT: &str = "100101201202205206300302303304305306307402405406407408409410411412413414415416417\
    502504505203 Non-Authoritative Information204 No Content301 Moved Permanently400 Bad Request401 Unauthorized\
    403 Forbidden404 Not Found500 Internal Server Error501 Not Implemented503 Service Unavailable\
    Jan Feb Mar Apr May Jun Jul Aug Sept Oct Nov Dec 00:00:00 Mon, Tue, Wed, Thu, Fri, Sat, Sun, GMT\
    chunked,text/html,image/png,image/jpg,image/gif,application/xml,application/xhtml+xml,text/plain,\
    text/javascript,publicprivatemax-age=gzip,deflate,sdchcharset=utf-8charset=iso-8859-1,utf-,*,enq=0.";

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
pub(super) struct Codec {
    inflater: Decompress,
    has_read: bool,
    has_written: bool,
}

impl Codec {
    /// Not every backend of flate2 takes a dictionary. Inflating it first has the same effect.
    pub(super) fn new() -> io::Result<Self> {
        let mut codec = Self {
            inflater: Decompress::new(false),
            has_read: false,
            has_written: false,
        };
        let mut dictionary: Vec<u8> = DICTIONARY_WORDS.split(',').flat_map(with_length).collect();
        dictionary.extend_from_slice(DICTIONARY_TEXT.as_bytes());
        codec.inflate(&stored(&dictionary))?;
        Ok(codec)
    }

    pub(super) fn read(&mut self, head: Head, payload: Vec<u8>) -> io::Result<Frame> {
        Ok(match head.with_payload(payload).map_err(io::Error::other)? {
            spdy::Frame::Open {
                stream,
                is_last,
                headers,
            } => Frame::Open(opening(stream, is_last, &self.header_block(&headers)?)?),
            spdy::Frame::Headers(headers) => self.header_block(&headers).map(|_| Frame::Other)?,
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

    fn header_block(&mut self, compressed: &[u8]) -> io::Result<Vec<u8>> {
        let zlib_head = match (std::mem::replace(&mut self.has_read, true), compressed.get(1)) {
            (true, _) => 0,
            // The dictionary's checksum follows.
            (false, Some(flags)) if flags & 0x20 != 0 => 6,
            (false, _) => 2,
        };
        self.inflate(compressed.get(zlib_head..).ok_or_else(malformed)?)
    }

    fn inflate(&mut self, mut input: &[u8]) -> io::Result<Vec<u8>> {
        let mut output = Vec::with_capacity(HEADER_BLOCK_BYTES_MAX);
        loop {
            let (read, written) = (self.inflater.total_in(), output.len());
            self.inflater
                .decompress_vec(input, &mut output, FlushDecompress::Sync)
                .map_err(io::Error::other)?;
            let consumed = usize::try_from(self.inflater.total_in() - read).map_err(io::Error::other)?;
            input = &input[consumed..];
            if consumed == 0 && output.len() == written {
                let is_whole = input.is_empty() && written < HEADER_BLOCK_BYTES_MAX;
                return is_whole.then_some(output).ok_or_else(malformed);
            }
        }
    }
}

fn opening(stream: u32, is_last: bool, block: &[u8]) -> io::Result<Opening> {
    let mut found = Opening {
        stream,
        is_last,
        ..Opening::default()
    };
    let mut rest = block.get(4..).ok_or_else(malformed)?;
    for _ in 0..number(block)? {
        let (name, value) = (take_text(&mut rest)?, take_text(&mut rest)?);
        match name.as_str() {
            "streamtype" => found.kind = value,
            "port" => found.port = value.parse().ok(),
            "requestid" => found.request = value,
            _ => {}
        }
    }
    Ok(found)
}

fn take_text(rest: &mut &[u8]) -> io::Result<String> {
    let all = *rest;
    let length = number(all)? as usize;
    let (text, after) = all[4..].split_at_checked(length).ok_or_else(malformed)?;
    *rest = after;
    Ok(String::from_utf8_lossy(text).into_owned())
}

fn number(bytes: &[u8]) -> io::Result<u32> {
    let first = bytes.first_chunk::<4>().ok_or_else(malformed)?;
    Ok(u32::from_be_bytes(*first))
}

fn malformed() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "malformed or oversized SPDY frame")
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
        let mut codec = Codec::new().unwrap();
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
            assert!(
                read(&mut Codec::new().unwrap(), &whole[..length]).is_err(),
                "{length}"
            );
        }
        assert!(Head::read([0, 0, 0, 1, 0, 0xff, 0xff, 0xff]).is_err());
        let large = stored(&[0; HEADER_BLOCK_BYTES_MAX + 1]);
        assert!(Codec::new().unwrap().inflate(&large).is_err());
    }
}
