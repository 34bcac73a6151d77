//! Anonymous network namespaces, which disappear with the test process, and TCP and UDP probes from them.

use std::fs::File;
use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::AsRawFd;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use nix::sched::{CloneFlags, setns, unshare};
use socket2::{Domain, Socket, Type};

/// How long a probe waits. The kernel completes a TCP handshake over veth without scheduling any process.
const PROBE_WAIT: Duration = Duration::from_millis(40);
const TRANSFER_WAIT: Duration = Duration::from_secs(3);
pub const PAYLOAD: &[u8] = b"pod payload ";
/// Numbers the UDP source ports, so that a probe does not inherit an earlier conntrack entry.
static PROBES: AtomicU32 = AtomicU32::new(0);

pub struct Netns(File);

impl Netns {
    pub fn new() -> Self {
        let create = || {
            unshare(CloneFlags::CLONE_NEWNET).expect("this test needs root");
            std::fs::write("/proc/sys/net/ipv6/conf/default/accept_dad", "0").unwrap();
            File::open("/proc/thread-self/ns/net").unwrap()
        };
        let netns = Self(std::thread::spawn(create).join().unwrap());
        netns.sh("ip link set lo up");
        netns
    }

    pub fn path(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.0.as_raw_fd())
    }

    /// Sockets, threads and processes created by `work` belong to this namespace.
    pub fn enter<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        let inside = || {
            setns(&self.0, CloneFlags::CLONE_NEWNET).unwrap();
            work()
        };
        std::thread::scope(|scope| scope.spawn(inside).join().unwrap())
    }

    pub fn sh(&self, script: &str) -> String {
        let output = self.enter(|| Command::new("sh").args(["-ec", script]).output().unwrap());
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Accepts TCP connections, and answers UDP with the port's number.
    pub fn listen(&self, ip: IpAddr, port: u16) {
        let (tcp, udp) = self.enter(|| {
            (
                TcpListener::bind((ip, port)).unwrap(),
                UdpSocket::bind((ip, port)).unwrap(),
            )
        });
        std::thread::spawn(move || tcp.incoming().for_each(drop));
        std::thread::spawn(move || {
            while let Ok((_, client)) = udp.recv_from(&mut [0]) {
                _ = udp.send_to(&port.to_be_bytes(), client);
            }
        });
    }

    /// The status and body of an HTTP response.
    pub fn get(&self, address: SocketAddr, path: &str) -> Option<(u16, String)> {
        let mut stream = self.enter(|| TcpStream::connect(address)).ok()?;
        stream.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        stream
            .write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes())
            .ok()?;
        let mut response = String::new();
        stream.read_to_string(&mut response).ok()?;
        let (head, body) = response.split_once("\r\n\r\n")?;
        Some((head.split(' ').nth(1)?.parse().ok()?, body.to_owned()))
    }

    /// A non-blocking UDP socket with a fresh source port.
    pub fn udp(&self, to: SocketAddr) -> UdpSocket {
        self.enter(|| connect(to, "UDP")).into()
    }

    /// Probes all targets at once and returns which responded.
    pub fn probe(&self, targets: &[(SocketAddr, &str)]) -> Vec<bool> {
        let sockets: Vec<_> = self.enter(|| {
            targets
                .iter()
                .map(|(to, protocol)| connect(*to, protocol))
                .collect()
        });
        std::thread::sleep(PROBE_WAIT);
        let responded = |socket: Socket| match socket.r#type().unwrap() {
            Type::STREAM => socket.peer_addr().is_ok(),
            _ => UdpSocket::from(socket).recv(&mut [0; 2]).is_ok(),
        };
        sockets.into_iter().map(responded).collect()
    }

    /// Both ends of a TCP connection to an address of `server`.
    pub fn connection(&self, server: &Self, ip: IpAddr) -> Option<[TcpStream; 2]> {
        let listener = server.enter(|| TcpListener::bind((ip, 0))).unwrap();
        let client = self.enter(|| TcpStream::connect_timeout(&listener.local_addr()?, TRANSFER_WAIT));
        Some([client.ok()?, listener.accept().unwrap().0])
    }

    /// Whether a new connection [`carries`] data.
    pub fn transfers(&self, server: &Self, ip: IpAddr) -> bool {
        self.connection(server, ip).is_some_and(|ends| carries(&ends))
    }

    /// Whether a TCP connection succeeds, for each address.
    pub fn reaches(&self, ips: &[IpAddr], port: u16) -> Vec<bool> {
        self.probe(
            &ips.iter()
                .map(|ip| ((*ip, port).into(), "TCP"))
                .collect::<Vec<_>>(),
        )
    }
}

/// Whether several full segments of [`PAYLOAD`] arrive in each direction.
pub fn carries([client, server]: &[TcpStream; 2]) -> bool {
    [(client, server), (server, client)]
        .into_iter()
        .all(|(mut from, mut to)| {
            let mut data = PAYLOAD.repeat(600);
            to.set_read_timeout(Some(TRANSFER_WAIT)).unwrap();
            from.write_all(&data)
                .and_then(|()| to.read_exact(&mut data))
                .is_ok()
        })
}

fn connect(to: SocketAddr, protocol: &str) -> Socket {
    let kind = if protocol == "TCP" {
        Type::STREAM
    } else {
        Type::DGRAM
    };
    let socket = Socket::new(Domain::for_address(to), kind.nonblocking(), None).unwrap();
    if kind == Type::STREAM {
        _ = socket.connect(&to.into());
        return socket;
    }
    let mut local = socket.local_addr().unwrap().as_socket().unwrap();
    local.set_port(11_000 + (PROBES.fetch_add(1, Ordering::Relaxed) % 50_021) as u16);
    socket.bind(&local.into()).unwrap();
    _ = socket.connect(&to.into()).and_then(|()| socket.send(b"?"));
    socket
}
