//! A TCP relay to the test's store that can freeze, like a member that stops without closing its connections.

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use crate::cluster::Store;

pub struct Relay {
    pub url: String,
    frozen: watch::Sender<bool>,
}

impl Relay {
    pub async fn start(store: &Store) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let target = store.url.trim_start_matches("http://").to_owned();
        let (frozen, state) = watch::channel(false);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let (client, store) = (
                    client.into_split(),
                    TcpStream::connect(&target).await.unwrap().into_split(),
                );
                tokio::spawn(copy(client.0, store.1, state.clone()));
                tokio::spawn(copy(store.0, client.1, state.clone()));
            }
        });
        Self { url, frozen }
    }

    pub fn freeze(&self, frozen: bool) {
        self.frozen.send_replace(frozen);
    }
}

async fn copy(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    mut frozen: watch::Receiver<bool>,
) -> Option<()> {
    to.as_ref().set_nodelay(true).ok()?;
    let mut buffer = vec![0; 16 << 10];
    loop {
        let length = from.read(&mut buffer).await.ok().filter(|length| *length > 0)?;
        frozen.wait_for(|frozen| !frozen).await.ok()?;
        to.write_all(&buffer[..length]).await.ok()?;
    }
}
