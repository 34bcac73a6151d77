//! The connection to one registered DRA driver, and whether the driver still answers.

use super::Error;
use crate::system::socket;
use http::uri::PathAndQuery;
use hyper_util::rt::TokioIo;
use keelson_proto::dra::dra_plugin_client::DraPluginClient;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;
use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio_util::io::InspectReader;
use tokio_util::task::AbortOnDropHandle;
use tonic::body::Body;
use tonic::transport::{Channel, Endpoint};
use tonic_prost::ProstCodec;
use tower::util::MapRequest;

const V1: &str = "v1.DRAPlugin";
const V1BETA1: &str = "v1beta1.DRAPlugin";
const RECONNECT_INTERVAL: Duration = Duration::from_secs(2);

type Translate = fn(http::Request<Body>) -> http::Request<Body>;
pub(super) type Client = DraPluginClient<MapRequest<Channel, Translate>>;
/// The names of the drivers that accept connections, by registration.
pub(super) type Reachable = watch::Sender<BTreeMap<u64, String>>;

/// Has one receiver for each open connection.
type Open = watch::Sender<()>;

pub(super) struct Connection {
    pub name: String,
    pub client: Client,
    /// Carries all calls to the driver over one connection.
    pub channel: Channel,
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
        let open = Open::default();
        let channel = counted_channel(endpoint, open.clone());
        Ok(Self {
            name: name.into(),
            client: DraPluginClient::new(MapRequest::new(channel.clone(), translate)),
            _monitor: AbortOnDropHandle::new(tokio::spawn(monitor(channel.clone(), open, entry))),
            channel,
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

/// As `socket::channel`, and counts its connections in `open`.
fn counted_channel(endpoint: PathBuf, open: Open) -> Channel {
    let connect = move |_| {
        let (endpoint, open) = (endpoint.clone(), open.clone());
        async move {
            let stream = UnixStream::connect(endpoint).await?;
            let receiver = open.subscribe();
            // The reader only ties the receiver's life to the stream's.
            let stream = InspectReader::new(stream, move |_| _ = receiver.has_changed());
            std::io::Result::Ok(TokioIo::new(stream))
        }
    };
    Endpoint::from_static("http://localhost").connect_with_connector_lazy(tower::service_fn(connect))
}

/// Only a call makes a channel connect. Its answer does not matter.
async fn connect(channel: Channel) {
    let mut client = tonic::client::Grpc::new(channel);
    if client.ready().await.is_ok() {
        let path = PathAndQuery::from_static("/grpc.health.v1.Health/Check");
        let request = socket::request((), RECONNECT_INTERVAL);
        _ = client.unary(request, path, ProstCodec::<(), ()>::default()).await;
    }
}

/// Keeps the connection open while it is idle, because a driver that is killed leaves its socket file behind.
async fn monitor(channel: Channel, open: Open, entry: Entry) {
    entry.insert();
    loop {
        connect(channel.clone()).await;
        if !open.is_closed() {
            entry.insert();
            open.closed().await;
            entry.remove();
        }
        tokio::time::sleep(RECONNECT_INTERVAL).await;
        entry.remove();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hyper_util::rt::TokioExecutor;
    use keelson_proto::dra::NodePrepareResourcesRequest;

    #[tokio::test]
    async fn calls_share_the_monitored_connection_and_reopen_it() {
        let directory = tempfile::tempdir().unwrap();
        let endpoint = directory.path().join("dra.sock");
        let listener = tokio::net::UnixListener::bind(&endpoint).unwrap();
        let reachable = Reachable::default();
        let mut drivers = reachable.subscribe();
        let mut driver = Connection::new(1, "d", endpoint, &[V1.into()], reachable).unwrap();
        for number in ["first", "second"] {
            // The monitor connects without a call. No other connection is served.
            let stream = TokioIo::new(listener.accept().await.unwrap().0);
            let answer = hyper::service::service_fn(move |_| {
                std::future::ready(http::Result::Ok(
                    tonic::Status::internal(number).into_http::<Body>(),
                ))
            });
            let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            let server = tokio::spawn(server.serve_connection(stream, answer));
            drivers.wait_for(|all| all.contains_key(&1)).await.unwrap();
            tokio::select! {
                answer = driver.client.node_prepare_resources(NodePrepareResourcesRequest::default()) => {
                    assert_eq!(answer.unwrap_err().message(), number);
                }
                _ = listener.accept() => panic!("the call opened another connection"),
            }
            server.abort();
            drivers.wait_for(BTreeMap::is_empty).await.unwrap();
        }
    }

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
