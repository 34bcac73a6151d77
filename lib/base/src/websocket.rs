//! The server's side of an accepted WebSocket, with its closing handshake (RFC 6455).
//!
//! Whichever side ends first, the other one loses nothing that was sent before. A client's Close is answered after the
//! session has passed on its input. After the server's Close, the socket stays open until the client answers, because
//! data that arrives at a closed socket resets the connection and discards the output that is still under way.

mod frames;

use std::fmt::Display;
use std::io;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use self::frames::{Frame, ReadError, Reader, Received};

/// How long after the client's last message the answer to its Close waits for the session to end. Clients look for
/// the effect of their input, such as an uploaded file, as soon as they have the answer.
const ANSWER_DELAY_MAX: Duration = Duration::from_secs(2);
/// How long a session may go on after its client has left.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a client may be silent during the closing handshake.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a client that keeps sending, as kubectl does with pings, may take to read up to the server's Close.
const LINGER_MAX: Duration = Duration::from_secs(600);
/// Further pings get no answer while the client does not read.
const PONGS_QUEUED: usize = 16;

/// The client's text and binary messages. They end when it leaves.
pub type Input = mpsc::Receiver<Vec<u8>>;

/// Sends messages to the client, and waits while it is slow. Once it has left, they are discarded.
#[derive(Clone, Debug)]
pub struct Output(mpsc::Sender<Frame>);

impl Output {
    pub async fn binary(&self, payload: &[u8]) {
        _ = self.0.send(Frame::binary(payload)).await;
    }

    pub async fn text(&self, payload: &str) {
        _ = self.0.send(Frame::text(payload)).await;
    }

    /// Returns when a Close has been written, or writing has failed. Only the first one is sent.
    async fn close(&self, frame: Frame) {
        _ = self.0.send(frame).await;
        self.0.closed().await;
    }
}

/// What the reader has seen of the client.
#[derive(Default)]
struct Client {
    has_left: AtomicBool,
    sent_frame: Notify,
}

/// Runs a session on an upgraded connection and then closes it: with the code 1000, or with 1011 and the session's error.
///
/// When its input ends, the session should pass on what it has received, and return.
pub async fn serve<S, F, E>(socket: S, message_bytes_max: usize, session: impl FnOnce(Input, Output) -> F)
where
    S: AsyncRead + AsyncWrite,
    F: Future<Output = Result<(), E>>,
    E: Display,
{
    let (reader, writer) = tokio::io::split(socket);
    let (messages, input) = mpsc::channel(1);
    let (frames, queued_frames) = mpsc::channel(1);
    let (pongs, queued_pongs) = mpsc::channel(PONGS_QUEUED);
    let (client, output) = (Client::default(), Output(frames));
    let reader = Reader::new(BufReader::new(reader), message_bytes_max);
    let session = session(input, output.clone());
    let session = async {
        session.await.map_or_else(
            |error| {
                tracing::debug!(%error, "WebSocket session failed");
                Frame::close(frames::INTERNAL_ERROR, &error.to_string())
            },
            |()| Frame::close(frames::NORMAL, ""),
        )
    };
    let writing = async {
        if let Err(error) = write(writer, queued_frames, queued_pongs, &client).await {
            tracing::debug!(%error, "cannot write to a WebSocket client");
        }
        std::future::pending().await
    };
    tokio::select! {
        () = supervise(read(reader, messages, pongs, &client), session, &output, &client) => {}
        () = writing => {}
    }
}

/// Waits for the first side to end, and completes the closing handshake.
async fn supervise(
    reading: impl Future<Output = (Frame, Instant)>,
    session: impl Future<Output = Frame>,
    output: &Output,
    client: &Client,
) {
    let (mut reading, mut session) = (pin!(reading), pin!(session));
    let unreachable = async {
        output.0.closed().await;
        // The client's last input may still be unread.
        sleep(DELIVERY_TIMEOUT).await;
    };
    tokio::select! {
        (answer, last_message) = &mut reading => {
            let has_ended = timeout_at(last_message + ANSWER_DELAY_MAX, &mut session).await.is_ok();
            let delivery = async {
                if !has_ended && timeout(DELIVERY_TIMEOUT, session).await.is_err() {
                    tracing::debug!("ending a WebSocket session that outlasts its client");
                }
            };
            _ = tokio::join!(timeout(CLOSE_TIMEOUT, output.close(answer)), delivery);
        }
        close = &mut session => {
            let silence = async {
                output.close(close.clone()).await;
                while timeout(CLOSE_TIMEOUT, client.sent_frame.notified()).await.is_ok() {}
            };
            tokio::select! {
                _ = reading => {}
                _ = timeout(LINGER_MAX, silence) => return,
            }
            // The client's Close may have crossed the server's.
            _ = timeout(CLOSE_TIMEOUT, output.close(close)).await;
        }
        () = unreachable => {}
    }
}

/// Reads until the client leaves. Returns the Close that answers it, and the time of its last message.
async fn read(
    mut reader: Reader<impl AsyncRead + Unpin>,
    messages: mpsc::Sender<Vec<u8>>,
    pongs: mpsc::Sender<Frame>,
    client: &Client,
) -> (Frame, Instant) {
    let mut last_message = Instant::now();
    let answer = loop {
        match reader.next().await {
            Ok(Received::Message(message)) => {
                // A session that takes no more input may still have output.
                _ = messages.send(message).await;
                last_message = Instant::now();
            }
            Ok(Received::Ping(payload)) => _ = pongs.try_send(Frame::pong(&payload)),
            Ok(Received::Other) => {}
            // As upstream, whatever the client's code.
            Ok(Received::Close) | Err(ReadError::Io(_)) => break Frame::close(frames::NORMAL, ""),
            Err(error @ ReadError::Malformed) => {
                break Frame::close(frames::PROTOCOL_ERROR, &error.to_string());
            }
            Err(error @ ReadError::TooLarge(_)) => break Frame::close(frames::TOO_LARGE, &error.to_string()),
        }
        client.sent_frame.notify_one();
    };
    client.has_left.store(true, Ordering::Relaxed);
    (answer, last_message)
}

/// Writes up to the first Close, and then ends the sending half for clients that wait for that.
async fn write(
    writer: impl AsyncWrite,
    mut frames: mpsc::Receiver<Frame>,
    mut pongs: mpsc::Receiver<Frame>,
    client: &Client,
) -> io::Result<()> {
    let mut writer = pin!(writer);
    loop {
        let frame = tokio::select! {
            biased;
            Some(pong) = pongs.recv() => pong,
            Some(frame) = frames.recv() => frame,
            else => return Ok(()),
        };
        if frame.is_message() && client.has_left.load(Ordering::Relaxed) {
            continue;
        }
        writer.write_all(frame.bytes()).await?;
        writer.flush().await?;
        if frame.is_close() {
            return writer.shutdown().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use tokio::io::{AsyncReadExt, DuplexStream};
    use tokio::task::JoinHandle;

    use super::frames::tests::masked;
    use super::*;

    const CLOSE_NORMAL: [u8; 4] = [0x88, 2, 0x03, 0xe8];

    fn start<F, E>(
        session: impl FnOnce(Input, Output) -> F + Send + 'static,
    ) -> (DuplexStream, JoinHandle<()>)
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Display + 'static,
    {
        let (client, server) = tokio::io::duplex(1024);
        (client, tokio::spawn(serve(server, 100, session)))
    }

    async fn read_all(client: &mut DuplexStream) -> Vec<u8> {
        let mut bytes = Vec::new();
        client.read_to_end(&mut bytes).await.unwrap();
        bytes
    }

    async fn ignore_input(mut input: Input, _: Output) -> Result<(), Infallible> {
        while input.recv().await.is_some() {}
        Ok(())
    }

    #[tokio::test]
    async fn answers_pings_and_any_close() {
        for payload in [&b""[..], b"\x03\xe8", b"\x03\xe9bye"] {
            let (mut client, server) = start(ignore_input);
            let sent = [masked(0x89, b"a"), masked(0x89, b"b"), masked(0x88, payload)];
            client.write_all(&sent.concat()).await.unwrap();
            let expected = [&b"\x8a\x01a\x8a\x01b"[..], &CLOSE_NORMAL].concat();
            assert_eq!(read_all(&mut client).await, expected);
            server.await.unwrap();
        }
    }

    #[tokio::test]
    async fn answers_close_while_a_slow_session_still_takes_its_input() {
        let (release, released) = tokio::sync::oneshot::channel();
        let (report, delivered) = tokio::sync::oneshot::channel();
        let (mut client, _) = start(async |mut input: Input, output: Output| {
            released.await.unwrap();
            output.binary(b"discarded").await;
            report.send([input.recv().await, input.recv().await]).unwrap();
            Ok::<_, Infallible>(())
        });
        let sent = [masked(0x82, b"last"), masked(0x88, b"")];
        client.write_all(&sent.concat()).await.unwrap();
        assert_eq!(read_all(&mut client).await, CLOSE_NORMAL);
        release.send(()).unwrap();
        assert_eq!(delivered.await.unwrap(), [Some(b"last".to_vec()), None]);
    }

    #[tokio::test]
    async fn keeps_reading_after_its_close_until_the_client_answers() {
        let (mut client, server) = start(async |_, output: Output| {
            output.text("end").await;
            Ok::<_, Infallible>(())
        });
        let expected = [&b"\x81\x03end"[..], &CLOSE_NORMAL].concat();
        assert_eq!(read_all(&mut client).await, expected);
        // More than the connection buffers.
        for _ in 0..1024 {
            client.write_all(&masked(0x82, b"late")).await.unwrap();
        }
        assert!(!server.is_finished());
        client.write_all(&masked(0x88, b"")).await.unwrap();
        server.await.unwrap();
    }

    #[tokio::test]
    async fn close_code_names_the_failure() {
        let (mut client, _) = start(async |_, _| Err("cut"));
        assert_eq!(read_all(&mut client).await, b"\x88\x05\x03\xf3cut");
        for (sent, code) in [(masked(0x83, b""), 1002_u16), (masked(0x82, &[0; 101]), 1009)] {
            let (mut client, _) = start(ignore_input);
            client.write_all(&sent).await.unwrap();
            assert_eq!(read_all(&mut client).await[2..4], code.to_be_bytes());
        }
    }
}
