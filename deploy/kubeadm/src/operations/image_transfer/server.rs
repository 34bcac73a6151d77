//! The control node's side of an image transfer. It listens only while the command runs.

use std::collections::BTreeMap;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use bytes::Bytes;
use futures::StreamExt;
use http::{Method, Request, Response, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Limited, StreamBody};
use hyper::body::{Frame, Incoming};
use keelson_base::listener::{self, Connection, Policy};
use keelson_base::tls::{ClientAuth, ServerTls};
use kube::Client;
use serde_json::json;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use super::RESULT_BYTES_MAX;
use crate::host::images::archive::Archive;
use crate::io::progress::Progress;
use crate::io::text::printable;
use crate::model::images::{CONFIG_MAP, Import, Offer, PORT};
use crate::model::settings::Settings;
use crate::operations::{api, cluster};
use crate::render::{objects, rbac};

const CONNECTIONS_MAX: usize = 512;
const CHUNK_BYTES: u64 = 256 << 10;
/// How long the remaining agents may take to connect once no other node is busy.
const CONTACT_LIMIT: Duration = Duration::from_secs(60);

#[derive(Clone, Debug, PartialEq)]
enum State {
    Waiting,
    Importing,
    /// With the node's error, if it had one.
    Finished(Option<String>),
}

struct Server {
    archive: Arc<Archive>,
    offer: Offer,
    states: watch::Sender<BTreeMap<String, State>>,
    progress: Progress,
}

type Body = UnsyncBoxBody<Bytes, std::io::Error>;

/// Has the nodes import an archive. Returns each node's error, if it had one.
pub(crate) async fn distribute(
    (client, settings): (&Client, &Settings),
    archive: Arc<Archive>,
    import: Import,
    nodes: Vec<String>,
    limit: Duration,
    progress: &Progress,
) -> anyhow::Result<BTreeMap<String, Option<String>>> {
    let (layout, address) = (&settings.layout, (settings.node.address, PORT).into());
    let listener = TcpListener::bind(address)
        .await
        .with_context(|| format!("listen on {address}; another import may be running"))?;
    let tls = ServerTls {
        cert: layout.pki_file("apiserver.crt"),
        key: layout.pki_file("apiserver.key"),
        client_ca: Some((layout.pki_file("ca.crt"), ClientAuth::Required)),
    };
    let acceptor = TlsAcceptor::from(tls.config(&["http/1.1"])?);
    let bytes = archive.file().metadata()?.len();
    progress.begin("Sending", Some(bytes * nodes.len() as u64));
    let server = Arc::new(Server {
        states: watch::Sender::new(nodes.iter().map(|node| (node.clone(), State::Waiting)).collect()),
        offer: Offer {
            id: rand::random(),
            server: address,
            bytes,
            nodes,
            import,
        },
        archive,
        progress: progress.clone(),
    });

    api::ensure_all(client, &rbac::image_rules()).await?;
    let entry = json!({&settings.node.name: serde_json::to_string(&server.offer)?});
    api::ensure(client, &objects::config_map(CONFIG_MAP, &entry)).await?;
    let serve = |stream, connection| server.clone().serve(acceptor.clone(), stream, connection);
    tokio::select! {
        () = listener::accept(listener, Policy::new(CONNECTIONS_MAX), Default::default(), serve) => {}
        _ = timeout(limit, server.wait()) => {}
    }
    // An offer that stays behind does no harm, as nothing answers for it.
    let withdrawal = kube::api::Patch::Merge(json!({"data": {&settings.node.name: null}}));
    _ = cluster::config_maps(client)
        .patch(CONFIG_MAP, &Default::default(), &withdrawal)
        .await;

    let error = |state: &State| match state {
        State::Finished(error) => error.clone(),
        State::Importing => Some("it has not finished in time; see the log of its keelson-agent".to_owned()),
        State::Waiting => Some(format!(
            "its keelson-agent did not connect to {address}: check 'kubeadm status', its version and the firewall"
        )),
    };
    let states = server.states.borrow();
    Ok(states
        .iter()
        .map(|(node, state)| (node.clone(), error(state)))
        .collect())
}

impl Server {
    /// Returns once every node has finished, or those that are left do not connect.
    async fn wait(&self) {
        let mut states = self.states.subscribe();
        loop {
            let any = |state| self.states.borrow().values().any(|one| *one == state);
            let limit = match (any(State::Importing), any(State::Waiting)) {
                (true, _) => Duration::MAX,
                (false, true) => CONTACT_LIMIT,
                (false, false) => return,
            };
            if timeout(limit, states.changed()).await.is_err() {
                return;
            }
        }
    }

    async fn serve(self: Arc<Self>, acceptor: TlsAcceptor, stream: TcpStream, connection: Connection) {
        let Some(stream) = connection.handshake(acceptor.accept(stream)).await else {
            return;
        };
        let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let node = certificate.and_then(|der| node_of(der));
        let Some(node) = node.filter(|node| self.offer.nodes.contains(node)) else {
            return;
        };
        connection.set_authenticated();
        let handler = move |request| self.clone().respond(node.clone(), request);
        connection.serve_http(stream, handler).await;
    }

    async fn respond(self: Arc<Self>, node: String, request: Request<Incoming>) -> Response<Body> {
        let mut response = Response::new(Body::default());
        let state = match *request.method() {
            _ if request.uri().path() != super::path(self.offer.id) => {
                *response.status_mut() = StatusCode::NOT_FOUND;
                return response;
            }
            Method::POST => {
                let text = Limited::new(request.into_body(), RESULT_BYTES_MAX)
                    .collect()
                    .await;
                let text = text.map_or("its report is unreadable".into(), |text| text.to_bytes());
                let error = printable(&String::from_utf8_lossy(&text), RESULT_BYTES_MAX);
                State::Finished(Some(error).filter(|error| !error.is_empty()))
            }
            _ => {
                *response.body_mut() = self.clone().content();
                State::Importing
            }
        };
        self.states.send_modify(|states| _ = states.insert(node, state));
        response
    }

    fn content(self: Arc<Self>) -> Body {
        let offsets = (0..self.offer.bytes).step_by(CHUNK_BYTES as usize);
        let chunks = futures::stream::iter(offsets).map(move |offset| {
            let mut chunk = vec![0; CHUNK_BYTES.min(self.offer.bytes - offset) as usize];
            self.archive.file().read_exact_at(&mut chunk, offset)?;
            self.progress.advance(chunk.len());
            Ok(Frame::data(Bytes::from(chunk)))
        });
        StreamBody::new(chunks).boxed_unsync()
    }
}

/// The node that a kubelet's client certificate belongs to.
fn node_of(der: &[u8]) -> Option<String> {
    let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
    let subject = certificate.subject();
    let mut groups = subject.iter_organization();
    groups.find(|group| group.as_str().is_ok_and(|group| group == "system:nodes"))?;
    let user = subject.iter_common_name().next()?.as_str().ok()?;
    Some(user.strip_prefix("system:node:")?.to_owned())
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, KeyPair};

    use super::*;

    #[test]
    fn only_a_kubelets_certificate_names_a_node() {
        let node = |user: &str, group: &str| {
            let mut params = CertificateParams::default();
            params.distinguished_name.push(DnType::CommonName, user);
            params.distinguished_name.push(DnType::OrganizationName, group);
            node_of(params.self_signed(&KeyPair::generate().unwrap()).unwrap().der())
        };
        assert_eq!(node("system:node:one", "system:nodes").as_deref(), Some("one"));
        assert_eq!(node("system:node:one", "tenants"), None);
        assert_eq!(node("one", "system:nodes"), None);
    }
}
