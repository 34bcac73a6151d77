//! Serves the connections of low priority on threads of their own, from the handshake on.
//!
//! A runtime runs its tasks in order, so each step of a Lease renewal would wait for the thousands of connections that
//! one EndpointSlice or one restart wakes. Most belong to programs that can wait, and say so with
//! [`LOW_PRIORITY_PROTOCOL`]. The claim needs no proof, because it grants no right.

use std::io::ErrorKind;
use std::sync::LazyLock;

use keelson_base::tls::LOW_PRIORITY_PROTOCOL;
use rustls::server::Accepted;
use tokio::net::TcpStream;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinSet;
use tokio_rustls::StartHandshake;

use crate::limits::LOW_PRIORITY_THREADS_MAX;
use crate::long_work::CORES;

/// A connection whose ClientHello has been read. It is boxed, because a future keeps room for its arguments.
pub(super) type Hello = Box<StartHandshake<TcpStream>>;

/// It has half of the cores. Without it, the connections share the main runtime.
static RUNTIME: LazyLock<Option<Runtime>> = LazyLock::new(|| {
    let built = Builder::new_multi_thread()
        .worker_threads((*CORES / 2).clamp(1, LOW_PRIORITY_THREADS_MAX))
        .max_blocking_threads(64)
        .thread_name("low-priority")
        .enable_all()
        .build();
    built
        .inspect_err(
            |error| tracing::warn!(%error, "cannot start the threads for connections of low priority"),
        )
        .ok()
});

pub(super) fn is_requested(hello: &Hello) -> bool {
    let offered = hello.client_hello().alpn();
    offered.is_some_and(|mut names| names.any(|name| name == LOW_PRIORITY_PROTOCOL))
}

/// Runs `serve` on those threads, unless the client has left by then. Dropping the future ends the connection.
pub(super) async fn run<F>(
    hello: Hello,
    serve: impl FnOnce(Hello) -> F + Send + 'static,
) -> std::io::Result<()>
where
    F: Future<Output = ()> + Send,
{
    let (accepted, socket) = detach(hello)?;
    let serving = async move {
        match socket.peek(&mut [0]) {
            Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
            Err(error) if error.kind() != ErrorKind::WouldBlock => return Err(error),
            _ => {}
        }
        serve(attach(accepted, socket)?).await;
        Ok(())
    };
    let runtime = RUNTIME
        .as_ref()
        .map_or_else(Handle::current, |own| own.handle().clone());
    let mut task = JoinSet::new();
    task.spawn_on(serving, &runtime);
    task.join_next().await.expect("the set has one task")?
}

/// Takes the socket from the runtime with which it is registered.
fn detach(hello: Hello) -> std::io::Result<(Box<Accepted>, std::net::TcpStream)> {
    Ok((Box::new(hello.accepted), hello.io.into_std()?))
}

fn attach(accepted: Box<Accepted>, socket: std::net::TcpStream) -> std::io::Result<Hello> {
    Ok(StartHandshake::from_parts(*accepted, TcpStream::from_std(socket)?).into())
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, mpsc};
    use std::time::Duration;

    use futures::FutureExt;
    use keelson_base::tls::{Offer, server_config};
    use keelson_base::{any_client, any_server_config, self_signed};
    use tokio::net::TcpListener;
    use tokio_rustls::LazyConfigAcceptor;

    use super::*;

    /// A client that has sent its ClientHello, and the server's side.
    async fn connect(protocols: &[&[u8]]) -> (rustls::ClientConnection, std::net::TcpStream, Hello) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let near = keelson_base::dial::connect(listener.local_addr().unwrap()).await;
        let mut near = near.unwrap().into_std().unwrap();
        near.set_nonblocking(false).unwrap();
        near.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        let mut tls = any_server_config(None).unwrap();
        tls.alpn_protocols = protocols.iter().map(|name| name.to_vec()).collect();
        let mut client =
            rustls::ClientConnection::new(Arc::new(tls), "localhost".try_into().unwrap()).unwrap();
        client.write_tls(&mut near).unwrap();
        let (far, _) = listener.accept().await.unwrap();
        (
            client,
            near,
            LazyConfigAcceptor::new(Default::default(), far)
                .await
                .unwrap()
                .into(),
        )
    }

    #[tokio::test]
    async fn only_the_marked_hello_requests_low_priority() {
        assert!(is_requested(&connect(&[b"h2", LOW_PRIORITY_PROTOCOL]).await.2));
        assert!(!is_requested(&connect(&[b"h2"]).await.2));
        assert!(!is_requested(&connect(&[]).await.2));
    }

    #[tokio::test]
    async fn handshake_needs_no_turn_of_the_main_runtime() {
        let (mut client, mut socket, hello) = connect(&[b"h2", LOW_PRIORITY_PROTOCOL]).await;
        let certificate = self_signed::certificate(vec!["localhost".to_owned()]).unwrap();
        let tls = server_config(certificate, any_client(), &["h2"], &Offer::default()).unwrap();
        let (sender, completed) = mpsc::channel();
        let mut running = Box::pin(run(hello, async move |hello| {
            sender.send(hello.into_stream(tls).await.map(drop)).unwrap();
        }));
        _ = running.as_mut().now_or_never();
        // These calls block the test's only thread.
        client.complete_io(&mut socket).unwrap();
        completed.recv().unwrap().unwrap();
        assert_eq!(client.alpn_protocol(), Some(&b"h2"[..]));
    }

    #[tokio::test]
    async fn client_that_has_left_gets_no_handshake() {
        let (_, socket, hello) = connect(&[LOW_PRIORITY_PROTOCOL]).await;
        drop(socket);
        assert_eq!(hello.io.peek(&mut [0]).await.unwrap(), 0);
        let outcome = run(hello, async |_| panic!("the connection is served")).await;
        assert_eq!(outcome.unwrap_err().kind(), ErrorKind::UnexpectedEof);
    }
}
