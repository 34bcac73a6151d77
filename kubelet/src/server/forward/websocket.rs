//! Port-forward over `v4.channel.k8s.io`: one connection for each port of the query.
//!
//! A message's first byte is its channel: 2N for the data of the Nth port, and 2N+1 for its error. Each channel opens
//! with the port's number.

use super::{CHUNKS_QUEUED, Target, enqueue};
use crate::settings::limits;
use futures::{SinkExt, StreamExt};
use std::io;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};

pub(super) const PORTS_MAX: usize = 16;

pub(super) async fn run<S>(client: S, target: Arc<Target>, ports: Vec<u16>) -> io::Result<()>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let config = WebSocketConfig::default()
        .max_message_size(Some(limits::FORWARD_FRAME_BYTES_MAX))
        .max_frame_size(Some(limits::FORWARD_FRAME_BYTES_MAX));
    let socket = WebSocketStream::from_raw_socket(client, Role::Server, Some(config)).await;
    let (mut sink, mut source) = socket.split();
    let (output, mut outgoing) = mpsc::channel(CHUNKS_QUEUED);
    let (mut inputs, mut tasks) = (Vec::new(), JoinSet::new());
    for (channel, port) in (0..u8::MAX).step_by(2).zip(ports) {
        for opened in [channel, channel + 1] {
            let greeting = Message::Binary(message(opened, &port.to_le_bytes()).into());
            sink.send(greeting).await.map_err(io::Error::other)?;
        }
        let (sender, input) = mpsc::channel(CHUNKS_QUEUED);
        inputs.push(sender);
        tasks.spawn(forward(target.clone(), port, channel, input, output.clone()));
    }
    drop(output);
    let to_client = async {
        while let Some(bytes) = outgoing.recv().await {
            sink.send(Message::Binary(bytes.into())).await?;
        }
        sink.close().await
    };
    let to_unit = async {
        while let Some(Ok(received)) = source.next().await {
            if let Message::Binary(bytes) = received
                && let Some((&channel, payload)) = bytes.split_first()
                && channel & 1 == 0
                && let Some(input) = inputs.get(usize::from(channel / 2))
            {
                enqueue(input, payload).await;
            }
        }
    };
    tokio::select! {
        result = to_client => result.map_err(io::Error::other),
        () = to_unit => Ok(()),
    }
}

async fn forward(
    target: Arc<Target>,
    port: u16,
    channel: u8,
    input: mpsc::Receiver<Vec<u8>>,
    output: mpsc::Sender<Vec<u8>>,
) {
    let frame = move |bytes: &[u8]| message(channel, bytes);
    if let Err(error) = target.relay(port, input, &output, frame).await {
        _ = output
            .send(message(channel + 1, error.to_string().as_bytes()))
            .await;
    }
}

fn message(channel: u8, payload: &[u8]) -> Vec<u8> {
    [&[channel][..], payload].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn forwards_a_port_after_naming_it() {
        let (target, port) = crate::server::forward::tests::echo().await;
        let (near, far) = tokio::io::duplex(1024);
        tokio::spawn(run(far, target, vec![port]));
        let mut client = WebSocketStream::from_raw_socket(near, Role::Client, None).await;
        client
            .send(Message::Binary(message(0, b"x").into()))
            .await
            .unwrap();
        let number = port.to_le_bytes();
        for expected in [message(0, &number), message(1, &number), message(0, b"x")] {
            assert_eq!(client.next().await.unwrap().unwrap().into_data(), expected);
        }
    }

    #[tokio::test]
    async fn carries_any_size_and_entropy() {
        let (target, port) = crate::server::forward::tests::echo().await;
        let (near, far) = tokio::io::duplex(64 << 10);
        tokio::spawn(run(far, target, vec![port]));
        let client = WebSocketStream::from_raw_socket(near, Role::Client, None).await;
        let (mut sink, source) = client.split();
        let mut echoes = source.skip(2);
        let short = keelson_testkit::sweep::bytes(&[0, 125, crate::server::forward::CHUNK_BYTES, 65_535], 1);
        let longest = keelson_testkit::sweep::bytes(&[limits::FORWARD_FRAME_BYTES_MAX - 1], 0);
        for sent in short.iter().chain(&longest) {
            let receive = async {
                let mut received = Vec::new();
                while received.len() < sent.len() {
                    let data = echoes.next().await.unwrap().unwrap().into_data();
                    assert_eq!(data[0], 0);
                    received.extend_from_slice(&data[1..]);
                }
                received
            };
            let (written, received) = tokio::join!(sink.send(Message::binary(message(0, sent))), receive);
            written.unwrap();
            assert!(received == *sent, "{} bytes", sent.len());
        }
    }
}
