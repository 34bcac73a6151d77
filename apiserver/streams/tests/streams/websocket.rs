//! How WebSocket sessions open and close.

use tokio_tungstenite::WebSocketStream;

use super::*;

const CHANNELS: [&str; 2] = ["v4.channel.k8s.io", "v5.channel.k8s.io"];
const SUCCESS: &[u8] = br#"{"status":"Success"}"#;

/// Reads to the end of the connection, which must be orderly. Returns the messages and the code of the server's Close.
async fn finish(client: WebSocketStream<TcpStream>) -> (Vec<Vec<u8>>, u16) {
    let mut messages: Vec<Message> = client.map(Result::unwrap).collect().await;
    let Some(Message::Close(Some(close))) = messages.pop() else {
        panic!("the last frame is no Close with a code");
    };
    let payloads = messages.into_iter().map(|message| message.into_data().to_vec());
    (payloads.collect(), close.code.into())
}

/// Accepts the upgrade and reads the frames that open the four streams.
async fn accept_exec(stream: &mut TcpStream) {
    stream.write_all(SWITCHING.as_bytes()).await.unwrap();
    for _ in 0..4 {
        frame(stream).await;
    }
}

fn ending(status: &[u8]) -> Vec<u8> {
    [data(5, 1, b""), data(7, 1, b""), data(1, 1, status)].concat()
}

#[tokio::test]
async fn answers_the_clients_close() {
    for (call, protocol) in [
        (Call::Exec, CHANNELS[0]),
        (Call::Exec, CHANNELS[1]),
        (Call::PortForward, "SPDY/3.1+portforward.k8s.io"),
        (Call::Log, "binary.k8s.io"),
        (Call::Watch, "any"),
    ] {
        let (kubelet, ended) = backend(move |_, mut stream| async move {
            let log = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";
            let answer = if matches!(call, Call::Log) { log } else { SWITCHING };
            stream.write_all(answer.as_bytes()).await.unwrap();
            stream.read_to_end(&mut Vec::new()).await.unwrap();
        })
        .await;
        let mut client = websocket(front(call, kubelet).await, protocol).await;
        client.close(None).await.unwrap();
        assert_eq!(finish(client).await.1, 1000, "{protocol}");
        if !matches!(call, Call::Watch) {
            ended.await.unwrap();
        }
    }
}

#[tokio::test]
async fn delivers_the_input_before_a_close() {
    const BYTES: usize = 300_000;
    for protocol in CHANNELS {
        let (kubelet, received) = backend(|_, mut stream| async move {
            accept_exec(&mut stream).await;
            let mut received = 0;
            while let ([0, 0, 0, 3], 0, payload) = frame(&mut stream).await {
                received += payload.len();
            }
            stream.write_all(&ending(SUCCESS)).await.unwrap();
            received
        })
        .await;
        let mut client = websocket(front(Call::Exec, kubelet).await, protocol).await;
        assert_eq!(client.next().await.unwrap().unwrap(), Message::binary(vec![1]));
        client.send(Message::binary(vec![0; 1 + BYTES])).await.unwrap();
        client.close(None).await.unwrap();
        assert_eq!(finish(client).await, (Vec::new(), 1000));
        assert_eq!(received.await.unwrap(), BYTES);
    }
}

#[tokio::test]
async fn client_that_keeps_sending_loses_no_output() {
    const FRAMES: usize = 96;
    let (kubelet, _script) = backend(|_, mut stream| async move {
        accept_exec(&mut stream).await;
        let frame = [&[0, 0, 0, 5, 0, 1, 0, 0][..], &[7; 1 << 16]].concat();
        let output = [frame.repeat(FRAMES), ending(SUCCESS)].concat();
        stream.write_all(&output).await.unwrap();
        stream
    })
    .await;
    let mut client = websocket(front(Call::Exec, kubelet).await, CHANNELS[1]).await;
    let mut received = 0;
    while received < FRAMES << 16 {
        received += client.next().await.unwrap().unwrap().len().saturating_sub(1);
        client.send(Message::Pong(Vec::new().into())).await.unwrap();
        tokio::task::yield_now().await;
    }
    assert_eq!(finish(client).await, (vec![[&[3], SUCCESS].concat()], 1000));
}

#[tokio::test]
async fn interrupted_exec_is_a_failure() {
    let go_away = vec![0x80, 3, 0, 7, 0, 0, 0, 8, 0, 0, 0, 0, 0, 0, 0, 0];
    let truncated_frame = data(1, 1, SUCCESS)[..12].to_vec();
    for last in [
        Vec::new(),
        go_away,
        truncated_frame,
        ending(b""),
        ending(&SUCCESS[..9]),
    ] {
        let (kubelet, _) = backend(|_, mut stream| async move {
            accept_exec(&mut stream).await;
            stream.write_all(&[data(5, 0, b"out"), last].concat()).await
        })
        .await;
        let (messages, code) = finish(websocket(front(Call::Exec, kubelet).await, CHANNELS[0]).await).await;
        assert_eq!(code, 1011);
        assert_eq!(messages[..2], [&b"\x01"[..], b"\x01out"]);
        let status: serde_json::Value =
            serde_json::from_slice(messages[2].strip_prefix(&[3]).unwrap()).unwrap();
        assert!(
            status["status"] == "Failure" && status["reason"] == "InternalError",
            "{status}"
        );
    }
}

#[tokio::test]
async fn interrupted_log_is_a_failure() {
    let response = b"HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\nali";
    let (kubelet, _) = backend(move |_, mut stream| async move { stream.write_all(response).await }).await;
    let (messages, code) = finish(websocket(front(Call::Log, kubelet).await, "binary.k8s.io").await).await;
    assert_eq!((messages.concat(), code), (b"ali".to_vec(), 1011));
}

#[tokio::test]
async fn pings_a_silent_kubelet_and_does_not_answer_its_answer() {
    let (kubelet, script) = backend(|_, mut stream| async move {
        accept_exec(&mut stream).await;
        let (kind, _, id) = frame(&mut stream).await;
        assert_eq!((kind, id[3] % 2), ([0x80, 3, 0, 6], 1));
        let ping = |id: &[u8]| [&[0x80, 3, 0, 6, 0, 0, 0, 4], id].concat();
        stream
            .write_all(&[ping(&id), ping(&[0, 0, 0, 2])].concat())
            .await
            .unwrap();
        assert_eq!(frame(&mut stream).await.2, [0, 0, 0, 2]);
    })
    .await;
    let _client = websocket(front(Call::Exec, kubelet).await, CHANNELS[1]).await;
    let limit = std::time::Duration::from_secs(30);
    tokio::time::timeout(limit, script).await.unwrap().unwrap();
}

#[tokio::test]
async fn chooses_the_clients_first_subprotocol_unless_it_offers_v5() {
    for (call, offered, expected) in [
        (Call::Exec, "base64.channel.k8s.io, v4.channel.k8s.io", "piped"),
        (
            Call::Exec,
            "other, v4.channel.k8s.io, channel.k8s.io",
            CHANNELS[0],
        ),
        (
            Call::Exec,
            "channel.k8s.io, v4.channel.k8s.io, v5.channel.k8s.io",
            CHANNELS[1],
        ),
        (
            Call::Log,
            "base64.binary.k8s.io, binary.k8s.io",
            "base64.binary.k8s.io",
        ),
    ] {
        let (kubelet, _script) = backend(move |_, mut stream| async move {
            let answer = match call {
                Call::Log => "HTTP/1.1 200 OK\r\n\r\n".to_owned(),
                _ => SWITCHING.replace("X-Stream", "Sec-WebSocket-Protocol: piped\r\nX-Stream"),
            };
            stream.write_all(answer.as_bytes()).await.unwrap();
            stream
        })
        .await;
        let mut client = TcpStream::connect(front(call, kubelet).await).await.unwrap();
        let request = format!(
            "GET /x HTTP/1.1\r\nHost: h\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Key: a\r\n\
             Sec-WebSocket-Protocol: {offered}\r\n\r\n"
        );
        client.write_all(request.as_bytes()).await.unwrap();
        let head = read_head(&mut client).await;
        assert!(
            head.contains(&format!("sec-websocket-protocol: {expected}\r\n")),
            "{offered}: {head}"
        );
    }
}
