//! Serves the packages of a rollout to nodes. The port is open only while there is a package.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use http::{Request, Response, StatusCode};
use hyper::body::Incoming;
use keelson_base::listener::{self, Connection, Policy};
use kube::Client;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

use super::duty::{Run, SLOW_PASS_INTERVAL};
use crate::io::files;
use crate::io::stream::{self, Body};
use crate::io::watch::Listing;
use crate::model::orders::{CATCH_UP_LIFETIME, PORT};
use crate::operations::{expulsion, transfer};

const EXPIRY_INTERVAL: Duration = Duration::from_secs(24 * 3600);
const EXPULSION_CHECK_LIMIT: Duration = Duration::from_secs(3);

pub(super) async fn serve(run: &Run) -> anyhow::Result<()> {
    loop {
        serve_until_change(run).await?;
    }
}

async fn serve_until_change(run: &Run) -> anyhow::Result<()> {
    let (client, settings) = (&run.client, &run.settings);
    let listing = Listing::of(&settings.layout.packages())?;
    if listing.files.is_empty() {
        run.wait_for(listing.changes_within(SLOW_PASS_INTERVAL)).await?;
        return Ok(());
    }
    for path in listing
        .files
        .iter()
        .filter(|path| age(path) > Some(CATCH_UP_LIFETIME))
    {
        files::remove_file(path)?;
    }
    let address = SocketAddr::new(settings.node.address, PORT);
    let listener = TcpListener::bind(address)
        .await
        .with_context(|| format!("listen on {address}"))?;
    let acceptor = transfer::acceptor(&settings.layout)?;
    let serve = |stream, connection| {
        serve_node(
            client.clone(),
            acceptor.clone(),
            listing.files.clone(),
            stream,
            connection,
        )
    };
    tokio::select! {
        () = listener::accept(listener, Policy::new(transfer::CONNECTIONS_MAX), Default::default(), serve) => {}
        changed = run.wait_for(listing.changes_within(EXPIRY_INTERVAL)) => changed.map(drop)?,
    }
    Ok(())
}

fn age(path: &Path) -> Option<Duration> {
    path.metadata().ok()?.modified().ok()?.elapsed().ok()
}

async fn serve_node(
    client: Client,
    acceptor: TlsAcceptor,
    packages: Vec<PathBuf>,
    stream: TcpStream,
    connection: Connection,
) {
    let Some((node, stream)) = transfer::accept(&acceptor, stream, &connection).await else {
        return;
    };
    if is_refused(&client, &node).await {
        return;
    }
    connection.set_authenticated();
    let respond = move |request: Request<Incoming>| {
        let mut response = Response::default();
        match content(&packages, request.uri().path()) {
            Some(body) => *response.body_mut() = body,
            None => *response.status_mut() = StatusCode::NOT_FOUND,
        }
        std::future::ready(response)
    };
    connection.serve_http(stream, respond).await;
}

/// An expelled worker's certificate is still valid. A package holds no secret, so an API outage does not stop a rollout.
async fn is_refused(client: &Client, node: &str) -> bool {
    let answer = tokio::time::timeout(EXPULSION_CHECK_LIMIT, expulsion::is_expelled(client, node)).await;
    matches!(answer, Ok(Ok(true)))
}

fn content(packages: &[PathBuf], path: &str) -> Option<Body> {
    let name = path.strip_prefix("/packages/")?;
    let file = std::fs::File::open(packages.iter().find(|package| files::name(package) == name)?).ok()?;
    let bytes = file.metadata().ok()?.len();
    Some(stream::body_of(Arc::new(file), bytes, Default::default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn refuses_only_a_node_whose_revocation_exists() {
        for (code, expected) in [(200_u16, true), (404, false), (503, false)] {
            let client = crate::testing::answering(move |request| {
                assert!(request.uri().path().ends_with("spare"));
                (code, serde_json::json!({"metadata": {}, "code": code}))
            });
            assert_eq!(is_refused(&client, "spare").await, expected, "{code}");
        }
    }
}
