//! The CRI log format: `TIME STREAM TAG MESSAGE`, where the tag `P` marks output that did not end in a newline.

/// One line of a container's log file.
pub struct Record<'a> {
    pub time: &'a [u8],
    pub stream: &'a [u8],
    /// Exactly the bytes that the container wrote.
    pub message: &'a [u8],
}

/// Parses a line that still has its trailing newline.
pub fn parse(line: &[u8]) -> Option<Record<'_>> {
    let mut fields = line.splitn(4, |byte| *byte == b' ');
    let (time, stream, tag, text) = (fields.next()?, fields.next()?, fields.next()?, fields.next()?);
    let is_partial = tag.split(|byte| *byte == b':').next() == Some(b"P");
    let message = text.strip_suffix(b"\n").filter(|_| is_partial).unwrap_or(text);
    Some(Record {
        time,
        stream,
        message,
    })
}
