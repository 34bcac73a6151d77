//! Sockets of connections that may be silent for long: an exec, a watch, a forwarded port.

use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpStream};

/// How often the kernel asks whether the other end is still there, as Go's programs have it. It gives up after nine
/// questions without an answer.
const ALIVE_INTERVAL: Duration = Duration::from_secs(15);

/// What is written is sent at once, and the connection ends when the machine at its other end is gone without a word.
pub fn long_lived(stream: &TcpStream) {
    let alive = TcpKeepalive::new()
        .with_time(ALIVE_INTERVAL)
        .with_interval(ALIVE_INTERVAL);
    let set = stream
        .set_nodelay(true)
        .and_then(|()| SockRef::from(stream).set_tcp_keepalive(&alive));
    if let Err(error) = set {
        // The other end has gone already; the next read says so.
        tracing::debug!(%error, "cannot set socket options");
    }
}

/// Lets as many connections wait for `accept` as `net.core.somaxconn` allows, as Go's servers do. tokio asks for 128,
/// beyond which the kernel drops new connections, and their clients try again only after seconds.
pub fn use_longest_backlog(listener: &TcpListener) -> std::io::Result<()> {
    SockRef::from(listener).listen(i32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn longest_backlog_holds_a_burst_of_connections() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        use_longest_backlog(&listener).unwrap();
        let burst = (0..300).map(|_| TcpStream::connect(listener.local_addr().unwrap()));
        let connected = tokio::time::timeout(Duration::from_secs(60), futures::future::try_join_all(burst));
        assert_eq!(connected.await.unwrap().unwrap().len(), 300);
    }

    #[tokio::test]
    async fn a_silent_connection_is_asked_about() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let stream = TcpStream::connect(address).await.unwrap();
        long_lived(&stream);
        assert!(stream.nodelay().unwrap());
        assert!(SockRef::from(&stream).keepalive().unwrap());
    }
}
