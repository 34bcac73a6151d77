//! The stream over sockets that count their calls, or take nothing.

use std::sync::atomic::{AtomicUsize, Ordering};

use keelson_base::tls::{Offer, server_config};
use keelson_base::{any_client, self_signed};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio_rustls::{TlsAcceptor, TlsConnector, client};

use super::*;
use crate::handlers::streams::any_server;

/// One side of a pipe, with what went through it: calls and bytes.
#[derive(Debug)]
struct Counting {
    pipe: DuplexStream,
    calls: Arc<AtomicUsize>,
    bytes: Arc<AtomicUsize>,
}

impl AsyncRead for Counting {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.pipe).poll_read(cx, into)
    }
}

impl AsyncWrite for Counting {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored_of(cx, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored_of(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.pipe).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.pipe).poll_shutdown(cx)
    }
}

impl Counting {
    fn poll_write_vectored_of(
        &mut self,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.pipe).poll_write_vectored(cx, slices))?;
        self.calls.fetch_add(1, Ordering::Relaxed);
        self.bytes.fetch_add(written, Ordering::Relaxed);
        Poll::Ready(Ok(written))
    }
}

struct Pair {
    server: Coalesced<Counting>,
    client: client::TlsStream<DuplexStream>,
    calls: Arc<AtomicUsize>,
    bytes: Arc<AtomicUsize>,
}

/// Both ends of a connection; the pipe takes this many bytes before its reader does.
async fn pair(room: usize) -> Pair {
    let (near, far) = tokio::io::duplex(room);
    let (calls, bytes) = <(Arc<AtomicUsize>, Arc<AtomicUsize>)>::default();
    let near = Counting {
        pipe: near,
        calls: calls.clone(),
        bytes: bytes.clone(),
    };
    let certificate = self_signed::certificate(vec!["localhost".to_owned()]).unwrap();
    let config = server_config(certificate, any_client(), &["h2", "http/1.1"], &Offer::default());
    let acceptor = TlsAcceptor::from(config.unwrap());
    let connector = TlsConnector::from(any_server().unwrap());
    let name = ServerName::try_from("localhost").unwrap();
    let (server, client) = tokio::join!(acceptor.accept(near), connector.connect(name, far));
    let server = Coalesced::new(server.unwrap(), None);
    calls.store(0, Ordering::Relaxed);
    bytes.store(0, Ordering::Relaxed);
    let client = client.unwrap();
    Pair {
        server,
        client,
        calls,
        bytes,
    }
}

/// As HTTP/2 writes a long answer: a head and a payload, and a flush, again and again.
async fn write_frames(stream: &mut Coalesced<Counting>, frames: usize) {
    for number in 0..frames {
        let payload = vec![u8::try_from(number % 251).unwrap(); RECORD_BYTES];
        let mut frame = bytes::Buf::chain(&b"012345678"[..], &payload[..]);
        stream.write_all_buf(&mut frame).await.unwrap();
        stream.flush().await.unwrap();
    }
}

/// Record heads and tags that a record adds to its plaintext.
const RECORD_OVERHEAD: usize = 5 + 1 + 16;

#[tokio::test]
async fn frames_of_one_turn_are_sent_together_in_full_records() {
    const FRAMES: usize = 6;
    let mut pair = pair(1 << 20).await;
    let mut stream = pair.server.clone();
    let (calls, bytes) = (pair.calls.clone(), pair.bytes.clone());
    coalesce_writes(
        async {
            write_frames(&mut stream, FRAMES).await;
            assert_eq!(calls.load(Ordering::Relaxed), 0, "nothing before the turn's end");
        },
        pair.server.clone(),
    )
    .await;
    assert_eq!(calls.load(Ordering::Relaxed), 1);
    let plain = FRAMES * (9 + RECORD_BYTES);
    let records = plain.div_ceil(RECORD_BYTES);
    assert_eq!(bytes.load(Ordering::Relaxed), plain + records * RECORD_OVERHEAD);
    let mut read = vec![0; plain];
    pair.client.read_exact(&mut read).await.unwrap();
    for (number, frame) in read.chunks(9 + RECORD_BYTES).enumerate() {
        assert_eq!(&frame[..9], b"012345678");
        assert!(frame[9..].iter().all(|byte| usize::from(*byte) == number));
    }
}

#[tokio::test]
async fn outside_of_a_turn_a_flush_sends() {
    let mut pair = pair(1 << 20).await;
    let mut stream = pair.server.clone();
    coalesce_writes(async {}, pair.server.clone()).await;
    stream.write_all(b"upgraded").await.unwrap();
    assert_eq!(pair.calls.load(Ordering::Relaxed), 0);
    stream.flush().await.unwrap();
    let mut read = [0; 8];
    pair.client.read_exact(&mut read).await.unwrap();
    assert_eq!(&read, b"upgraded");
    assert_eq!(
        stream.0.lock().tail.capacity(),
        0,
        "an idle connection holds no room"
    );
    stream.write_all(b"end").await.unwrap();
    stream.shutdown().await.unwrap();
    let mut rest = Vec::new();
    pair.client.read_to_end(&mut rest).await.unwrap();
    assert_eq!(rest, b"end");
}

#[tokio::test]
async fn a_reader_that_does_not_read_holds_the_writer_at_the_bound() {
    let mut pair = pair(1_000).await;
    let mut stream = pair.server.clone();
    let written = AtomicUsize::new(0);
    let writing = coalesce_writes(
        async {
            let frame = vec![1; RECORD_BYTES];
            loop {
                stream.write_all(&frame).await.unwrap();
                stream.flush().await.unwrap();
                written.fetch_add(RECORD_BYTES, Ordering::Relaxed);
            }
        },
        pair.server.clone(),
    );
    let mut writing = std::pin::pin!(writing);
    let turn = std::future::poll_fn(|cx| Poll::Ready(writing.as_mut().poll(cx).is_pending()));
    assert!(turn.await);
    assert_eq!(
        written.load(Ordering::Relaxed),
        GATHERED_BYTES_MAX,
        "no more is taken in"
    );
    let mut read = vec![0; 10 * RECORD_BYTES];
    tokio::select! {
        () = writing => panic!("it writes for ever"),
        read = pair.client.read_exact(&mut read) => drop(read.unwrap()),
    }
    assert!(read.iter().all(|byte| *byte == 1));
    assert!(
        written.load(Ordering::Relaxed) >= read.len(),
        "it goes on as the reader reads"
    );
}

#[tokio::test]
async fn a_connection_learns_that_sending_failed() {
    let pair = pair(1_000).await;
    let mut stream = pair.server.clone();
    drop(pair.client);
    let outcome = coalesce_writes(
        async {
            stream.write_all(b"lost").await.unwrap();
            stream.flush().await.unwrap();
            tokio::task::yield_now().await;
            stream.flush().await
        },
        pair.server.clone(),
    )
    .await;
    assert_eq!(outcome.unwrap_err().kind(), io::ErrorKind::BrokenPipe);
}
