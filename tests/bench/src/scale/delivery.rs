//! The CPU time for delivering events to watchers on their own connections, beside the least that TLS and TCP cost.

use std::io::Write;
use std::net::TcpListener;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use clap::Args;
use keelson_base::tls::{ServerTls, client_config};
use serde_json::json;
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;
use tokio_rustls::rustls::{ServerConfig, ServerConnection, StreamOwned};

use super::plane::{Plane, Programs};
use super::sides::{Figures, Sides};
use super::watches::Watches;
use crate::api::connection::JSON;
use crate::api::{fill, objects};
use crate::processes::thread_cpu_us;

/// The time from one write to the next.
const PACE: Duration = Duration::from_millis(50);

#[derive(Args, Debug)]
pub struct Options {
    #[command(flatten)]
    sides: Sides,
    /// Watchers of one pod's namespace
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u16).range(1..))]
    watchers: u16,
    /// Patches of that pod, twenty a second
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u16).range(1..))]
    writes: u16,
}

/// Each of `connections` receives `events` of `event_bytes`.
#[derive(Clone, Copy)]
struct Traffic {
    connections: usize,
    events: u32,
    event_bytes: usize,
}

pub async fn run(ours: &Programs, options: &Options) -> anyhow::Result<()> {
    options
        .sides
        .compare(ours, async |programs| measure(programs, options).await)
        .await
        .map(drop)
}

async fn measure(programs: &Programs, options: &Options) -> anyhow::Result<Figures> {
    let plane = Plane::without_controllers(programs).await?;
    let bench = plane.connect_under_rbac().await?;
    fill::make_namespaces(&bench).await?;
    let (connection, pods) = (&bench.connections[0], objects::pods(&objects::namespace(0)));
    connection
        .ensure(&pods, objects::bytes(&objects::pod("watched")))
        .await?;
    let (watchers, writes) = (usize::from(options.watchers), usize::from(options.writes));
    let mut watches = Watches::default();
    for _ in 0..watchers {
        watches
            .open(&bench.cluster, &format!("{pods}?watch=true"), JSON)
            .await?;
    }
    watches.wait_for_lines(watchers).await?;

    let (before, bytes_before) = (plane.cpu_ms()?, watches.bytes());
    let mut ticks = tokio::time::interval(PACE);
    for number in 0..writes {
        ticks.tick().await;
        let patch = json!({"metadata": {"annotations": {"revision": number.to_string()}}});
        connection.merge(&format!("{pods}/watched"), &patch).await?;
    }
    watches.wait_for_lines(watchers * (writes + 1)).await?;
    let served = plane.cpu_ms_each(&before, 1)?;
    let traffic = Traffic {
        connections: watchers,
        events: options.writes.into(),
        event_bytes: (watches.bytes() - bytes_before) / (watchers * writes),
    };
    drop(watches);

    let bare = bare_cpu_ms(&plane, traffic).await?;
    let times_bare = served.iter().sum::<f64>() / bare;
    Ok(vec![
        ("writes and their delivery, CPU ms", served),
        ("bare TLS writes, CPU ms", vec![bare]),
        ("times the bare writes", vec![times_bare]),
        ("an event, bytes", vec![traffic.event_bytes as f64]),
    ])
}

/// The CPU time of a thread that sends the traffic to readers in this process.
async fn bare_cpu_ms(plane: &Plane, traffic: Traffic) -> anyhow::Result<f64> {
    let server = ServerTls {
        cert: plane.pki("apiserver.crt"),
        key: plane.pki("apiserver.key"),
        client_ca: None,
    };
    let (server, listener) = (server.config(&[])?, TcpListener::bind("127.0.0.1:0")?);
    let address = listener.local_addr()?;
    let (sender, outcome) = oneshot::channel();
    std::thread::spawn(move || drop(sender.send(write_bare(&listener, &server, traffic))));
    let connector = TlsConnector::from(Arc::new(client_config(&plane.pki("ca.crt"), None)?));
    let mut readers = JoinSet::new();
    for _ in 0..traffic.connections {
        let stream = TcpStream::connect(address).await?;
        let mut stream = connector.connect(ServerName::from(address.ip()), stream).await?;
        readers.spawn(async move { tokio::io::copy(&mut stream, &mut tokio::io::sink()).await });
    }
    outcome.await.context("the writing thread has ended")?
}

/// One blocking write for each event and connection. The handshakes are not counted.
fn write_bare(listener: &TcpListener, tls: &Arc<ServerConfig>, traffic: Traffic) -> anyhow::Result<f64> {
    let mut streams = Vec::new();
    for _ in 0..traffic.connections {
        let (mut socket, _) = listener.accept()?;
        socket.set_nodelay(true)?;
        let mut connection = ServerConnection::new(tls.clone())?;
        while connection.is_handshaking() {
            connection.complete_io(&mut socket)?;
        }
        streams.push(StreamOwned::new(connection, socket));
    }
    let event = vec![b'x'; traffic.event_bytes];
    let (before, began) = (thread_cpu_us()?, Instant::now());
    for number in 0..traffic.events {
        std::thread::sleep((PACE * number).saturating_sub(began.elapsed()));
        for stream in &mut streams {
            stream.write_all(&event)?;
            stream.flush()?;
        }
    }
    Ok((thread_cpu_us()? - before) as f64 / 1_000.0)
}
