//! Port-forward over SPDY. For each connection, the client opens an error stream and then a data stream.
//!
//! As in upstream's server there is no flow control, so a connection that stalls holds up the session's others.

use super::frames::{Codec, Frame, Opening};
use super::{CHUNKS_QUEUED, Target, enqueue};
use crate::settings::limits;
use keelson_base::spdy;
use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

struct Connection {
    /// Unset once the client has finished sending.
    input: Option<mpsc::Sender<Vec<u8>>>,
    error_stream: Option<u32>,
    task: AbortOnDropHandle<()>,
}

struct Session {
    target: Arc<Target>,
    codec: Codec,
    output: mpsc::Sender<Vec<u8>>,
    /// The error streams that await their data stream, by request ID.
    error_streams: HashMap<String, u32>,
    /// By data stream.
    connections: HashMap<u32, Connection>,
}

pub(super) async fn run<S>(client: S, target: Arc<Target>) -> io::Result<()>
where
    S: AsyncRead + AsyncWrite + Send + 'static,
{
    let (mut reader, mut writer) = tokio::io::split(client);
    let (output, mut outgoing) = mpsc::channel::<Vec<u8>>(CHUNKS_QUEUED);
    let mut session = Session {
        target,
        codec: Codec::default(),
        output,
        error_streams: HashMap::new(),
        connections: HashMap::new(),
    };
    let send = async {
        while let Some(frame) = outgoing.recv().await {
            writer.write_all(&frame).await?;
            writer.flush().await?;
        }
        Ok::<(), io::Error>(())
    };
    tokio::select! {
        result = send => result,
        result = session.receive(&mut reader) => result,
    }
}

impl Session {
    async fn receive<R: AsyncRead + Unpin>(&mut self, reader: &mut R) -> io::Result<()> {
        loop {
            let (head, payload) =
                tokio::time::timeout(limits::FORWARD_IDLE_TIMEOUT, spdy::receive(reader)).await??;
            let frame = self.codec.read(head, payload)?;
            match frame {
                Frame::Open(opening) => self.open(opening).await,
                Frame::Data {
                    stream,
                    is_last,
                    bytes,
                } => self.pass(stream, is_last, &bytes).await,
                Frame::Reset(stream) => self.reset(stream).await,
                Frame::Ping(id) => self.send(spdy::ping(id)).await,
                Frame::GoAway => return Ok(()),
                Frame::Other => {}
            }
        }
    }

    /// A failed write ends the session in `run`.
    async fn send(&mut self, frame: Vec<u8>) {
        _ = self.output.send(frame).await;
    }

    async fn open(&mut self, opening: Opening) {
        let stream = opening.stream;
        self.connections.retain(|_, one| !one.task.is_finished());
        let has_room = self.connections.len() + self.error_streams.len() < limits::FORWARD_CONNECTIONS_MAX;
        let error_stream = self.error_streams.remove(&opening.request);
        let port = opening.port.filter(|_| has_room || error_stream.is_some());
        let (Some(port), "data" | "error") = (port, opening.kind.as_str()) else {
            return self.send(spdy::refusal(stream)).await;
        };
        let reply = self.codec.reply(stream);
        self.send(reply).await;
        if opening.kind == "error" {
            self.error_streams.insert(opening.request, stream);
            return;
        }
        let (sender, input) = mpsc::channel(CHUNKS_QUEUED);
        let (target, output) = (self.target.clone(), self.output.clone());
        let task = tokio::spawn(async move {
            let frame = move |bytes: &[u8]| spdy::data(stream, false, bytes);
            let result = target.relay(port, input, &output, frame).await;
            let message = result.err().map(|error| error.to_string()).unwrap_or_default();
            if let Some(error_stream) = error_stream {
                _ = output
                    .send(spdy::data(error_stream, true, message.as_bytes()))
                    .await;
            }
            _ = output.send(spdy::data(stream, true, &[])).await;
        });
        let connection = Connection {
            input: (!opening.is_last).then_some(sender),
            error_stream,
            task: AbortOnDropHandle::new(task),
        };
        self.connections.insert(stream, connection);
    }

    async fn pass(&mut self, stream: u32, is_last: bool, bytes: &[u8]) {
        let Some(connection) = self.connections.get_mut(&stream) else {
            return;
        };
        if let Some(input) = &connection.input {
            enqueue(input, bytes).await;
        }
        if is_last {
            connection.input = None;
        }
    }

    /// The client waits for the end of the error stream even after it has reset the data stream.
    async fn reset(&mut self, stream: u32) {
        self.error_streams.retain(|_, waiting| *waiting != stream);
        let running = self
            .connections
            .remove(&stream)
            .filter(|one| !one.task.is_finished());
        if let Some(error_stream) = running.and_then(|one| one.error_stream) {
            self.send(spdy::data(error_stream, true, &[])).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::forward::frames::tests::openings;
    use tokio::io::AsyncReadExt;

    #[tokio::test]
    async fn forwards_a_connection_and_ends_both_streams() {
        let (target, port) = crate::server::forward::tests::echo().await;
        let (mut client, far) = tokio::io::duplex(1024);
        tokio::spawn(run(far, target));
        let sent = [openings(port), spdy::data(3, true, b"x")];
        client.write_all(&sent.concat()).await.unwrap();
        let mut codec = Codec::default();
        let expected = [
            codec.reply(1),
            codec.reply(3),
            spdy::data(3, false, b"x"),
            spdy::data(1, true, b""),
            spdy::data(3, true, b""),
        ]
        .concat();
        let mut received = vec![0; expected.len()];
        client.read_exact(&mut received).await.unwrap();
        assert_eq!(received, expected);
    }

    /// The first four bytes and the payload of the next frame, by the protocol's layout alone.
    async fn next_frame(reader: &mut (impl AsyncRead + Unpin)) -> (u32, Vec<u8>) {
        let first = reader.read_u32().await.unwrap();
        let mut payload = vec![0; (reader.read_u32().await.unwrap() & 0xff_ffff) as usize];
        reader.read_exact(&mut payload).await.unwrap();
        (first, payload)
    }

    #[tokio::test]
    async fn carries_any_size_and_entropy() {
        use crate::server::forward::CHUNK_BYTES;
        use std::io::Read as _;
        let (target, port) = crate::server::forward::tests::echo().await;
        let (client, far) = tokio::io::duplex(64 << 10);
        tokio::spawn(run(far, target));
        let (mut reader, mut writer) = tokio::io::split(client);
        writer.write_all(&openings(port)).await.unwrap();
        let mut blocks = Vec::new();
        for stream in [1_u32, 3] {
            let (first, payload) = next_frame(&mut reader).await;
            assert!(first == 0x8003_0002 && payload.starts_with(&stream.to_be_bytes()));
            blocks.extend_from_slice(&payload[4..]);
        }
        let mut header_counts = [1_u8; 8];
        let mut inflater = flate2::read::ZlibDecoder::new(blocks.as_slice());
        inflater.read_exact(&mut header_counts).unwrap();
        assert_eq!(header_counts, [0; 8]);

        let short = keelson_testkit::sweep::bytes(&[0, 256, CHUNK_BYTES, CHUNKS_QUEUED * CHUNK_BYTES], 1);
        let longest = keelson_testkit::sweep::bytes(&[spdy::PAYLOAD_BYTES_MAX], 0);
        for sent in short.iter().chain(&longest) {
            let head = [3, sent.len() as u32].map(u32::to_be_bytes).concat();
            let frame = [head.as_slice(), sent.as_slice()].concat();
            let receive = async {
                let mut received = Vec::new();
                while received.len() < sent.len() {
                    let (stream, payload) = next_frame(&mut reader).await;
                    assert_eq!(stream, 3);
                    received.extend(payload);
                }
                received
            };
            let (written, received) = tokio::join!(writer.write_all(&frame), receive);
            written.unwrap();
            assert!(received == *sent, "{} bytes", sent.len());
        }
    }
}
