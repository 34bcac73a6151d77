//! `v5.channel.k8s.io` and `v4.channel.k8s.io` to SPDY.
//!
//! A WebSocket message is a channel number and bytes: 0 stdin, 1 stdout, 2 stderr, 3 the final status, 4 terminal sizes,
//! and in v5 255 closes the channel its second byte names. Each is a SPDY stream at the kubelet.

use std::collections::HashMap;
use std::io;

use http::{Request, Response};
use keelson_base::websocket::{Input, Output};
use keelson_machinery::Status;
use tokio::io::{AsyncWriteExt as _, ReadHalf, WriteHalf};
use tokio::sync::mpsc;

use super::{Kubelet, open_spdy, spawn, switching};
use crate::limits::{CONTROL_FRAMES_QUEUED, ERROR_STREAM_BYTES_MAX, PING_INTERVAL};
use crate::spdy::{self, CHANNEL_V4, Frame};
use crate::spdy_exec::Interrupted;
use crate::{Body, BodyError, Streams, Target, pipe};

const STDIN: u8 = 0;
const STDOUT: u8 = 1;
const STDERR: u8 = 2;
const ERROR: u8 = 3;
const RESIZE: u8 = 4;
const CLOSE: u8 = 255;

/// Translates an exec or attach to SPDY at the kubelet.
pub(crate) async fn exec<B>(
    request: &mut Request<B>,
    target: Target,
    streams: Streams,
    protocol: &'static str,
) -> Result<Response<Body>, Status> {
    let response = switching(request, protocol)?;
    // The highest version that every runtime knows.
    let mut kubelet = match open_spdy(&target, CHANNEL_V4).await? {
        Ok(kubelet) => kubelet,
        Err(refusal) => return Ok(refusal),
    };
    let (opening, streams) = opening(streams);
    let opened = kubelet.write_all(&opening).await;
    opened.map_err(|why| pipe::dial_failed(why.into()))?;
    spawn(request, move |input, output| run(kubelet, streams, input, output));
    Ok(response)
}

/// The frames that open the streams, in the order upstream's client opens them, and the channel of each.
fn opening(streams: Streams) -> (Vec<u8>, HashMap<u8, u32>) {
    let wanted = [
        (true, ERROR, "error"),
        (streams.stdin, STDIN, "stdin"),
        (streams.stdout, STDOUT, "stdout"),
        (streams.stderr && !streams.tty, STDERR, "stderr"),
        (streams.tty, RESIZE, "resize"),
    ];
    let writer = spdy::Writer::default();
    let (mut frames, mut opened) = (Vec::new(), HashMap::new());
    for (_, channel, kind) in wanted.into_iter().filter(|(wanted, ..)| *wanted) {
        // A client's streams are odd.
        let stream = 2 * opened.len() as u32 + 1;
        frames.extend(writer.open(stream, &[("streamtype", kind)]));
        opened.insert(channel, stream);
    }
    (frames, opened)
}

/// Moves bytes both ways until the command ends, or the client has left and none of its input is under way.
async fn run(
    kubelet: Kubelet,
    streams: HashMap<u8, u32>,
    input: Input,
    output: Output,
) -> Result<(), Interrupted> {
    // As upstream, an empty message on the lowest output channel announces the session.
    let lowest = [STDOUT, STDERR]
        .into_iter()
        .find(|channel| streams.contains_key(channel));
    output.binary(&[lowest.unwrap_or(ERROR)]).await;
    let (reader, writer) = tokio::io::split(kubelet);
    let (control, queued_control) = mpsc::channel(CONTROL_FRAMES_QUEUED);
    let to_client = to_client(reader, control, &output, &streams);
    tokio::pin!(to_client);
    tokio::select! {
        ended = &mut to_client => ended,
        sent = to_kubelet(input, queued_control, writer, &streams) => match sent {
            Ok(Sent::Nothing) => Ok(()),
            // Closing the connection could discard input that the command has yet to read. A write fails if the
            // command has ended early, and then its output is still to be read.
            Ok(Sent::Input) | Err(_) => to_client.await,
        },
    }
}

/// What a client has written to the standard input.
enum Sent {
    Nothing,
    Input,
}

/// Passes on the client's messages until it leaves, and then closes the standard input.
async fn to_kubelet(
    mut input: Input,
    mut control: mpsc::Receiver<Vec<u8>>,
    mut writer: WriteHalf<Kubelet>,
    streams: &HashMap<u8, u32>,
) -> io::Result<Sent> {
    let (mut sent, mut is_stdin_open, mut has_left) = (Sent::Nothing, true, false);
    while !has_left {
        let frames = tokio::select! {
            Some(frame) = control.recv() => Some(frame),
            message = input.recv() => {
                has_left = message.is_none();
                let message = message.unwrap_or_else(|| vec![CLOSE, STDIN]);
                match message[..] {
                    [STDIN, ..] | [CLOSE, STDIN, ..] if !is_stdin_open => continue,
                    [STDIN, _, ..] if streams.contains_key(&STDIN) => sent = Sent::Input,
                    [CLOSE, STDIN, ..] => is_stdin_open = false,
                    _ => {}
                }
                translated(&message, streams)
            }
        };
        if let Some(frames) = frames {
            writer.write_all(&frames).await?;
            writer.flush().await?;
        }
    }
    Ok(sent)
}

/// A client's message as the kubelet gets it; `None`: it says nothing that a client may.
fn translated(message: &[u8], streams: &HashMap<u8, u32>) -> Option<Vec<u8>> {
    match message {
        [CLOSE, channel, ..] => streams.get(channel).map(|stream| spdy::data(*stream, true, b"")),
        [channel @ (STDIN | RESIZE), payload @ ..] if !payload.is_empty() => {
            streams.get(channel).map(|stream| {
                // A frame's length has 24 bits.
                let pieces = payload.chunks(keelson_base::spdy::PAYLOAD_BYTES_MAX);
                Vec::from_iter(pieces.map(|piece| spdy::data(*stream, false, piece))).concat()
            })
        }
        _ => None,
    }
}

/// Passes on the command's output and then its status. If the kubelet sends none, the client gets a failure.
async fn to_client(
    mut reader: ReadHalf<Kubelet>,
    control: mpsc::Sender<Vec<u8>>,
    output: &Output,
    streams: &HashMap<u8, u32>,
) -> Result<(), Interrupted> {
    let mut channels: HashMap<u32, u8> = [STDOUT, STDERR, ERROR]
        .into_iter()
        .filter_map(|channel| Some((*streams.get(&channel)?, channel)))
        .collect();
    let mut status = Vec::new();
    while !channels.is_empty() {
        match next_frame(&mut reader, &control).await {
            Ok(Frame::Data { stream, fin, payload }) => {
                match channels.get(&stream) {
                    Some(&ERROR) if status.len() + payload.len() <= ERROR_STREAM_BYTES_MAX => {
                        status.extend(payload)
                    }
                    Some(channel @ (&STDOUT | &STDERR)) if !payload.is_empty() => {
                        output.binary(&message(*channel, &payload)).await;
                    }
                    _ => {}
                }
                if fin {
                    channels.remove(&stream);
                }
            }
            Ok(Frame::Reset { stream }) => _ = channels.remove(&stream),
            // Odd numbers are the answers to our own pings.
            Ok(Frame::Ping { id }) if id.is_multiple_of(2) => _ = control.try_send(spdy::pong(id)),
            Ok(Frame::Opened { stream }) => _ = control.try_send(spdy::refuse(stream)),
            Ok(Frame::Ping { .. } | Frame::Reply { .. } | Frame::Other) => {}
            Ok(Frame::GoAway) => break,
            Err(why) => {
                tracing::debug!(error = %why, "exec stream ended");
                break;
            }
        }
    }
    let is_complete = serde_json::from_slice::<serde_json::Value>(&status).is_ok();
    if !is_complete {
        status = Interrupted::status();
    }
    output.binary(&message(ERROR, &status)).await;
    if is_complete { Ok(()) } else { Err(Interrupted) }
}

fn message(channel: u8, payload: &[u8]) -> Vec<u8> {
    [&[channel], payload].concat()
}

/// Reads a frame, and pings while the kubelet is silent, so that the runtime's idle timeout does not end the session.
///
/// There are no pings while output waits for a slow client: they would reset a connection that the runtime has closed.
async fn next_frame(
    reader: &mut ReadHalf<Kubelet>,
    control: &mpsc::Sender<Vec<u8>>,
) -> Result<Frame, BodyError> {
    let mut frame = std::pin::pin!(spdy::receive(reader));
    loop {
        match tokio::time::timeout(PING_INTERVAL, &mut frame).await {
            Ok(frame) => return frame,
            Err(_) => _ = control.try_send(spdy::ping()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_writes_to_its_own_streams_alone() {
        let (_, streams) = opening(Streams {
            stdin: true,
            stdout: true,
            ..Streams::default()
        });
        assert!(streams.contains_key(&STDIN) && !streams.contains_key(&RESIZE));
        let inputs: &[&[u8]] = &[b"\0abc", &[CLOSE, STDIN], &[RESIZE, b'{']];
        keelson_testkit::mutations::feed(inputs, &["\0", "\u{1}"], 2_000, |message| {
            let Some(frame) = translated(message, &streams) else {
                return;
            };
            let head = spdy::head(*frame.first_chunk().unwrap()).unwrap();
            let Ok(Frame::Data { stream, fin, payload }) =
                spdy::frame(head, frame[spdy::HEAD_BYTES..].to_vec())
            else {
                panic!("{frame:?} carries no data");
            };
            match fin {
                true => assert!(payload.is_empty() && streams.values().any(|own| *own == stream)),
                false => assert_eq!((stream, &payload[..]), (streams[&STDIN], &message[1..])),
            }
        });
    }
}
