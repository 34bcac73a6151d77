//! What the checks send, from the calling thread's network namespace, and the echo that answers other nodes.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream, UdpSocket};
use std::sync::Weak;
use std::time::Duration;

use hickory_proto::op::{Message, Query};
use hickory_proto::rr::{Name, RecordType};
use socket2::{Domain, Socket, Type};

/// A packet is one of these tags, the sender's MTU in two bytes, and padding. A reply is as long as its request.
const REQUEST: &[u8; 4] = b"KPQ1";
const REPLY: &[u8; 4] = b"KPR1";
pub(super) const ECHO_PORT: u16 = 10269;
/// The size of a packet that fits any link, with its headers.
pub const SMALL_BYTES: u16 = 64;
const TIMEOUTS_S: [u64; 3] = [1, 1, 3];
/// How soon the echo notices that its pod is gone.
const ECHO_IDLE: Duration = Duration::from_secs(30);

/// Tries up to three times. Each attempt gets its timeout.
pub fn persist<T>(attempt: impl Fn(Duration) -> io::Result<T>) -> io::Result<T> {
    let [first, second, third] = TIMEOUTS_S.map(Duration::from_secs);
    let outcome = attempt(first)
        .or_else(|_| attempt(second))
        .or_else(|_| attempt(third));
    outcome.map_err(|error| match error.kind() {
        ErrorKind::WouldBlock => ErrorKind::TimedOut.into(),
        kind if error.raw_os_error().is_some() => kind.into(),
        _ => error,
    })
}

/// Opens a socket whose packets the guard recognizes.
fn open(to: SocketAddr, kind: Type, timeout: Duration) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(to), kind, None)?;
    match to {
        SocketAddr::V4(_) => socket.set_ttl_v4(super::guard::HOPS)?,
        SocketAddr::V6(_) => socket.set_unicast_hops_v6(super::guard::HOPS)?,
    }
    socket.set_read_timeout(Some(timeout))?;
    socket.connect_timeout(&to.into(), timeout)?;
    Ok(socket)
}

pub fn connect(to: SocketAddr, timeout: Duration) -> io::Result<TcpStream> {
    open(to, Type::STREAM, timeout).map(Into::into)
}

/// Waits until an HTTP server rejects an invalid request, which no application sees.
pub fn knock(to: SocketAddr, timeout: Duration) -> io::Result<()> {
    let mut stream = connect(to, timeout)?;
    stream.write_all(b"keelson-status-probe\r\n\r\n")?;
    match stream.read(&mut [0; 512]) {
        // A server that expects the PROXY protocol just closes the connection.
        Err(error) if error.kind() != ErrorKind::ConnectionReset => Err(error),
        _ => Ok(()),
    }
}

fn exchange(to: SocketAddr, request: &[u8], timeout: Duration) -> io::Result<Vec<u8>> {
    let socket = UdpSocket::from(open(to, Type::DGRAM, timeout)?);
    socket.send(request)?;
    let mut response = vec![0; request.len().max(512)];
    let length = socket.recv(&mut response)?;
    response.truncate(length);
    Ok(response)
}

/// Fails with [`ErrorKind::InvalidData`] if the server responds without an address.
pub fn resolve(server: SocketAddr, name: &str, is_ipv6: bool, timeout: Duration) -> io::Result<()> {
    let mut query = Message::query();
    let kind = if is_ipv6 { RecordType::AAAA } else { RecordType::A };
    query.add_query(Query::query(
        Name::from_ascii(name).map_err(io::Error::other)?,
        kind,
    ));
    let response = exchange(server, &query.to_vec().map_err(io::Error::other)?, timeout)?;
    let response = Message::from_vec(&response).map_err(io::Error::other)?;
    if response.answers.is_empty() {
        return Err(io::Error::new(
            ErrorKind::InvalidData,
            response.metadata.response_code.to_string(),
        ));
    }
    Ok(())
}

/// Exchanges IP packets of this size with a probe, and returns its MTU. Path MTU discovery applies, as for any pod.
pub fn echo(to: IpAddr, packet_bytes: u16, timeout: Duration) -> io::Result<u16> {
    let header_bytes = if to.is_ipv6() { 48 } else { 28 };
    let mut request = REQUEST.to_vec();
    request.resize(usize::from(packet_bytes.max(SMALL_BYTES)) - header_bytes, 0);
    let reply = exchange((to, ECHO_PORT).into(), &request, timeout)?;
    match reply.strip_prefix(REPLY) {
        Some([high, low, ..]) if reply.len() == request.len() => Ok(u16::from_be_bytes([*high, *low])),
        _ => Err(ErrorKind::InvalidData.into()),
    }
}

/// Answers until the socket's owner drops it. Replies are never answered, so two probes cannot be made to loop.
pub(super) fn serve_echo(socket: &Weak<UdpSocket>, mtu: u16) {
    let header = [&REPLY[..], &mtu.to_be_bytes()].concat();
    let mut packet = vec![0; mtu.into()];
    while let Some(socket) = socket.upgrade() {
        _ = socket.set_read_timeout(Some(ECHO_IDLE));
        if let Ok((length, from)) = socket.recv_from(&mut packet)
            && length >= header.len()
            && packet.starts_with(REQUEST)
        {
            packet[..header.len()].copy_from_slice(&header);
            _ = socket.send_to(&packet[..length], from);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn echo_answers_only_whole_requests() {
        let [server, client] = [(); 2].map(|()| Arc::new(UdpSocket::bind("127.0.0.1:0").unwrap()));
        let socket = Arc::downgrade(&server);
        std::thread::spawn(move || serve_echo(&socket, 0x0102));
        for packet in ["", "KPQ1", "KPR1..reply", "KPQ1..request"] {
            client
                .send_to(packet.as_bytes(), server.local_addr().unwrap())
                .unwrap();
        }
        let mut reply = [0; 64];
        let length = client.recv(&mut reply).unwrap();
        assert_eq!(&reply[..length], b"KPR1\x01\x02request");
    }
}
