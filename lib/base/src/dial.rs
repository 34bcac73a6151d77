//! Resolves names and opens TCP connections for every program, so that a silent address does not hide the others.
//!
//! Attempts overlap, as in RFC 8305: the address families alternate, and the next attempt starts when one fails or
//! after `ATTEMPT_DELAY`. The first connection wins. Callers set the time limit.
//!
//! No task is spawned, so dropping a future closes its sockets. A lookup that the system's resolver has begun cannot be
//! interrupted; it ends on its blocking thread.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use http::Uri;
use hyper_util::rt::TokioIo;
use tokio::net::{TcpStream, ToSocketAddrs};
use tokio::time::timeout;

/// The head start of each attempt. Go gives the same to the first address family.
const ATTEMPT_DELAY: Duration = Duration::from_millis(300);
/// Further addresses of a name are not tried. This bounds the sockets that one call holds.
const ADDRESSES_MAX: usize = 32;
const CONNECT_TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);

/// The addresses of `"HOST:PORT"` or `(host, port)`, in the resolver's order.
#[expect(clippy::disallowed_methods, reason = "this is the shared lookup")]
pub async fn lookup(target: impl ToSocketAddrs) -> io::Result<Vec<SocketAddr>> {
    Ok(tokio::net::lookup_host(target).await?.collect())
}

/// As [`lookup`], for code that may block.
#[expect(clippy::disallowed_methods, reason = "this is the shared lookup")]
pub fn lookup_blocking(target: impl std::net::ToSocketAddrs) -> io::Result<Vec<SocketAddr>> {
    Ok(target.to_socket_addrs()?.collect())
}

/// Connects to `"HOST:PORT"`, `(host, port)` or a socket address.
pub async fn connect(target: impl ToSocketAddrs) -> io::Result<TcpStream> {
    let addresses = lookup(target).await?;
    connect_any(&addresses).await
}

/// Connects to one of these addresses and to no other, for callers that check a name's addresses first.
pub async fn connect_any(addresses: &[SocketAddr]) -> io::Result<TcpStream> {
    match addresses {
        [only] => TcpStream::connect(*only).await,
        _ => race(plan_attempts(addresses), ATTEMPT_DELAY, TcpStream::connect).await,
    }
}

/// Alternates the families, starting with that of the first address. Each family keeps its order.
fn plan_attempts(addresses: &[SocketAddr]) -> Vec<SocketAddr> {
    let is_ipv4 = |address: &SocketAddr| address.ip().to_canonical().is_ipv4();
    let (preferred, other): (Vec<SocketAddr>, Vec<SocketAddr>) = addresses
        .iter()
        .copied()
        .partition(|address| Some(is_ipv4(address)) == addresses.first().map(is_ipv4));
    let pairs = (0..addresses.len()).flat_map(|index| [preferred.get(index), other.get(index)]);
    pairs.flatten().copied().take(ADDRESSES_MAX).collect()
}

/// If all attempts fail, the error is a refusal if there was one, because it shows that a host was reached.
async fn race<T, F: Future<Output = io::Result<T>>>(
    addresses: Vec<SocketAddr>,
    delay: Duration,
    open: impl Fn(SocketAddr) -> F,
) -> io::Result<T> {
    let (mut waiting, mut attempts) = (addresses.into_iter(), FuturesUnordered::new());
    let mut failure = None;
    loop {
        if let Some(address) = waiting.next() {
            attempts.push(open(address));
        }
        let finished = if waiting.as_slice().is_empty() {
            attempts.next().await
        } else if let Ok(finished) = timeout(delay, attempts.next()).await {
            finished
        } else {
            continue;
        };
        match finished {
            Some(Ok(stream)) => return Ok(stream),
            Some(Err(error)) if failure.is_none() || error.kind() == ErrorKind::ConnectionRefused => {
                failure = Some(error);
            }
            Some(Err(_)) => {}
            None => return Err(failure.unwrap_or_else(|| io::Error::other("the name has no address"))),
        }
    }
}

/// Why a [`Connector`] has no connection.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    #[error("cannot resolve {0:?}")]
    Lookup(String, #[source] io::Error),
    #[error("tcp connect error")]
    Connect(#[source] io::Error),
}

/// The TCP connector of hyper's and tonic's clients. Its connections are [`long_lived`](crate::socket::long_lived).
#[derive(Clone, Debug)]
pub struct Connector {
    connect_timeout: Duration,
}

impl Connector {
    /// The time limit covers all attempts together. The lookup before them has the resolver's own limits.
    pub fn new(connect_timeout: Duration) -> Self {
        Self { connect_timeout }
    }
}

impl Default for Connector {
    fn default() -> Self {
        Self::new(CONNECT_TIMEOUT_DEFAULT)
    }
}

impl tower::Service<Uri> for Connector {
    type Response = TokioIo<TcpStream>;
    type Error = Error;
    type Future = BoxFuture<'static, Result<TokioIo<TcpStream>, Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let (target, limit) = (host_and_port(&uri), self.connect_timeout);
        Box::pin(async move {
            let found = lookup(target.clone()).await;
            let addresses = found.map_err(|error| Error::Lookup(target.0, error))?;
            let connected = timeout(limit, connect_any(&addresses)).await;
            let stream = connected
                .unwrap_or_else(|elapsed| Err(elapsed.into()))
                .map_err(Error::Connect)?;
            crate::socket::long_lived(&stream);
            Ok(TokioIo::new(stream))
        })
    }
}

/// The host of a URI without brackets, and its port or that of its scheme.
pub fn host_and_port(uri: &Uri) -> (String, u16) {
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    let default_port = if uri.scheme_str() == Some("http") { 80 } else { 443 };
    (host.to_owned(), uri.port_u16().unwrap_or(default_port))
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::sync::Arc;

    use futures::FutureExt;
    use tokio::net::{TcpListener, TcpSocket};
    use tokio::sync::Notify;
    use tower::ServiceExt;

    use super::*;

    const NEVER: Duration = Duration::from_secs(86_400);

    /// Addresses that differ in their ports. Those with an even port are IPv6.
    fn addresses(ports: impl IntoIterator<Item = u16>) -> Vec<SocketAddr> {
        let address = |port: u16| {
            let host = if port.is_multiple_of(2) {
                "[::1]"
            } else {
                "127.0.0.1"
            };
            format!("{host}:{port}").parse().unwrap()
        };
        ports.into_iter().map(address).collect()
    }

    #[test]
    fn families_alternate_and_keep_their_order() {
        let plan = |ports: &[u16]| plan_attempts(&addresses(ports.iter().copied()));
        assert_eq!(plan(&[6, 4, 2, 1, 3]), addresses([6, 1, 4, 3, 2]));
        assert_eq!(plan(&[1, 2, 4, 6]), addresses([1, 2, 4, 6]));
        assert_eq!(plan(&[5, 3, 1]), addresses([5, 3, 1]));
        assert!(plan(&[]).is_empty());
    }

    #[test]
    fn many_addresses_do_not_displace_the_other_family() {
        let plan = plan_attempts(&addresses((1..100).map(|number| number * 2).chain([1])));
        assert_eq!((plan.len(), plan[1].port()), (ADDRESSES_MAX, 1));
    }

    #[tokio::test]
    async fn reaches_an_address_behind_silent_ones() {
        let open = |address: SocketAddr| async move {
            match address.port() {
                3 => Ok(3),
                _ => pending().await,
            }
        };
        assert_eq!(race(addresses(1..=4), Duration::ZERO, open).await.unwrap(), 3);
    }

    #[tokio::test]
    async fn slow_attempt_continues_after_the_next_has_failed() {
        let second_started = &Notify::new();
        let open = |address: SocketAddr| async move {
            if address.port() == 2 {
                second_started.notify_one();
                return Err(io::Error::from(ErrorKind::ConnectionRefused));
            }
            second_started.notified().await;
            Ok(address.port())
        };
        assert_eq!(race(addresses(1..=2), Duration::ZERO, open).await.unwrap(), 1);
    }

    #[tokio::test]
    async fn failure_starts_the_next_attempt_and_a_refusal_is_reported() {
        let open = |address: SocketAddr| async move {
            Err::<(), _>(io::Error::from(match address.port() {
                2 => ErrorKind::ConnectionRefused,
                _ => ErrorKind::NetworkUnreachable,
            }))
        };
        let error = race(addresses(1..=3), NEVER, open).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::ConnectionRefused);
    }

    #[tokio::test]
    async fn first_attempt_has_a_head_start_and_ends_with_the_call() {
        let socket = Arc::new(());
        let open = |_: SocketAddr| {
            let held = socket.clone();
            pending::<io::Result<()>>().inspect(move |_| drop(held))
        };
        let mut call = Box::pin(race(addresses(1..=3), NEVER, open));
        assert!(call.as_mut().now_or_never().is_none());
        assert_eq!(Arc::strong_count(&socket), 2);
        drop(call);
        assert_eq!(Arc::strong_count(&socket), 1);
    }

    #[tokio::test]
    async fn connects_past_a_closed_port() {
        let closed = TcpSocket::new_v4().unwrap();
        closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let both = [closed.local_addr().unwrap(), listener.local_addr().unwrap()];
        assert_eq!(connect_any(&both).await.unwrap().peer_addr().unwrap(), both[1]);
        assert!(connect_any(&[]).await.is_err());
    }

    #[tokio::test]
    async fn connector_dials_the_name_in_a_uri() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let uri: Uri = format!("https://localhost:{}", address.port()).parse().unwrap();
        let stream = Connector::default().oneshot(uri).await.unwrap().into_inner();
        assert_eq!(stream.peer_addr().unwrap(), address);
        assert!(stream.nodelay().unwrap());
    }

    #[test]
    fn port_defaults_to_that_of_the_scheme() {
        for (uri, host, port) in [
            ("http://a.test", "a.test", 80),
            ("https://[::1]/path", "::1", 443),
            ("https://a.test:8443", "a.test", 8443),
        ] {
            assert_eq!(host_and_port(&uri.parse().unwrap()), (host.to_owned(), port));
        }
    }
}
