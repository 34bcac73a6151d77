//! A TCP relay to the test's store that can freeze, like a member that stops without closing its connections.

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use crate::cluster::Store;

pub struct Relay {
    pub url: String,
    requests_frozen: watch::Sender<bool>,
    replies_frozen: watch::Sender<bool>,
    requested: watch::Receiver<()>,
}

impl Relay {
    pub async fn start(store: &Store) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let target = store.url.trim_start_matches("http://").to_owned();
        let (requests_frozen, requests) = watch::channel(false);
        let (replies_frozen, replies) = watch::channel(false);
        let (on_request, requested) = watch::channel(());
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let (client, store) = (
                    client.into_split(),
                    TcpStream::connect(&target).await.unwrap().into_split(),
                );
                tokio::spawn(copy(
                    client.0,
                    store.1,
                    requests.clone(),
                    Some(on_request.clone()),
                ));
                tokio::spawn(copy(store.0, client.1, replies.clone(), None));
            }
        });
        Self {
            url,
            requests_frozen,
            replies_frozen,
            requested,
        }
    }

    pub fn freeze(&self, frozen: bool) {
        self.requests_frozen.send_replace(frozen);
        self.freeze_replies(frozen);
    }

    pub fn freeze_replies(&self, frozen: bool) {
        self.replies_frozen.send_replace(frozen);
    }

    /// Waits until a client next sends something to the store.
    pub async fn next_request(&self) {
        let mut requested = self.requested.clone();
        requested.borrow_and_update();
        requested.changed().await.unwrap();
    }
}

async fn copy(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    mut frozen: watch::Receiver<bool>,
    on_data: Option<watch::Sender<()>>,
) -> Option<()> {
    to.as_ref().set_nodelay(true).ok()?;
    let mut buffer = vec![0; 16 << 10];
    loop {
        let length = from.read(&mut buffer).await.ok().filter(|length| *length > 0)?;
        if let Some(on_data) = &on_data {
            on_data.send_replace(());
        }
        frozen.wait_for(|frozen| !frozen).await.ok()?;
        to.write_all(&buffer[..length]).await.ok()?;
    }
}
