//! WebSocket frames without extensions, as a server reads and writes them (RFC 6455, section 5).
//!
//! tungstenite does not fit: it ends a session at a text frame that is not UTF-8, which upstream passes on as input.

use tokio::io::{AsyncRead, AsyncReadExt};

pub(super) const NORMAL: u16 = 1000;
pub(super) const PROTOCOL_ERROR: u16 = 1002;
pub(super) const TOO_LARGE: u16 = 1009;
pub(super) const INTERNAL_ERROR: u16 = 1011;

const FIN: u8 = 0x80;
const MASKED: u8 = 0x80;
const CONTINUATION: u8 = 0;
const TEXT: u8 = 1;
const BINARY: u8 = 2;
const CLOSE: u8 = 8;
const PING: u8 = 9;
const PONG: u8 = 10;
/// The largest length that fits the head's second byte, and the limit of control frames.
const SHORT_BYTES_MAX: usize = 125;
const LENGTH_16: u8 = 126;
const LENGTH_64: u8 = 127;

/// An encoded frame for the client.
#[derive(Clone)]
pub(super) struct Frame(Vec<u8>);

impl Frame {
    fn new(opcode: u8, payload: &[u8]) -> Self {
        let length = (payload.len() as u64).to_be_bytes();
        let (short, extended) = match payload.len() {
            0..=SHORT_BYTES_MAX => (length[7], &[][..]),
            126..=0xffff => (LENGTH_16, &length[6..]),
            _ => (LENGTH_64, &length[..]),
        };
        Self([&[FIN | opcode, short], extended, payload].concat())
    }

    pub(super) fn binary(payload: &[u8]) -> Self {
        Self::new(BINARY, payload)
    }

    pub(super) fn text(payload: &str) -> Self {
        Self::new(TEXT, payload.as_bytes())
    }

    pub(super) fn pong(payload: &[u8]) -> Self {
        Self::new(PONG, payload)
    }

    /// A reason that does not fit is shortened.
    pub(super) fn close(code: u16, reason: &str) -> Self {
        let reason = &reason.as_bytes()[..reason.floor_char_boundary(SHORT_BYTES_MAX - size_of::<u16>())];
        Self::new(CLOSE, &[&code.to_be_bytes(), reason].concat())
    }

    pub(super) fn is_message(&self) -> bool {
        matches!(self.0[0] & !FIN, TEXT | BINARY)
    }

    pub(super) fn is_close(&self) -> bool {
        self.0[0] & !FIN == CLOSE
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.0
    }
}

/// What a client's frame amounts to.
#[derive(Debug, PartialEq)]
pub(super) enum Received {
    /// As upstream, text need not be UTF-8.
    Message(Vec<u8>),
    Ping(Vec<u8>),
    Close,
    /// A pong, or a fragment that does not complete its message.
    Other,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum ReadError {
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error("malformed frame")]
    Malformed,
    #[error("a message is larger than {0} bytes")]
    TooLarge(usize),
}

pub(super) struct Reader<R> {
    source: R,
    message_bytes_max: usize,
    /// The fragments of an unfinished message.
    partial: Option<Vec<u8>>,
}

impl<R: AsyncRead + Unpin> Reader<R> {
    pub(super) fn new(source: R, message_bytes_max: usize) -> Self {
        Self {
            source,
            message_bytes_max,
            partial: None,
        }
    }

    /// Reads one frame. The reader is unusable after an error or a cancellation.
    pub(super) async fn next(&mut self) -> Result<Received, ReadError> {
        let [first, second] = self.source.read_u16().await?.to_be_bytes();
        if second & MASKED == 0 {
            return Err(ReadError::Malformed);
        }
        let length = match second & !MASKED {
            LENGTH_16 => self.source.read_u16().await?.into(),
            LENGTH_64 => self.source.read_u64().await?,
            short => short.into(),
        };
        // A reserved bit makes the opcode unknown.
        let (is_final, opcode) = (first & FIN != 0, first & !FIN);
        match (opcode, self.partial.is_some()) {
            (TEXT | BINARY, false) | (CONTINUATION, true) => {
                let start = self.partial.take().unwrap_or_default();
                if length > (self.message_bytes_max - start.len()) as u64 {
                    return Err(ReadError::TooLarge(self.message_bytes_max));
                }
                let message = self.append_payload(start, length).await?;
                if is_final {
                    return Ok(Received::Message(message));
                }
                self.partial = Some(message);
                Ok(Received::Other)
            }
            (CLOSE | PING | PONG, _) if is_final && length <= SHORT_BYTES_MAX as u64 => {
                let payload = self.append_payload(Vec::new(), length).await?;
                Ok(match opcode {
                    CLOSE => Received::Close,
                    PING => Received::Ping(payload),
                    _ => Received::Other,
                })
            }
            _ => Err(ReadError::Malformed),
        }
    }

    /// Memory grows with the bytes that arrive, not with the announced length.
    async fn append_payload(&mut self, mut bytes: Vec<u8>, length: u64) -> std::io::Result<Vec<u8>> {
        let (mask, start) = (self.source.read_u32().await?.to_be_bytes(), bytes.len());
        if (&mut self.source).take(length).read_to_end(&mut bytes).await? as u64 != length {
            return Err(std::io::ErrorKind::UnexpectedEof.into());
        }
        let (words, rest) = bytes[start..].as_chunks_mut();
        for word in words {
            *word = (u32::from_ne_bytes(*word) ^ u32::from_ne_bytes(mask)).to_ne_bytes();
        }
        rest.iter_mut().zip(mask).for_each(|(byte, key)| *byte ^= key);
        Ok(bytes)
    }
}

#[cfg(test)]
mod generated_tests;

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// A client's frame with a short payload.
    pub(crate) fn masked(first: u8, payload: &[u8]) -> Vec<u8> {
        let mask = [0x37, 0xfa, 0x21, 0x3d];
        let payload = payload
            .iter()
            .zip(mask.iter().cycle())
            .map(|(byte, key)| byte ^ key);
        let head = [first, MASKED | payload.size_hint().0 as u8];
        head.into_iter().chain(mask).chain(payload).collect()
    }

    /// Everything up to the first error, with messages of at most eight bytes.
    async fn read(frames: &[Vec<u8>]) -> (Vec<Received>, ReadError) {
        let bytes = frames.concat();
        let (mut reader, mut received) = (Reader::new(bytes.as_slice(), 8), Vec::new());
        loop {
            match reader.next().await {
                Ok(Received::Other) => {}
                Ok(one) => received.push(one),
                Err(error) => return (received, error),
            }
        }
    }

    #[tokio::test]
    async fn joins_fragments_around_control_frames() {
        let frames = [
            masked(TEXT, b"\xffbcde"),
            masked(FIN | PING, b"p"),
            masked(FIN | PONG, b""),
            masked(FIN | CONTINUATION, b"fgh"),
            masked(FIN | BINARY, b""),
            masked(FIN | CLOSE, b""),
        ];
        let expected = [
            Received::Ping(b"p".into()),
            Received::Message(b"\xffbcdefgh".into()),
            Received::Message(Vec::new()),
            Received::Close,
        ];
        assert_eq!(read(&frames).await.0, expected);
    }

    #[tokio::test]
    async fn refuses_malformed_frames() {
        for frames in [
            vec![vec![FIN | BINARY, 0]],
            vec![masked(FIN | 0x40 | BINARY, b"")],
            vec![masked(FIN | CONTINUATION, b"")],
            vec![masked(BINARY, b""), masked(FIN | BINARY, b"")],
            vec![masked(PING, b"")],
            vec![vec![FIN | PING, MASKED | LENGTH_16, 0, 126]],
        ] {
            let (received, error) = read(&frames).await;
            assert!(
                received.is_empty() && matches!(error, ReadError::Malformed),
                "{frames:?}"
            );
        }
    }

    #[tokio::test]
    async fn limits_the_sum_of_fragments() {
        for frames in [
            [masked(BINARY, b"12345"), masked(FIN | CONTINUATION, b"6789")],
            [vec![FIN | BINARY, MASKED | LENGTH_64], vec![0xff; 8]],
        ] {
            assert!(matches!(read(&frames).await.1, ReadError::TooLarge(8)));
        }
    }

    #[tokio::test]
    async fn drops_a_truncated_message() {
        let frame = masked(FIN | BINARY, b"12345");
        for length in 0..frame.len() {
            let (received, error) = read(&[frame[..length].to_vec()]).await;
            assert!(received.is_empty() && matches!(error, ReadError::Io(_)));
        }
    }

    #[test]
    fn shortens_a_close_reason_between_characters() {
        let frame = Frame::close(INTERNAL_ERROR, &"é".repeat(100));
        assert_eq!(str::from_utf8(&frame.bytes()[4..]), Ok("é".repeat(61).as_str()));
    }
}
