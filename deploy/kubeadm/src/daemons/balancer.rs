//! The node-local balancer: forwards TCP from a loopback port to one ready API server. TLS stays end to end.
//!
//! Only the server in use is probed. When it fails and another is ready, the balancer switches and closes the old
//! connections, because clients of a frozen server would otherwise wait for their own, much longer timeouts.
//!
//! All clients have the same address, and their requests are encrypted, so the listener policy can tell neither sources
//! nor idle connections apart. Half of the port is for connections that the server has answered, which are never
//! evicted. In the other half a new connection displaces the oldest.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use keelson_base::listener::{self, Connection, Policy};
use keelson_base::{Shutdown, dial};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::{sleep, timeout};

use crate::model::servers::{ADDRESS, Servers};
use crate::operations::api::{probe, probe_client};

const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// How long requests in flight may continue after a switch.
const DRAIN: Duration = Duration::from_millis(500);
/// How much longer they may continue on a server that is shutting down, which finishes them and closes by itself.
const SHUTDOWN_DRAIN: Duration = Duration::from_secs(10);
/// How long a new connection waits for a server.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const CONNECTIONS_MAX: usize = 4096;

/// Each other server with the delay of its probe. Random delays spread the nodes; the endpoint comes last.
fn alternatives(servers: &Servers, current: &str) -> Vec<(String, Duration)> {
    let nodes = servers
        .control_nodes
        .iter()
        .map(|node| (node.to_string(), rand::random_range(0..100)));
    let all = nodes
        .chain([(servers.endpoint.clone(), 500)])
        .filter(|(server, _)| server != current);
    all.map(|(server, millis)| (server, Duration::from_millis(millis)))
        .collect()
}

#[derive(Debug, clap::Args)]
pub struct Options {
    /// The list of API servers, which is read again whenever it is needed.
    #[arg(long)]
    servers_file: PathBuf,
    /// The cluster's CA certificate.
    #[arg(long)]
    ca_file: PathBuf,
    /// The server to start with; a random one by default.
    #[arg(long)]
    prefer: Option<SocketAddr>,
}

/// Serves until shutdown.
pub async fn run(options: Options, shutdown: Shutdown) -> anyhow::Result<()> {
    use rand::seq::IndexedRandom;
    let servers = Servers::read(&options.servers_file)?;
    let first = options
        .prefer
        .or_else(|| servers.control_nodes.choose(&mut rand::rng()).copied());
    let route = Arc::new(Route::new(
        first.map_or(servers.endpoint, |node| node.to_string()),
    ));
    let listener = TcpListener::bind(ADDRESS)
        .await
        .with_context(|| format!("listen on {ADDRESS}"))?;
    keelson_base::notify::ready();
    tokio::select! {
        () = route.serve(listener, CONNECTIONS_MAX, shutdown) => Ok(()),
        failed = route.monitor(&options.servers_file, |server| probe_client(server, &options.ca_file)) => failed,
    }
}

/// The server in use.
struct Route {
    server: watch::Sender<String>,
    connect_failed: Notify,
}

impl Route {
    fn new(server: String) -> Self {
        Self {
            server: watch::Sender::new(server),
            connect_failed: Notify::new(),
        }
    }

    async fn monitor(
        &self,
        file: &Path,
        connect: impl Fn(&str) -> anyhow::Result<kube::Client>,
    ) -> anyhow::Result<()> {
        let mut current = self.server.borrow().clone();
        let mut client = connect(&current)?;
        let try_server = async |(server, delay): (String, Duration)| {
            sleep(delay).await;
            let client = connect(&server).ok()?;
            probe(&client).await.ok().map(|()| (server, client))
        };
        loop {
            let alternatives = alternatives(&Servers::read(file)?, &current);
            if !alternatives.is_empty()
                && let Err(error) = probe(&client).await
            {
                let probes: FuturesUnordered<_> = alternatives.into_iter().map(&try_server).collect();
                if let Some(next) = probes.filter_map(std::future::ready).next().await {
                    tracing::warn!(from = current, to = next.0, %error, "switching API server");
                    (current, client) = next;
                    self.server.send_replace(current.clone());
                } else {
                    client = connect(&current)?;
                    self.connect_failed.notify_one();
                }
            }
            _ = timeout(PROBE_INTERVAL, self.connect_failed.notified()).await;
        }
    }

    async fn serve(self: &Arc<Self>, listener: TcpListener, connections_max: usize, shutdown: Shutdown) {
        let mut policy = Policy::new(connections_max);
        policy.per_source_max = connections_max;
        let protected = Arc::new(Semaphore::new(connections_max / 2));
        let forward = |client, connection| self.clone().forward(client, connection, protected.clone());
        listener::accept(listener, policy, shutdown, forward).await;
    }

    async fn forward(
        self: Arc<Self>,
        mut client: TcpStream,
        connection: Connection,
        protected: Arc<Semaphore>,
    ) {
        let mut choice = self.server.subscribe();
        let Ok(mut server) = timeout(CONNECT_TIMEOUT, self.connect(&mut choice)).await else {
            return;
        };
        _ = server.set_nodelay(true);
        let Ok(address) = server.peer_addr() else { return };
        let ((mut requests, mut to_client), (mut responses, mut to_server)) =
            (client.split(), server.split());
        let send = async {
            tokio::io::copy(&mut requests, &mut to_server).await?;
            to_server.shutdown().await?;
            std::future::pending::<std::io::Result<()>>().await
        };
        // The server's timeouts end the connection, also if the client never closes its side.
        let receive = async {
            responses.peek(&mut [0]).await?;
            let permit = protected.try_acquire().ok();
            let _busy = permit.as_ref().map(|_| {
                connection.set_authenticated();
                connection.request()
            });
            tokio::io::copy(&mut responses, &mut to_client).await
        };
        let switched = async {
            _ = choice.changed().await;
            drain(address).await;
        };
        tokio::select! {
            _ = send => {}
            _ = receive => {}
            () = switched => {}
        }
    }

    async fn connect(&self, choice: &mut watch::Receiver<String>) -> TcpStream {
        loop {
            let server = choice.borrow_and_update().clone();
            tokio::select! {
                connected = dial::connect(server) => match connected {
                    Ok(stream) => return stream,
                    Err(_) => self.connect_failed.notify_one(),
                },
                _ = choice.changed() => continue,
            }
            _ = timeout(Duration::from_millis(100), choice.changed()).await;
        }
    }
}

/// Waits for the requests in flight on the previous server. One that is shutting down refuses new connections.
async fn drain(server: SocketAddr) {
    let is_refused = async {
        dial::connect(server)
            .await
            .is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
    };
    if let (Ok(true), ()) = tokio::join!(timeout(DRAIN, is_refused), sleep(DRAIN)) {
        sleep(SHUTDOWN_DRAIN).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::layout::Layout;
    use tokio::io::AsyncReadExt;

    async fn listen() -> (TcpListener, SocketAddr) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        (listener, address)
    }

    #[tokio::test]
    async fn leaves_a_frozen_server_and_closes_its_connections() {
        let ((_never_accepts, frozen), (healthy, live), (front, address)) =
            (listen().await, listen().await, listen().await);
        tokio::spawn(keelson_base::accept(
            healthy,
            8,
            Shutdown::default(),
            async |mut stream| {
                _ = stream.read(&mut [0; 4096]).await;
                _ = stream.write_all(b"HTTP/1.0 200 OK\r\n\r\nok").await;
            },
        ));
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(Some(dir.path().into()), None);
        Servers {
            control_nodes: vec![frozen, live],
            endpoint: frozen.to_string(),
        }
        .write(&layout)
        .unwrap();
        let (route, file) = (Arc::new(Route::new(frozen.to_string())), layout.api_servers());
        let plain = |server: &str| {
            Ok(keelson_client::connect_config(
                kube::Config::new(format!("http://{server}").parse()?),
                "test",
            )?)
        };
        let request = async || {
            let (mut stream, mut response) = (TcpStream::connect(address).await.unwrap(), String::new());
            stream.write_all(b"GET / HTTP/1.0\r\n\r\n").await.unwrap();
            stream.read_to_string(&mut response).await.unwrap();
            response
        };
        let (first, second) = tokio::select! {
            () = route.serve(front, 8, Shutdown::default()) => panic!(),
            failed = route.monitor(&file, plain) => panic!("{failed:?}"),
            responses = async { (request().await, request().await) } => responses,
        };
        assert!(first.is_empty() && second.ends_with("ok"), "{first:?} {second:?}");
    }

    #[tokio::test]
    async fn lets_a_stopping_server_finish_its_requests() {
        let ((back, server), (front, address)) = (listen().await, listen().await);
        let route = Arc::new(Route::new(server.to_string()));
        let serving = route.clone();
        tokio::spawn(async move { serving.serve(front, 8, Shutdown::default()).await });
        let mut client = TcpStream::connect(address).await.unwrap();
        client.write_u8(7).await.unwrap();
        let (mut accepted, _) = back.accept().await.unwrap();
        let request = accepted.read_u8().await.unwrap();
        drop(back);
        route.server.send_replace("another".to_owned());
        sleep(DRAIN * 2).await;
        accepted.write_u8(request).await.unwrap();
        assert_eq!(client.read_u8().await.unwrap(), 7);
    }

    #[tokio::test]
    async fn full_port_admits_a_new_client_and_keeps_the_first() {
        let ((back, server), (front, address)) = (listen().await, listen().await);
        tokio::spawn(keelson_base::accept(
            back,
            100,
            Shutdown::default(),
            async |mut stream| {
                let (mut reader, mut writer) = stream.split();
                _ = tokio::io::copy(&mut reader, &mut writer).await;
            },
        ));
        let route = Arc::new(Route::new(server.to_string()));
        tokio::spawn(async move { route.serve(front, 8, Shutdown::default()).await });
        let echo = async |stream: &mut TcpStream| {
            stream.write_u8(7).await.unwrap();
            let answer = timeout(Duration::from_secs(60), stream.read_u8()).await;
            assert_eq!(answer.unwrap().unwrap(), 7);
        };
        let mut held = Vec::new();
        for _ in 0..20 {
            let mut stream = TcpStream::connect(address).await.unwrap();
            echo(&mut stream).await;
            held.push(stream);
        }
        echo(&mut held[0]).await;
    }
}
