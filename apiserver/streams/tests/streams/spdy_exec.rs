//! How an exec in SPDY ends.

use keelson_base::spdy::{open, ping, refusal, reply};

use super::*;

const SUCCESS: &[u8] = br#"{"status":"Success"}"#;
const GO_AWAY: [u8; 16] = [0x80, 3, 0, 7, 0, 0, 0, 8, 0, 0, 0, 0, 0, 0, 0, 0];

/// What a client receives if the kubelet sends `output` and closes. Its output stream is 1, and its error stream 3.
async fn received(version: &'static str, output: Vec<u8>) -> Vec<u8> {
    let input = [
        open(1, &[("streamtype", "stdout")], true),
        open(3, &[("streamtype", "error")], false),
        ping(1),
    ]
    .concat();
    let mut arrived = vec![0; input.len()];
    let (kubelet, script) = backend(move |_, mut stream| async move {
        let answer = SWITCHING.replace("v4.", version);
        stream.write_all(answer.as_bytes()).await.unwrap();
        stream.read_exact(&mut arrived).await.unwrap();
        stream.write_all(&output).await.unwrap();
        arrived
    })
    .await;
    let mut client = TcpStream::connect(front(Call::Exec, kubelet).await)
        .await
        .unwrap();
    let request = "POST /x HTTP/1.1\r\nHost: h\r\nConnection: Upgrade\r\nUpgrade: SPDY/3.1\r\n\r\n";
    client.write_all(request.as_bytes()).await.unwrap();
    read_head(&mut client).await;
    client.write_all(&input).await.unwrap();
    assert_eq!(script.await.unwrap(), input);
    let mut received = Vec::new();
    client.read_to_end(&mut received).await.unwrap();
    received
}

#[tokio::test]
async fn complete_session_is_unchanged() {
    let ending = [refusal(1), refusal(3), GO_AWAY.into()].concat();
    for (version, status) in [("v4.", SUCCESS), ("v5.", SUCCESS), ("v3.", b"")] {
        let output = [
            reply(1, true),
            data(3, 0, status),
            data(1, 1, b"out"),
            ending.clone(),
        ]
        .concat();
        assert_eq!(received(version, output.clone()).await, output, "{version}");
    }
}

#[tokio::test]
async fn session_without_a_status_gets_a_failure() {
    let truncated = data(3, 1, SUCCESS)[..12].to_vec();
    let endings = [GO_AWAY.into(), refusal(3), data(3, 1, b"")].map(|frame| (frame.clone(), frame));
    for (sent, passed) in [(Vec::new(), Vec::new()), (truncated, Vec::new())]
        .into_iter()
        .chain(endings)
    {
        let output = [data(1, 0, b"out"), refusal(1)].concat();
        let all = received("v4.", [&output[..], &sent].concat()).await;
        let added = all
            .strip_prefix(&output[..])
            .unwrap()
            .strip_suffix(&passed[..])
            .unwrap();
        assert!(added.starts_with(&[0, 0, 0, 3, 1]), "{sent:?}: {added:?}");
        let status: serde_json::Value = serde_json::from_slice(&added[8..]).unwrap();
        assert_eq!(
            [&status["status"], &status["reason"]],
            ["Failure", "InternalError"]
        );
    }
}
