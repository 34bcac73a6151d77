//! One query to one resolver. A reply counts only if it is a well-formed response to that question (RFC 5452).

use std::io::{Error, ErrorKind, Result};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::Name;
use hickory_proto::serialize::binary::{BinDecodable, BinDecoder};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

use crate::limits::RESOLVER_TIMEOUT;
use crate::reply;

/// Bits of a header's third byte.
const IS_RESPONSE: u8 = 0x80;
const OPCODE: u8 = 0x78;
const IS_TRUNCATED: u8 = 0x02;
/// Some resolvers exceed the size that a query offers.
const UDP_BUFFER_BYTES_MIN: u16 = 4096;

/// `query` is the encoded `request`. The response has the ID that was sent, which is not the client's.
pub(crate) async fn exchange(
    resolver: SocketAddr,
    request: &Message,
    query: &[u8],
    by_tcp: bool,
) -> Result<Vec<u8>> {
    let query = with_id(query, Message::query().metadata.id);
    if by_tcp {
        timeout(RESOLVER_TIMEOUT, ask_tcp(resolver, request, &query)).await?
    } else {
        timeout(RESOLVER_TIMEOUT, ask_udp(resolver, request, &query)).await?
    }
}

/// Decodes a response. A truncated one may end inside a record, and then keeps only its question and its code.
pub(crate) fn decode(response: &[u8], request: &Message) -> Result<Message> {
    Message::from_vec(response).or_else(|error| match response {
        [_, _, flags, code, ..] if flags & IS_TRUNCATED != 0 => {
            Ok(reply::to(request, ResponseCode::from_low(code & 0x0f)).truncate())
        }
        _ => Err(Error::other(error)),
    })
}

pub(crate) fn with_id(message: &[u8], id: u16) -> Vec<u8> {
    [&id.to_be_bytes(), &message[2..]].concat()
}

async fn ask_udp(resolver: SocketAddr, request: &Message, query: &[u8]) -> Result<Vec<u8>> {
    let any: IpAddr = if resolver.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    // A forger must guess this random port as well as the ID.
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(resolver).await?;
    socket.send(query).await?;
    let mut buffer = vec![0; request.max_payload().max(UDP_BUFFER_BYTES_MIN).into()];
    loop {
        let length = socket.recv(&mut buffer).await?;
        if check(&buffer[..length], request, query).is_some() {
            return Ok(buffer[..length].to_vec());
        }
    }
}

async fn ask_tcp(resolver: SocketAddr, request: &Message, query: &[u8]) -> Result<Vec<u8>> {
    let mut stream = TcpStream::connect(resolver).await?;
    let length = u16::try_from(query.len()).map_err(|_| ErrorKind::InvalidInput)?;
    stream
        .write_all(&[&length.to_be_bytes()[..], query].concat())
        .await?;
    let mut reply = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut reply).await?;
    match check(&reply, request, query) {
        Some(()) => Ok(reply),
        None => Err(Error::new(
            ErrorKind::InvalidData,
            "the reply is no response to the query",
        )),
    }
}

/// Checks the framing of the records but not their data, which only the client needs to understand.
fn check(reply: &[u8], request: &Message, query: &[u8]) -> Option<()> {
    let mut decoder = BinDecoder::new(reply);
    let header = decoder.read_slice(12).ok()?.unverified();
    let count = |at: usize| usize::from(u16::from_be_bytes([header[at], header[at + 1]]));
    let is_response = header[2] & (IS_RESPONSE | OPCODE) == IS_RESPONSE | query[2] & OPCODE;
    (header[..2] == query[..2] && is_response && count(4) == request.queries.len()).then_some(())?;
    for question in &request.queries {
        (Query::read(&mut decoder).ok()? == *question).then_some(())?;
    }
    if header[2] & IS_TRUNCATED != 0 {
        return Some(());
    }
    for _ in 0..count(6) + count(8) + count(10) {
        Name::read(&mut decoder).ok()?;
        // The type, class and TTL.
        decoder.read_slice(8).ok()?.unverified();
        let length = decoder.read_u16().ok()?.unverified();
        decoder.read_slice(length.into()).ok()?.unverified();
    }
    Some(())
}
