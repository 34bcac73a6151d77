//! Port-forward over `v4.channel.k8s.io`: one connection for each port of the query.
//!
//! A message's first byte is its channel: 2N for the data of the Nth port, and 2N+1 for its error. Each channel opens
//! with the port's number.

use super::{CHUNKS_QUEUED, Target, enqueue};
use crate::settings::limits;
use keelson_base::websocket::{self, Input, Output};
use std::convert::Infallible;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

pub(super) const PORTS_MAX: usize = 16;

pub(super) async fn run(client: impl AsyncRead + AsyncWrite, target: Arc<Target>, ports: Vec<u16>) {
    let session = |input, output| session(target, ports, input, output);
    websocket::serve(client, limits::FORWARD_FRAME_BYTES_MAX, session).await;
}

/// Ends when the unit has closed every connection.
async fn session(
    target: Arc<Target>,
    ports: Vec<u16>,
    mut received: Input,
    client: Output,
) -> Result<(), Infallible> {
    let (output, mut outgoing) = mpsc::channel(CHUNKS_QUEUED);
    let (mut inputs, mut tasks) = (Vec::new(), JoinSet::new());
    for (channel, port) in (0..u8::MAX).step_by(2).zip(ports) {
        for opened in [channel, channel + 1] {
            client.binary(&message(opened, &port.to_le_bytes())).await;
        }
        let (sender, input) = mpsc::channel(CHUNKS_QUEUED);
        inputs.push(sender);
        tasks.spawn(forward(target.clone(), port, channel, input, output.clone()));
    }
    drop(output);
    let to_client = async {
        while let Some(bytes) = outgoing.recv().await {
            client.binary(&bytes).await;
        }
    };
    let to_unit = async move {
        while let Some(bytes) = received.recv().await {
            if let Some((&channel, payload)) = bytes.split_first()
                && channel & 1 == 0
                && let Some(input) = inputs.get(usize::from(channel / 2))
            {
                enqueue(input, payload).await;
            }
        }
        // The unit gets what is queued, and then the end of its input.
        drop(inputs);
        std::future::pending().await
    };
    tokio::select! {
        () = to_client => Ok(()),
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
    use futures::{SinkExt, StreamExt};
    use tokio::io::AsyncReadExt;
    use tokio_tungstenite::WebSocketStream;
    use tokio_tungstenite::tungstenite::Message;
    use tokio_tungstenite::tungstenite::protocol::Role;

    #[tokio::test]
    async fn delivers_input_and_answers_close() {
        let unit = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let ports = vec![unit.local_addr().unwrap().port()];
        let target = Target {
            pod: "etcd-n".into(),
            addresses: vec!["127.0.0.1".into()],
            ports: ports.clone(),
        };
        let (near, far) = tokio::io::duplex(1024);
        let mut client = WebSocketStream::from_raw_socket(near, Role::Client, None).await;
        client.send(Message::binary(message(0, b"last"))).await.unwrap();
        client.close(None).await.unwrap();
        tokio::spawn(run(far, Arc::new(target), ports));
        let delivery = tokio::spawn(async move {
            let (mut connection, mut delivered) = (unit.accept().await.unwrap().0, Vec::new());
            connection.read_to_end(&mut delivered).await.unwrap();
            delivered
        });
        let messages: Vec<Message> = client.map(Result::unwrap).collect().await;
        assert!(
            matches!(messages.last(), Some(Message::Close(Some(close))) if u16::from(close.code) == 1000)
        );
        assert_eq!(delivery.await.unwrap(), b"last");
    }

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
