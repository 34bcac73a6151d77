//! Connects the hosts of all days to one API server, through a Unix socket.

use std::path::Path;

use anyhow::Result;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use tokio::task::{JoinHandle, JoinSet};

/// The port of `api::SERVER`.
pub const API_PORT: u16 = 6443;

/// Runs on the API server's host.
pub fn export(socket: &Path) -> Result<()> {
    let listener = UnixListener::bind(socket)?;
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            tokio::spawn(async move {
                let mut server = TcpStream::connect(("127.0.0.1", API_PORT)).await?;
                server.set_nodelay(true)?;
                copy_bidirectional(&mut client, &mut server).await
            });
        }
    });
    Ok(())
}

/// Runs on a day's host. Aborting the task closes the port and its connections.
pub async fn import(socket: &Path, port: u16) -> Result<JoinHandle<()>> {
    let (listener, socket) = (TcpListener::bind(("127.0.0.1", port)).await?, socket.to_owned());
    Ok(tokio::spawn(async move {
        let mut connections = JoinSet::new();
        while let Ok((mut client, _)) = listener.accept().await {
            let socket = socket.clone();
            connections.spawn(async move {
                client.set_nodelay(true)?;
                copy_bidirectional(&mut client, &mut UnixStream::connect(socket).await?).await
            });
        }
    }))
}
