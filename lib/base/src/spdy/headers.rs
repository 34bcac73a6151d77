//! Reads the compressed header blocks of one direction of a session.

use std::io;

use flate2::{Decompress, FlushDecompress};

use super::{stored, with_length};

/// A header block must be shorter than this once it is inflated.
pub const HEADER_BLOCK_BYTES_MAX: usize = 16 * 1024;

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

/// The compression state of one direction. It must get every header block, in order.
#[derive(Debug)]
pub struct HeaderReader {
    inflater: Decompress,
    has_read: bool,
}

impl Default for HeaderReader {
    /// Not every backend of flate2 takes a dictionary. Inflating it first has the same effect.
    fn default() -> Self {
        let mut reader = Self {
            inflater: Decompress::new(false),
            has_read: false,
        };
        let mut dictionary: Vec<u8> = DICTIONARY_WORDS.split(',').flat_map(with_length).collect();
        dictionary.extend_from_slice(DICTIONARY_TEXT.as_bytes());
        let inflated = reader.inflate(&stored(&dictionary));
        inflated.expect("the dictionary is one valid block");
        reader
    }
}

impl HeaderReader {
    /// Returns the names and values of the next block.
    ///
    /// # Errors
    /// The block is malformed or too long.
    pub fn read(&mut self, compressed: &[u8]) -> io::Result<Vec<(String, String)>> {
        let zlib_head = match (std::mem::replace(&mut self.has_read, true), compressed.get(1)) {
            (true, _) => 0,
            // The dictionary's checksum follows.
            (false, Some(flags)) if flags & 0x20 != 0 => 6,
            (false, _) => 2,
        };
        let block = self.inflate(compressed.get(zlib_head..).ok_or_else(malformed)?)?;
        let (count, mut rest) = (number(&block)?, &block[4..]);
        (0..count)
            .map(|_| Ok((take_text(&mut rest)?, take_text(&mut rest)?)))
            .collect()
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
