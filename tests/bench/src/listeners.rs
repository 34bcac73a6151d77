//! Finds the TCP ports of a node's programs, fills each from one address, and times an answer to another.
//!
//! It runs in the node's network namespace and connects to that node only. A program counts if it lies beside the kubelet.

use std::collections::{BTreeSet, HashMap};
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4, TcpStream};
use std::os::fd::{AsFd, AsRawFd};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use clap::Args;
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{self, AddressFamily, SockFlag, SockType, SockaddrIn, sockopt};

const HOLDER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);
/// Connections that are opened at once.
const BATCH_MIN: usize = 32;
const BATCH_MAX: usize = 120;
/// Just below the shortest timeout. A connection that is closed sooner was closed for a limit.
const YOUNG: Duration = Duration::from_millis(9500);
const FILL_TIMEOUT: Duration = Duration::from_secs(60);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
const TARGET: Duration = Duration::from_secs(1);
/// A query for `a.cluster.local`, framed for TCP.
const DNS_QUERY: &[u8] = b"\0\x21\0\x01\x01\0\0\x01\0\0\0\0\0\0\x01a\x07cluster\x05local\0\0\x01\0\x01";

/// Options of the listener benchmark.
#[derive(Args, Clone, Debug)]
pub struct Options {
    /// The node's certificate directory, for the store's client certificate
    #[arg(long)]
    pki: PathBuf,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Listener {
    program: String,
    bound: SocketAddr,
}

#[derive(Clone, Copy, Debug)]
enum Protocol {
    Dns,
    Https,
    MutualTls,
    Http,
}

/// Prints one row for each listener. Fails if one was not filled, or did not answer in time.
pub fn run(options: &Options) -> anyhow::Result<()> {
    keelson_base::files::raise_limit();
    println!(
        "{:26}{:22}{:>7}{:>9}{:>9}",
        "program", "address", "held", "idle ms", "full ms"
    );
    let mut failures = 0;
    for listener in listeners()? {
        let outcome = measure(&listener, &options.pki);
        failures += usize::from(!outcome.as_ref().is_ok_and(|(_, _, full)| *full < TARGET));
        let figures = match outcome {
            Ok((held, idle, full)) => format!("{held:>7}{:>9}{:>9}", idle.as_millis(), full.as_millis()),
            Err(error) => format!("  {error:#}"),
        };
        println!(
            "{:26}{:22}{figures}",
            listener.program,
            listener.bound.to_string()
        );
    }
    ensure!(
        failures == 0,
        "{failures} listeners missed the target of {TARGET:?}"
    );
    Ok(())
}

/// The number of connections held, and the time of an answer without and with them.
fn measure(listener: &Listener, pki: &Path) -> anyhow::Result<(usize, Duration, Duration)> {
    let address = match listener.bound.ip() {
        ip if ip.is_unspecified() => SocketAddrV4::new(Ipv4Addr::LOCALHOST, listener.bound.port()),
        IpAddr::V4(ip) => SocketAddrV4::new(ip, listener.bound.port()),
        IpAddr::V6(_) => bail!("the benchmark needs IPv4"),
    };
    let protocols: &[_] = match address.port() {
        53 => &[Protocol::Dns],
        _ => &[Protocol::Https, Protocol::MutualTls, Protocol::Http],
    };
    let answered = |&protocol| Some((protocol, ask(address, protocol, pki).ok()?));
    let (protocol, idle) = protocols
        .iter()
        .find_map(answered)
        .context("no answer even when idle")?;
    let held = fill(address, listener.bound)?;
    let full = ask(address, protocol, pki).with_context(|| format!("no answer with {} held", held.len()))?;
    Ok((held.len(), idle, full))
}

/// Opens silent connections until the server closes young ones.
fn fill(address: SocketAddrV4, bound: SocketAddr) -> anyhow::Result<Vec<(TcpStream, Instant)>> {
    let (began, mut held, mut ports) = (Instant::now(), Vec::new(), (1024..u16::MAX).cycle());
    while began.elapsed() < FILL_TIMEOUT {
        for _ in 0..(held.len() / 8).clamp(BATCH_MIN, BATCH_MAX) {
            let mut attempts = ports.by_ref().take(1000).map(|port| connect(port, address));
            let attempt = attempts.find(|attempt| !matches!(attempt, Err(Errno::EADDRINUSE)));
            let stream = attempt.unwrap_or(Err(Errno::EADDRINUSE));
            let stream = stream.with_context(|| format!("cannot connect with {} held", held.len()))?;
            held.push((stream, Instant::now()));
        }
        wait_until_accepted(bound)?;
        // A limit closes the oldest or the newest connections. Polling all would slow the filling.
        let (oldest, newest) = (
            &held[..held.len().min(BATCH_MAX)],
            &held[held.len().saturating_sub(BATCH_MAX)..],
        );
        let has_closed = [are_open(oldest)?, are_open(newest)?].concat().contains(&false);
        if has_closed && forget_closed(&mut held)? {
            // Closing the displaced ones takes a moment.
            std::thread::sleep(Duration::from_millis(300));
            forget_closed(&mut held)?;
            ensure!(!held.is_empty(), "it refuses {HOLDER}");
            return Ok(held);
        }
    }
    bail!("connections time out before the port is full, at {}", held.len())
}

fn wait_until_accepted(bound: SocketAddr) -> anyhow::Result<()> {
    let (mut fewest, mut progress) = (u32::MAX, Instant::now());
    while let Some(&(_, _, waiting @ 1..)) = listening(bound.is_ipv6())?.iter().find(|(at, ..)| *at == bound)
    {
        if waiting < fewest {
            (fewest, progress) = (waiting, Instant::now());
        }
        ensure!(
            progress.elapsed() < ANSWER_TIMEOUT,
            "it accepts no more connections"
        );
        std::thread::sleep(Duration::from_millis(2));
    }
    Ok(())
}

fn are_open(held: &[(TcpStream, Instant)]) -> nix::Result<Vec<bool>> {
    let hangup = PollFlags::from_bits_retain(libc::POLLRDHUP);
    let mut polled = Vec::from_iter(held.iter().map(|(stream, _)| PollFd::new(stream.as_fd(), hangup)));
    poll(&mut polled, PollTimeout::ZERO)?;
    Ok(polled
        .iter()
        .map(|one| one.revents() == Some(PollFlags::empty()))
        .collect())
}

/// Returns whether a young one was closed.
fn forget_closed(held: &mut Vec<(TcpStream, Instant)>) -> nix::Result<bool> {
    let (mut is_open, mut is_full) = (are_open(held)?.into_iter(), false);
    held.retain(|(_, opened)| {
        let is_open = is_open.next() == Some(true);
        is_full |= !is_open && opened.elapsed() < YOUNG;
        is_open
    });
    Ok(is_full)
}

fn connect(port: u16, address: SocketAddrV4) -> nix::Result<TcpStream> {
    let socket = socket::socket(
        AddressFamily::Inet,
        SockType::Stream,
        SockFlag::SOCK_CLOEXEC,
        None,
    )?;
    // Closing resets the connection, which frees its port at once.
    let linger = libc::linger {
        l_onoff: 1,
        l_linger: 0,
    };
    socket::setsockopt(&socket, sockopt::Linger, &linger)?;
    socket::bind(
        socket.as_raw_fd(),
        &SockaddrIn::from(SocketAddrV4::new(HOLDER, port)),
    )?;
    socket::connect(socket.as_raw_fd(), &SockaddrIn::from(address))?;
    Ok(socket.into())
}

/// The time from connecting to a complete response of any status.
fn ask(address: SocketAddrV4, protocol: Protocol, pki: &Path) -> anyhow::Result<Duration> {
    let mut curl = Command::new("curl");
    curl.args([
        "--silent",
        "--insecure",
        "--noproxy",
        "*",
        "--output",
        "/dev/null",
    ]);
    curl.args([
        "--write-out",
        "%{time_total}",
        "--max-time",
        &ANSWER_TIMEOUT.as_secs().to_string(),
    ]);
    let scheme = match protocol {
        Protocol::Dns => {
            let (began, mut stream) = (Instant::now(), TcpStream::connect(address)?);
            stream.set_read_timeout(Some(ANSWER_TIMEOUT))?;
            stream.write_all(DNS_QUERY)?;
            stream.read_exact(&mut [0; 14])?;
            return Ok(began.elapsed());
        }
        Protocol::MutualTls => {
            curl.arg("--cert").arg(pki.join("etcd/healthcheck-client.crt"));
            curl.arg("--key").arg(pki.join("etcd/healthcheck-client.key"));
            "https"
        }
        Protocol::Https => "https",
        Protocol::Http => "http",
    };
    let output = curl
        .arg(format!("{scheme}://{address}/healthz"))
        .output()
        .context("run curl")?;
    ensure!(output.status.success(), "curl ended with {}", output.status);
    Ok(Duration::from_secs_f64(
        String::from_utf8(output.stdout)?.parse()?,
    ))
}

/// Each listening socket of one family in this network namespace, with its inode and the connections that wait to be accepted.
fn listening(ipv6: bool) -> anyhow::Result<Vec<(SocketAddr, u64, u32)>> {
    let mut sockets = Vec::new();
    if let Ok(table) = File::open(if ipv6 { "/proc/net/tcp6" } else { "/proc/net/tcp" }) {
        // The kernel prints the listening sockets first.
        for line in BufReader::with_capacity(1024, table).lines().skip(1) {
            let line = line?;
            let fields = Vec::from_iter(line.split_whitespace());
            let [_, local, _, "0A", queues, _, _, _, _, inode, ..] = fields[..] else {
                break;
            };
            let waiting = u32::from_str_radix(&queues[9..], 16)?;
            sockets.push((
                socket_address(local).context("an address in /proc/net")?,
                inode.parse()?,
                waiting,
            ));
        }
    }
    Ok(sockets)
}

/// The kernel prints an address as 32-bit words in the host's byte order.
fn socket_address(text: &str) -> Option<SocketAddr> {
    let (words, port) = text.split_once(':')?;
    let mut bytes = Vec::new();
    for at in (0..words.len()).step_by(8) {
        bytes.extend(
            u32::from_str_radix(words.get(at..at + 8)?, 16)
                .ok()?
                .to_ne_bytes(),
        );
    }
    let ip = match <[u8; 4]>::try_from(&bytes[..]) {
        Ok(bytes) => IpAddr::from(bytes),
        Err(_) => Ipv6Addr::from(<[u8; 16]>::try_from(bytes).ok()?).into(),
    };
    Some(SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?))
}

fn listeners() -> anyhow::Result<BTreeSet<Listener>> {
    let sockets = listening(false)?.into_iter().chain(listening(true)?);
    let sockets: HashMap<_, _> = sockets
        .map(|(at, inode, _)| (PathBuf::from(format!("socket:[{inode}]")), at))
        .collect();
    let mut found = Vec::new();
    for (pid, words) in super::processes::in_this_network()? {
        for file in fs::read_dir(format!("/proc/{pid}/fd"))
            .into_iter()
            .flatten()
            .flatten()
        {
            let bound = fs::read_link(file.path())
                .ok()
                .and_then(|target| sockets.get(&target));
            found.extend(bound.map(|bound| (PathBuf::from(&words[0]), words.get(1).cloned(), *bound)));
        }
    }
    let kubelet = found.iter().find(|(path, ..)| path.ends_with("kubelet"));
    let directory = kubelet
        .context("no kubelet listens in this network namespace")?
        .0
        .parent();
    let ours = found.iter().filter(|(path, ..)| path.parent() == directory);
    let listener = |(path, argument, bound): &(PathBuf, Option<String>, SocketAddr)| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let subcommand = argument
            .as_deref()
            .filter(|_| name == "kubeadm")
            .unwrap_or_default();
        Listener {
            program: format!("{name} {subcommand}"),
            bound: *bound,
        }
    };
    Ok(ours.map(listener).collect())
}
