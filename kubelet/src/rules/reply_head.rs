//! Makes hyper read the head of a probe's HTTP/1 reply as Go's client does. Pure.
//!
//! Go accepts any version number, and a space in a header's name, but no header line without a colon.

/// The length of `HTTP/1.1 200`.
const STATUS_END: usize = 12;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed MIME header: missing colon")]
pub(crate) struct MissingColon;

/// Follows the bytes of one connection's replies.
#[derive(Default)]
pub(crate) struct Scanner {
    /// The start of the current status line.
    status: [u8; STATUS_END],
    line: usize,
    column: usize,
    /// The current line has a colon, or continues the one before it.
    is_valid: bool,
    is_body: bool,
}

impl Scanner {
    /// Checks the next bytes, and rewrites an unknown version to 1.1.
    pub fn scan(&mut self, bytes: &mut [u8]) -> Result<(), MissingColon> {
        for byte in bytes {
            match *byte {
                _ if self.is_body => break,
                b'\r' => {}
                b'\n' => self.end_line()?,
                _ => self.advance(byte),
            }
        }
        Ok(())
    }

    fn advance(&mut self, byte: &mut u8) {
        if self.line == 0 && self.column < STATUS_END {
            self.status[self.column] = *byte;
            let is_version = self.column == 5 || (self.column == 7 && &self.status[5..8] != b"1.0");
            if is_version && byte.is_ascii_digit() {
                *byte = b'1';
            }
        }
        self.is_valid |= *byte == b':' || (self.column == 0 && matches!(*byte, b' ' | b'\t'));
        self.column += 1;
    }

    fn end_line(&mut self) -> Result<(), MissingColon> {
        if self.column == 0 {
            // Another head follows an informational reply.
            self.is_body = self.status[9] != b'1' || &self.status[9..] == b"101";
            self.line = 0;
        } else if self.line == 0 || self.is_valid {
            self.line += 1;
        } else {
            return Err(MissingColon);
        }
        (self.column, self.is_valid) = (0, false);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Scans byte by byte, since a read can end anywhere.
    fn scan(reply: &str) -> Result<String, MissingColon> {
        let (mut bytes, mut scanner) = (reply.as_bytes().to_vec(), Scanner::default());
        bytes.chunks_mut(1).try_for_each(|chunk| scanner.scan(chunk))?;
        Ok(String::from_utf8(bytes).unwrap())
    }

    #[test]
    fn rewrites_only_unknown_versions() {
        for (version, read) in [("1.0", "1.0"), ("1.1", "1.1"), ("2.0", "1.1"), ("1.7", "1.1")] {
            let reply = |version| format!("HTTP/{version} 200 OK\r\n\r\nHTTP/2.0");
            assert_eq!(scan(&reply(version)), Ok(reply(read)));
        }
    }

    #[test]
    fn requires_a_colon_in_header_lines_only() {
        assert!(scan("HTTP/1.1 200 OK\r\nA: b\r\n c\r\n\r\nno\ncolon\n").is_ok());
        assert_eq!(scan("HTTP/1.1 200 OK\nno colon\n\n"), Err(MissingColon));
        assert_eq!(
            scan("HTTP/1.1 100 Go\n\nHTTP/1.1 200 OK\nno colon\n\n"),
            Err(MissingColon)
        );
    }
}
