//! Gives the kubelet a client at once, even if it has no credentials yet or no API server at all.

use crate::resources::certificates::client;
use crate::settings::Config;
use anyhow::Context;
use keelson_client::ConnectError;
use kube::client::Body;
use std::io;
use std::path::Path;
use tokio::sync::watch;

const USER_AGENT: &str = concat!(
    "kubelet/v1.",
    keelson_base::kubernetes_minor!(),
    ".0+keelson.",
    env!("CARGO_PKG_VERSION")
);

/// Where the real client of a [`deferred`] one is put.
type Slot = watch::Sender<Option<kube::Client>>;

/// How far the kubelet is from using the API.
pub(super) enum ApiAccess<'a> {
    Ready,
    /// Requests wait until a certificate has been signed. Has the bootstrap kubeconfig and the one to write.
    Bootstrap(Slot, (&'a Path, &'a Path)),
    /// Requests wait as long as this lives, so that no watch is retried.
    Standalone {
        _slot: Slot,
    },
}

impl<'a> ApiAccess<'a> {
    /// Sends no request.
    pub(super) async fn open(config: &'a Config) -> anyhow::Result<(Self, kube::Client)> {
        let (slot, waiting) = deferred();
        if let Some(files) = client::needed_bootstrap(config)? {
            return Ok((Self::Bootstrap(slot, files), waiting));
        }
        match connect(config.kubeconfig.as_deref()).await {
            Err(ConnectError::InCluster(_)) if config.bootstrap_kubeconfig.is_none() => {
                Ok((Self::Standalone { _slot: slot }, waiting))
            }
            connected => Ok((
                Self::Ready,
                connected.context("cannot connect to the API server")?,
            )),
        }
    }

    /// Returns when the client has credentials.
    pub(super) async fn authenticate(&self, config: &Config) -> anyhow::Result<()> {
        if let Self::Bootstrap(slot, files) = self {
            client::run_bootstrap(config, *files).await?;
            let connected = connect(config.kubeconfig.as_deref()).await;
            slot.send_replace(Some(connected.context("cannot connect to the API server")?));
        }
        Ok(())
    }
}

/// A client with a connection of its own, which its first request opens.
pub(super) async fn connect(kubeconfig: Option<&Path>) -> Result<kube::Client, ConnectError> {
    keelson_client::connect(kubeconfig, USER_AGENT).await
}

/// A client whose requests fail at once.
pub(super) fn unavailable() -> kube::Client {
    deferred().1
}

/// A client whose requests wait until the slot is filled, and fail if it is dropped instead.
fn deferred() -> (Slot, kube::Client) {
    let (slot, filled) = watch::channel(None::<kube::Client>);
    let service = tower::service_fn(move |request: http::Request<Body>| {
        let mut filled = filled.clone();
        async move {
            let client = filled
                .wait_for(Option::is_some)
                .await
                .ok()
                .and_then(|real| real.clone());
            let client = client.ok_or_else(|| io::Error::other("the kubelet runs without an API server"))?;
            Ok::<_, tower::BoxError>(client.send(request).await?)
        }
    });
    (slot, kube::Client::new(service, "default"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[tokio::test]
    async fn requests_wait_for_the_real_client() {
        let request = || http::Request::new(Vec::new());
        let (slot, client) = deferred();
        let mut response = std::pin::pin!(client.request_text(request()));
        assert!(response.as_mut().now_or_never().is_none());
        let server =
            tower::service_fn(|_| async { http::Response::builder().body(Body::from(b"ok".to_vec())) });
        slot.send_replace(Some(kube::Client::new(server, "default")));
        assert_eq!(response.await.unwrap(), "ok");
        assert!(unavailable().request_text(request()).await.is_err());
    }
}
