//! An accept loop with only a total limit. Ports that others can reach use [`crate::listener`].

use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;

use crate::Shutdown;

/// After a failure (mostly: no file descriptors left), which would only come again at once.
const PAUSE: Duration = Duration::from_millis(100);

/// Has `serve` take each connection, until shutdown. At most `most` are open at once; more wait in the listen queue.
pub async fn accept<F>(listener: TcpListener, most: usize, shutdown: Shutdown, serve: impl Fn(TcpStream) -> F)
where
    F: Future<Output = ()> + Send + 'static,
{
    let places = Arc::new(Semaphore::new(most));
    loop {
        let next = async {
            let place = places.clone().acquire_owned().await;
            (place, listener.accept().await)
        };
        let (place, accepted) = tokio::select! {
            next = next => next,
            () = shutdown.wait() => return,
        };
        match accepted {
            Ok((stream, _)) => {
                let served = serve(stream);
                tokio::spawn(async move {
                    served.await;
                    drop(place);
                });
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    #[tokio::test]
    async fn one_more_waits_until_another_ends() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let shutdown = Shutdown::default();
        let echo = |mut stream: TcpStream| async move {
            let mut byte = [0];
            while stream.read_exact(&mut byte).await.is_ok() && stream.write_all(&byte).await.is_ok() {}
        };
        let server = tokio::spawn(accept(listener, 1, shutdown.clone(), echo));
        let mut byte = [7];
        let mut first = TcpStream::connect(address).await.unwrap();
        first.write_all(&byte).await.unwrap();
        first.read_exact(&mut byte).await.unwrap();
        let mut second = TcpStream::connect(address).await.unwrap();
        second.write_all(&byte).await.unwrap();
        let early = tokio::time::timeout(Duration::from_millis(50), second.read_exact(&mut byte)).await;
        assert!(early.is_err(), "only one is served at a time");
        drop(first);
        second.read_exact(&mut byte).await.unwrap();
        shutdown.set();
        server.await.unwrap();
    }
}
