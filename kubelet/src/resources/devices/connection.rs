//! The connection to one registered DRA driver, and whether the driver still answers.

use super::Error;
use crate::system::socket;
use hyper_util::rt::{TokioExecutor, TokioIo};
use keelson_proto::dra::dra_plugin_client::DraPluginClient;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;
use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;
use tonic::body::Body;
use tonic::transport::Channel;
use tower::util::MapRequest;

const V1: &str = "v1.DRAPlugin";
const V1BETA1: &str = "v1beta1.DRAPlugin";
const RECONNECT_INTERVAL: Duration = Duration::from_secs(2);

type Translate = fn(http::Request<Body>) -> http::Request<Body>;
pub(super) type Client = DraPluginClient<MapRequest<Channel, Translate>>;
/// The names of the drivers that accept connections, by registration.
pub(super) type Reachable = watch::Sender<BTreeMap<u64, String>>;

pub(super) struct Connection {
    pub name: String,
    pub client: Client,
    _monitor: AbortOnDropHandle<()>,
}

impl Connection {
    pub(super) fn new(
        registration: u64,
        name: &str,
        endpoint: PathBuf,
        versions: &[String],
        reachable: Reachable,
    ) -> Result<Self, Error> {
        let translate: Translate =
            match [V1, V1BETA1].map(|wanted| versions.iter().any(|version| version == wanted)) {
                [true, _] => std::convert::identity,
                [false, true] => |request| rename_service(request, V1, V1BETA1),
                [false, false] => return Err(Error::Version(V1)),
            };
        let entry = Entry {
            registration,
            name: name.into(),
            reachable,
        };
        Ok(Self {
            name: name.into(),
            client: DraPluginClient::new(MapRequest::new(socket::channel(endpoint.clone()), translate)),
            _monitor: AbortOnDropHandle::new(tokio::spawn(monitor(endpoint, entry))),
        })
    }
}

/// Sends a call to another version of its service, which has the same messages.
pub(super) fn rename_service(mut request: http::Request<Body>, from: &str, to: &str) -> http::Request<Body> {
    let uri = request.uri().to_string().replace(from, to);
    *request.uri_mut() = uri.parse().expect("only letters and digits were added");
    request
}

/// One registration's place in `Reachable`.
struct Entry {
    registration: u64,
    name: String,
    reachable: Reachable,
}

impl Entry {
    fn insert(&self) {
        self.reachable
            .send_if_modified(|all| all.insert(self.registration, self.name.clone()).is_none());
    }

    fn remove(&self) {
        self.reachable
            .send_if_modified(|all| all.remove(&self.registration).is_some());
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        self.remove();
    }
}

/// Keeps an idle connection open, because a driver that is killed leaves its socket file behind.
async fn monitor(endpoint: PathBuf, entry: Entry) {
    entry.insert();
    loop {
        if let Ok(stream) = UnixStream::connect(&endpoint).await
            && let Ok((_sender, connection)) = hyper::client::conn::http2::handshake::<_, _, Body>(
                TokioExecutor::new(),
                TokioIo::new(stream),
            )
            .await
        {
            entry.insert();
            _ = connection.await;
            entry.remove();
        }
        tokio::time::sleep(RECONNECT_INTERVAL).await;
        entry.remove();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keelson_proto::dra::NodePrepareResourcesRequest;

    #[tokio::test]
    async fn calls_the_newest_version_that_the_driver_supports() {
        let directory = tempfile::tempdir().unwrap();
        let endpoint = directory.path().join("dra.sock");
        let listener = tokio::net::UnixListener::bind(&endpoint).unwrap();
        tokio::spawn(async move {
            let echo_path = hyper::service::service_fn(|request: http::Request<_>| {
                std::future::ready(http::Result::Ok(
                    tonic::Status::internal(request.uri().path()).into_http::<Body>(),
                ))
            });
            while let Ok((stream, _)) = listener.accept().await {
                let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
                tokio::spawn(server.serve_connection(TokioIo::new(stream), echo_path));
            }
        });
        for (versions, expected) in [([V1BETA1, V1], "v1"), ([V1BETA1, "v9.DRAPlugin"], "v1beta1")] {
            let mut driver = Connection::new(
                1,
                "d",
                endpoint.clone(),
                &versions.map(String::from),
                Reachable::default(),
            )
            .unwrap();
            let answer = driver
                .client
                .node_prepare_resources(NodePrepareResourcesRequest::default())
                .await;
            let path = format!("/k8s.io.kubelet.pkg.apis.dra.{expected}.DRAPlugin/NodePrepareResources");
            assert_eq!(answer.unwrap_err().message(), path);
        }
    }
}
