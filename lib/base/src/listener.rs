//! The listener policy of every port: timeouts, connection limits that are fair between sources, and closing after a 401.
//!
//! A source is an IPv4 address or an IPv6 /64. One source can stand for many clients (a balancer, NAT, loopback), so
//! a limit first closes an old connection and only then refuses a new one:
//!
//! - A source at [`Policy::per_source_max`] loses its longest idle unauthenticated connection. Authenticated
//!   connections do not count towards this limit.
//! - A port at [`Policy::connections_max`] takes a connection from the source that holds the most.
//!
//! A connection is idle while it has no open request. A response that still streams and an upgraded connection never
//! time out.

mod activity;
mod connection;
mod escape;
mod heads;
mod held;
mod http;
mod limiter;
#[cfg(test)]
mod tests;

use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};

pub use activity::{Activity, OpenRequest};
pub use connection::Connection;
pub use escape::Escaping;
pub use heads::{HEADER_LIST_BYTES_MAX, HEADERS_MAX, http_builder};
pub use held::Held;
pub use limiter::ConnectionLimiter;

use crate::Shutdown;

/// The pause after a failed accept, which mostly means that no file descriptor is left.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The limits of one port.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Policy {
    /// Open connections in total.
    pub connections_max: usize,
    /// Unauthenticated connections of one source.
    pub per_source_max: usize,
    /// Time for the TLS handshake.
    pub handshake_timeout: Duration,
    /// Time for the headers of the first request. Later headers must arrive within the idle timeout.
    pub header_timeout: Duration,
    /// Time without an open request after which a connection is closed.
    pub idle_timeout: Duration,
    /// Time that a closing connection gets for requests and responses that are already on the wire.
    pub close_timeout: Duration,
    /// Whether a 401 closes the connection. A proxy that relays its backends' challenges turns this off.
    pub close_after_401: bool,
}

impl Policy {
    /// The defaults for a port of this size. One source may hold half of it without authenticating.
    pub const fn new(connections_max: usize) -> Self {
        Self {
            connections_max,
            per_source_max: connections_max.div_ceil(2),
            handshake_timeout: Duration::from_secs(10),
            header_timeout: Duration::from_secs(30),
            idle_timeout: Duration::from_secs(90),
            close_timeout: Duration::from_secs(5),
            close_after_401: true,
        }
    }
}

/// Runs `serve` in a task for each admitted connection, until shutdown. The task is cancelled if the connection is
/// evicted. Sockets have `TCP_NODELAY` and keep-alive probes.
pub async fn accept<F>(
    listener: TcpListener,
    policy: Policy,
    shutdown: Shutdown,
    serve: impl Fn(TcpStream, Connection) -> F,
) where
    F: Future<Output = ()> + Send + 'static,
{
    let limiter = ConnectionLimiter::new(policy);
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = shutdown.wait() => return,
        };
        let (stream, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let Some(connection) = limiter.admit(peer) else {
            continue;
        };
        crate::socket::long_lived(&stream);
        // Boxed, or the task would hold room for the future twice.
        let served = Box::pin(serve(stream, connection.clone()));
        tokio::spawn(async move {
            tokio::select! {
                () = served => {}
                () = connection.evicted() => {}
            }
        });
    }
}
