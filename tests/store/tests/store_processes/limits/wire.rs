//! Limits that client libraries never reach, tested over raw connections.

use std::io::{Read, Write};
use std::net::TcpStream;

use anyhow::{Context, ensure};
use keelson_proto::etcd::etcdserverpb as pb;
use keelson_proto::etcd::etcdserverpb::kv_client::KvClient;
use keelson_store_tests::cluster::eventually;
use kube_store::limits::{
    HELLO_BYTES_MAX, PEER_FRAME_BYTES_MAX, PEER_STREAMS_MAX, REQUEST_HEADERS_BYTES_MAX, SEND_QUEUE_BYTES_MAX,
};
use kube_store::peer::frame::{Hello, MAGIC, Purpose, Welcome};
use kube_store::server::http2::PREFACE;
use prost::Message;

use super::{ANSWER, HELD, World, connect, get, metric, one_key, request, world};

/// Kinds of frames, and the flags used here.
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const CONTINUATION: u8 = 9;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const ENHANCE_YOUR_CALM: u8 = 11;

/// Value of one key of what is not read, how many there are, and how often they are asked for: more than the kernel keeps
/// for both ends.
const VALUE_BYTES: usize = 1 << 20;
const VALUES: usize = 8;
const RANGES: u32 = 6;

fn put(out: &mut Vec<u8>, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
    let length = u32::try_from(payload.len()).unwrap_or(u32::MAX).to_be_bytes();
    out.extend([length[1], length[2], length[3], kind, flags]);
    out.extend(stream.to_be_bytes());
    out.extend(payload);
}

/// Kind, flags and payload of the next frame.
fn take(stream: &mut TcpStream) -> anyhow::Result<(u8, u8, Vec<u8>)> {
    let mut head = [0; 9];
    stream.read_exact(&mut head)?;
    let mut payload = vec![0; usize::try_from(u32::from_be_bytes([0, head[0], head[1], head[2]]))?];
    stream.read_exact(&mut payload)?;
    Ok((head[3], head[4], payload))
}

/// A call of KV, whole.
fn call(out: &mut Vec<u8>, stream: u32, method: &str, message: &impl Message) {
    let path = format!("/etcdserverpb.KV/{method}");
    // POST, the scheme, the path, and the content type, none of which a table keeps.
    let mut block = vec![0x83, 0x86, 0x04, path.len() as u8];
    block.extend(path.as_bytes());
    block.extend(b"\x0f\x10\x10application/grpc");
    put(out, HEADERS, END_HEADERS, stream, &block);
    let mut prefixed = vec![0];
    prefixed.extend(
        u32::try_from(message.encoded_len())
            .unwrap_or(u32::MAX)
            .to_be_bytes(),
    );
    prefixed.extend(message.encode_to_vec());
    put(out, DATA, END_STREAM, stream, &prefixed);
}

#[test]
fn limits_header_size() -> anyhow::Result<()> {
    let world = world(1)?;
    let long = "x".repeat(REQUEST_HEADERS_BYTES_MAX);
    let mut plain = TcpStream::connect(world.address())?;
    // In one piece: the answer comes before the end, and with it the end of the connection.
    let request = format!("GET /livez HTTP/1.1\r\nhost: x\r\nlong: {long}\r\n\r\n");
    plain.write_all(request.as_bytes())?;
    let mut answer = [0; 12];
    plain.read_exact(&mut answer)?;
    ensure!(answer == *b"HTTP/1.1 431", "{answer:?}");

    let refused = world.runtime.block_on(async {
        let mut request = tonic::Request::new(one_key());
        request.metadata_mut().insert("long", long.parse()?);
        anyhow::Ok(KvClient::new(connect(&world.url()).await?).range(request).await)
    })?;
    ensure!(format!("{refused:?}").contains("431"), "{refused:?}");

    let mut stream = TcpStream::connect(world.address())?;
    let mut out = PREFACE.to_vec();
    put(&mut out, SETTINGS, 0, 0, &[]);
    put(
        &mut out,
        HEADERS,
        0,
        1,
        &long.as_bytes()[..REQUEST_HEADERS_BYTES_MAX / 2],
    );
    put(
        &mut out,
        CONTINUATION,
        0,
        1,
        &long.as_bytes()[..REQUEST_HEADERS_BYTES_MAX / 2],
    );
    // A header block that never ends closes the connection.
    for _ in 0..8 {
        put(&mut out, CONTINUATION, 0, 1, b"x");
    }
    stream.write_all(&out)?;
    let goaway = loop {
        let (kind, _, payload) = take(&mut stream).context("it ended without a reason")?;
        if kind == GOAWAY {
            break payload;
        }
    };
    ensure!(goaway[4..8] == [0, 0, 0, ENHANCE_YOUR_CALM], "{goaway:?}");
    eventually(ANSWER, || {
        let refused = world.refused("header_bytes")?;
        ensure!(refused == 2.0, "{refused} are counted");
        Ok(())
    })
}

#[test]
fn a_client_that_does_not_read_is_not_read_from() -> anyhow::Result<()> {
    let world = world(1)?;
    let url = world.url();
    let late = || {
        world.runtime.block_on(async {
            let asked = pb::RangeRequest {
                key: "late".into(),
                ..one_key()
            };
            let answer = KvClient::new(connect(&url).await?).range(asked).await?;
            anyhow::Ok(answer.into_inner().count)
        })
    };
    world.runtime.block_on(async {
        let mut kv = KvClient::new(connect(&url).await?);
        for number in 0..VALUES {
            kv.put(request(&format!("big/{number}"), VALUE_BYTES)).await?;
        }
        anyhow::Ok(())
    })?;
    let mut stream = TcpStream::connect(world.address())?;
    let mut out = PREFACE.to_vec();
    // Windows as wide as they get: only reading holds the member back.
    put(&mut out, SETTINGS, 0, 0, &[0, 4, 0x7f, 0xff, 0xff, 0xff]);
    put(&mut out, WINDOW_UPDATE, 0, 0, &[0x7f, 0, 0, 0]);
    let all = pb::RangeRequest {
        key: "big/".into(),
        range_end: "big0".into(),
        ..Default::default()
    };
    for number in 0..RANGES {
        call(&mut out, 2 * number + 1, "Range", &all);
    }
    stream.write_all(&out)?;
    eventually(ANSWER, || {
        ensure!(world.held("send_queue_bytes")? >= 1.0, "nothing is held back");
        Ok(())
    })?;
    let mut out = Vec::new();
    call(&mut out, 2 * RANGES + 1, "Put", &request("late", 1));
    stream.write_all(&out)?;
    std::thread::sleep(HELD);
    ensure!(late()? == 0, "it was read from");
    // All of it comes once it is read, and then the last request is answered too.
    let (mut ended, mut bytes) = (0, 0);
    while ended <= RANGES {
        let (kind, flags, payload) = take(&mut stream)?;
        ended += u32::from(kind == HEADERS && flags & END_STREAM != 0);
        bytes += if kind == DATA { payload.len() } else { 0 };
    }
    ensure!(bytes > RANGES as usize * VALUES * VALUE_BYTES && bytes > SEND_QUEUE_BYTES_MAX);
    ensure!(late()? == 1);
    Ok(())
}

/// A connection to the peer port that has said hello as another member.
fn peer(world: &World) -> anyhow::Result<TcpStream> {
    let header = world.runtime.block_on(async {
        let answer = KvClient::new(connect(&world.url()).await?)
            .range(one_key())
            .await?;
        answer.into_inner().header.context("an answer has a header")
    })?;
    let hello = Hello {
        purpose: Purpose::Messages as i32,
        cluster_id: header.cluster_id,
        from: 77,
        to: header.member_id,
        ..Default::default()
    };
    let mut stream = TcpStream::connect(peer_address(world))?;
    stream.write_all(MAGIC)?;
    stream.write_all(&u32::try_from(hello.encoded_len())?.to_be_bytes())?;
    stream.write_all(&hello.encode_to_vec())?;
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    let mut welcome = vec![0; usize::try_from(u32::from_be_bytes(length))?];
    stream.read_exact(&mut welcome)?;
    let welcome = Welcome::decode(&welcome[..])?;
    ensure!(welcome.refused.is_empty(), "{welcome:?}");
    Ok(stream)
}

fn peer_address(world: &World) -> &str {
    world.cluster.members[0].peer_url.trim_start_matches("http://")
}

#[test]
fn limits_peer_frame_size() -> anyhow::Result<()> {
    let world = world(1)?;
    let mut stranger = TcpStream::connect(peer_address(&world))?;
    stranger.write_all(MAGIC)?;
    for (mut stream, most, limit) in [
        (stranger, HELLO_BYTES_MAX, "hello_bytes"),
        (peer(&world)?, PEER_FRAME_BYTES_MAX, "peer_frame_bytes"),
    ] {
        stream.write_all(&u32::try_from(most + 1)?.to_be_bytes())?;
        ensure!(stream.read(&mut [0])? == 0, "{limit}: it goes on");
        ensure!(world.refused(limit)? == 1.0, "{limit}");
    }
    Ok(())
}

#[test]
fn limits_peer_streams() -> anyhow::Result<()> {
    let world = world(1)?;
    let streams: Vec<_> = (0..PEER_STREAMS_MAX)
        .map(|_| peer(&world))
        .collect::<anyhow::Result<_>>()?;
    let open = metric(
        &mut TcpStream::connect(world.address())?,
        "kube_store_peer_streams ",
    )?;
    ensure!(open == PEER_STREAMS_MAX as f64, "{open}");
    let mut late = TcpStream::connect(peer_address(&world))?;
    late.set_read_timeout(Some(HELD))?;
    ensure!(get(&mut late, "/").is_err(), "served beyond the limit");
    drop(streams);
    eventually(ANSWER, || {
        let mut late = TcpStream::connect(peer_address(&world))?;
        late.set_read_timeout(Some(ANSWER))?;
        // It is answered now: this is no port for clients.
        late.write_all(b"GET / HTTP/1.1\r\n\r\n")?;
        let mut answer = [0; 12];
        late.read_exact(&mut answer)?;
        ensure!(answer == *b"HTTP/1.1 400", "{answer:?}");
        Ok(())
    })?;
    ensure!(world.held("peer_streams")? >= 1.0);
    Ok(())
}
