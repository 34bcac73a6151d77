//! gRPC over a unix socket: the container runtime's, and those of plugins.

use hyper_util::rt::TokioIo;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use tokio::net::UnixStream;
use tonic::transport::server::Router;
use tonic::transport::{Channel, Endpoint};

/// Connects on the first call and reconnects after a failure.
pub fn channel(path: PathBuf) -> Channel {
    // The URI is never resolved: the connector goes to the socket.
    Endpoint::from_static("http://localhost").connect_with_connector_lazy(tower::service_fn(move |_| {
        let path = path.clone();
        async move { UnixStream::connect(path).await.map(TokioIo::new) }
    }))
}

/// Serves gRPC on `directory/kubelet.sock` in the background.
pub fn serve(directory: &Path, router: Router) -> std::io::Result<()> {
    serve_as(directory, "kubelet.sock", router)
}

pub(crate) fn serve_as(directory: &Path, name: &str, router: Router) -> std::io::Result<()> {
    std::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o750)
        .create(directory)?;
    let path = directory.join(name);
    // If a stale socket cannot be removed, binding reports it.
    let _ = std::fs::remove_file(&path);
    let connections = keelson_proto::unix::incoming(tokio::net::UnixListener::bind(&path)?);
    tokio::spawn(async move {
        if let Err(error) = router.serve_with_incoming(connections).await {
            tracing::error!(?path, %error, "gRPC server failed");
        }
    });
    Ok(())
}

/// A request with a deadline.
pub fn request<T>(message: T, timeout: std::time::Duration) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.set_timeout(timeout);
    request
}

#[cfg(test)]
mod tests {
    use super::*;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    #[tokio::test]
    async fn answers_clients_that_send_the_socket_path_as_authority() {
        const HEADERS: u8 = 1;
        let dir = tempfile::tempdir().unwrap();
        serve(
            dir.path(),
            tonic::transport::Server::builder().add_routes(Default::default()),
        )
        .unwrap();
        let mut client = UnixStream::connect(dir.path().join("kubelet.sock"))
            .await
            .unwrap();
        let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
        // POST http /, then the authority in a CONTINUATION frame.
        let request = b"\0\0\x03\x01\x01\0\0\0\x01\x83\x86\x84\0\0\x09\x09\x04\0\0\0\x01\x41\x07/a.sock";
        client.write_all(&[&preface[..], request].concat()).await.unwrap();
        loop {
            let mut head = [0; 9];
            client.read_exact(&mut head).await.unwrap();
            let [_, _, length, kind, .., stream] = head;
            if stream == 1 {
                assert_eq!(kind, HEADERS);
                break;
            }
            client.read_exact(&mut vec![0; length.into()]).await.unwrap();
        }
    }
}
