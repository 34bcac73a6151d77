//! The control node's side of an image transfer. It listens only while the command runs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use keelson_base::listener::{self, Connection, Policy};
use kube::Client;
use serde_json::json;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use super::RESULT_BYTES_MAX;
use crate::host::images::archive::Archive;
use crate::io::progress::Progress;
use crate::io::stream::{self, Body};
use crate::io::text::printable;
use crate::model::images::{CONFIG_MAP, Import, Offer, PORT};
use crate::model::settings::Settings;
use crate::operations::{api, cluster, transfer};
use crate::render::{objects, rbac};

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
    file: Arc<std::fs::File>,
    offer: Offer,
    states: watch::Sender<BTreeMap<String, State>>,
    progress: Progress,
}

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
    let acceptor = transfer::acceptor(layout)?;
    let bytes = archive.file().metadata()?.len();
    let file = Arc::new(archive.file().try_clone()?);
    progress.begin("Signing", Some(bytes));
    let content = stream::body_of(file.clone(), bytes, progress.clone());
    let sha256 = stream::receive(content, bytes, tokio::io::sink()).await?;
    progress.begin("Sending", Some(bytes * nodes.len() as u64));
    let server = Arc::new(Server {
        states: watch::Sender::new(nodes.iter().map(|node| (node.clone(), State::Waiting)).collect()),
        offer: Offer {
            id: rand::random(),
            server: address,
            bytes,
            sha256,
            nodes,
            import,
        },
        file,
        progress: progress.clone(),
    });

    api::maintain(client, &rbac::image_rules()).await?;
    let entry = json!({&settings.node.name: super::render_entry(settings, &server.offer)?});
    api::ensure(client, &objects::config_map(CONFIG_MAP, &entry)).await?;
    let serve = |stream, connection| server.clone().serve(acceptor.clone(), stream, connection);
    tokio::select! {
        () = listener::accept(listener, Policy::new(transfer::CONNECTIONS_MAX), Default::default(), serve) => {}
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
        let accepted = transfer::accept(&acceptor, stream, &connection).await;
        let Some((node, stream)) = accepted.filter(|(node, _)| self.offer.nodes.contains(node)) else {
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
                *response.body_mut() =
                    stream::body_of(self.file.clone(), self.offer.bytes, self.progress.clone());
                State::Importing
            }
        };
        self.states.send_modify(|states| _ = states.insert(node, state));
        response
    }
}
