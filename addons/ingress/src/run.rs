//! Startup and shutdown.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Context;
use keelson_base::health::{Checks, Condition};
use keelson_base::metrics::Registry;
use keelson_base::{Shutdown, runtime};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::task::AbortOnDropHandle;

use crate::controller;
use crate::flags::{ControllerFlags, Flags};
use crate::health::Health;
use crate::limits::gateway::START_TIMEOUT;
use crate::limits::{INHERITANCE_TIMEOUT, RETRY_INTERVAL, WITHDRAWAL_DELAY};
use crate::program::COMPONENT;
use crate::proxy::sockets::{self, Kept, Sockets};
use crate::proxy::{Server, Shared, ports};
use crate::publish::Publication;
use crate::watches::Watches;
use crate::watches::gateways::GatewayApi;
use crate::webhook::Webhook;

const USER_AGENT: &str = concat!("keelson-ingress/", env!("CARGO_PKG_VERSION"));

/// The whole program after its flags.
pub fn main(flags: Flags) -> ExitCode {
    runtime::main(COMPONENT, runtime::WORKERS_FEW, |shutdown| run(flags, shutdown))
}

/// Runs until shutdown, then lets open requests finish.
pub async fn run(flags: Flags, shutdown: Shutdown) -> anyhow::Result<()> {
    run_with(flags, None, None, shutdown).await
}

pub(crate) async fn run_controller(flags: ControllerFlags, shutdown: Shutdown) -> anyhow::Result<()> {
    let client = keelson_client::connect(flags.kubeconfig.as_deref(), USER_AGENT).await?;
    let (registry, synced) = (Registry::default(), Condition::default());
    synced.fail("waiting for the API server");
    let checks = Checks::default().ready("synced", synced.check());
    serve_health(
        flags.node_ip,
        flags.metrics_port,
        Health::new(checks, &registry, None),
        &shutdown,
    )
    .await?;
    keelson_base::notify::ready();
    let started = async {
        let watches = Arc::new(Watches::start(&client, Arc::default(), None).await);
        watches.clone().feed().await;
        watches
    };
    let watches = tokio::select! {
        watches = started => watches,
        () = shutdown.wait() => return Ok(()),
    };
    synced.pass();
    controller::run(watches, &registry, &shutdown).await;
    Ok(())
}

/// Takes the previous process's sockets. The result is set once SIGHUP has led to their handover to the next one.
fn prepare_restart(server: &Arc<Server>) -> anyhow::Result<Shutdown> {
    let handed_over = Shutdown::default();
    if sockets::has_service_manager() {
        let mut restart = signal(SignalKind::hangup()).context("cannot handle SIGHUP")?;
        server.sockets.inherit();
        let (server, handed_over) = (server.clone(), handed_over.clone());
        tokio::spawn(async move {
            if tokio::time::timeout(INHERITANCE_TIMEOUT, restart.recv())
                .await
                .is_err()
            {
                server.sockets.close_unused();
                restart.recv().await;
            }
            server.retire().await;
            server.sockets.hand_over();
            handed_over.set();
        });
    }
    Ok(handed_over)
}

pub(crate) async fn run_with(
    flags: Flags,
    webhook: Option<Webhook>,
    controller_metrics: Option<SocketAddr>,
    shutdown: Shutdown,
) -> anyhow::Result<()> {
    let config = keelson_client::load_config(flags.kubeconfig.as_deref()).await?;
    let client = keelson_client::connect_node_program(config, USER_AGENT)?;
    let registry = Registry::default();
    let shared = Arc::new(Shared::new(&flags, &registry)?);
    shared.clone().register_certificate_metrics(&registry);
    let server = Server::start(&shared, flags.workers)?;
    let handed_over = prepare_restart(&server)?;
    let (progress, gateway_ports) = (Progress::default(), Condition::default());
    progress
        .serving
        .fail("waiting for the API server or for a port that is in use");
    let checks = Checks::default()
        .started("listening", progress.listening.check())
        .ready("gateway-ports", gateway_ports.check())
        .ready("serving", progress.serving.check());
    let health = Health::new(checks, &registry, controller_metrics).with_idle(progress.is_idle.clone());
    serve_health(
        flags.node_ip.first().copied(),
        flags.metrics_port,
        health,
        &shutdown,
    )
    .await?;
    keelson_base::notify::ready();

    let started = async {
        let watches = Arc::new(Watches::start(&client, shared.state.clone(), flags.node_name.clone()).await);
        if let Some(webhook) = webhook {
            tokio::spawn(webhook.serve(watches.configuration.subscribe(), shutdown.clone()));
        }
        watches.clone().feed().await;
        watches.load_copies();
        watches
    };
    let watches = tokio::select! {
        watches = started => watches,
        () = handed_over.wait() => return Ok(()),
        () = shutdown.wait() => return Ok(()),
    };
    // The leader stays until this node is withdrawn, because it passes that on to the Gateways' Services.
    let withdrawn = Shutdown::default();
    let control = async {
        if flags.controller {
            controller::run(watches.clone(), &registry, &withdrawn).await;
        }
    };
    let serve_and_drain = async {
        let maintain = ports::maintain(
            server.clone(),
            shared.state.frontends.subscribe(),
            flags.clone(),
            gateway_ports,
        );
        let maintaining = AbortOnDropHandle::new(tokio::spawn(maintain));
        // During a restart the node stays published.
        tokio::select! {
            () = serve(&flags, &server, &watches, &progress, &shutdown) => {}
            () = handed_over.wait() => {}
        }
        withdrawn.set();
        drop(maintaining);
        match handed_over.is_set() {
            true => server.make_way().await,
            false => server.drain().await,
        }
    };
    tokio::join!(control, serve_and_drain);
    Ok(())
}

/// What the health port reports about the ports for Ingresses.
#[derive(Default)]
struct Progress {
    listening: Condition,
    serving: Condition,
    is_idle: Arc<AtomicBool>,
}

/// Listens and publishes this node until shutdown, and then withdraws it.
async fn serve(
    flags: &Flags,
    server: &Arc<Server>,
    watches: &Watches,
    progress: &Progress,
    shutdown: &Shutdown,
) {
    let publication = flags
        .node_name
        .as_deref()
        .map(|node| Publication { node, flags, watches });
    let publish = async |ports: &[(&str, u16)]| {
        let mut gateway_api = watches.gateway_api.subscribe();
        _ = tokio::time::timeout(
            START_TIMEOUT,
            gateway_api.wait_for(|api| !matches!(api, GatewayApi::Loading)),
        )
        .await;
        progress.serving.pass();
        match &publication {
            Some(publication) => publication.maintain(ports).await,
            None => std::future::pending().await,
        }
    };
    let serve = async {
        loop {
            if !watches.needs_ports() {
                progress.is_idle.store(true, Ordering::Relaxed);
                // Gateways need the node's endpoint, but none of its ports.
                tokio::select! {
                    () = publish(&[]) => {}
                    () = watches.wait_until_ports_are_needed() => {}
                }
            }
            let (ip, mut open) = (ports::bind_address(flags), Vec::new());
            let hold = async {
                for (port, https) in [(flags.http_port, false), (flags.https_port, true)] {
                    let (listener, kept) = bind(&server.sockets, ip, port, &progress.listening).await;
                    open.push((server.listen(listener, https), kept));
                }
                progress.is_idle.store(false, Ordering::Relaxed);
                publish(&[("http", flags.http_port), ("https", flags.https_port)]).await;
            };
            tokio::select! {
                () = hold => {}
                () = watches.wait_until_ports_are_unused() => {}
            }
            tracing::info!("no Ingress is left; closing the ports for Ingresses");
            // A port that another program has is no longer a fault.
            progress.listening.pass();
            for (closing, _kept) in open {
                closing.set();
            }
        }
    };
    tokio::select! {
        () = serve => {}
        () = shutdown.wait() => {}
    }
    if let Some(publication) = &publication {
        let withdraw = tokio::time::timeout(WITHDRAWAL_DELAY, publication.withdraw());
        _ = tokio::join!(withdraw, tokio::time::sleep(WITHDRAWAL_DELAY));
    }
}

async fn serve_health(
    ip: Option<IpAddr>,
    port: u16,
    health: Health,
    shutdown: &Shutdown,
) -> anyhow::Result<()> {
    if port != 0 {
        let ip = ip.unwrap_or(Ipv4Addr::LOCALHOST.into());
        let listener = TcpListener::bind((ip, port))
            .await
            .context("cannot listen on --metrics-port")?;
        tokio::spawn(health.serve(listener, shutdown.clone()));
    }
    Ok(())
}

/// Waits until the port is free: a web server on one node must not keep that node from joining.
async fn bind(sockets: &Sockets, ip: IpAddr, port: u16, listening: &Condition) -> (TcpListener, Kept) {
    let address = SocketAddr::new(ip, port);
    let mut reported = false;
    loop {
        match sockets.listen(address) {
            Ok(listener) => {
                tracing::info!(%address, "listening");
                listening.pass();
                return listener;
            }
            Err(error) => {
                let advice = match error.kind() {
                    std::io::ErrorKind::AddrInUse => "; stop the program that has the port",
                    _ => "",
                };
                listening.fail(format!("cannot listen on port {port}: {error}{advice}"));
                if !std::mem::replace(&mut reported, true) {
                    tracing::error!(%address, %error, "cannot listen; retrying");
                }
            }
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn health_names_a_taken_port_until_it_is_free() {
        let other = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, listening) = (other.local_addr().unwrap(), Condition::default());
        let sockets = Sockets::default();
        let mut binding = std::pin::pin!(bind(&sockets, address.ip(), address.port(), &listening));
        assert!(futures::poll!(&mut binding).is_pending());
        let reason = listening.check()().unwrap_err();
        assert!(
            reason.starts_with(&format!("cannot listen on port {}: Address", address.port())),
            "{reason}"
        );
        drop(other);
        binding.await;
        assert_eq!(listening.check()(), Ok(()));
    }

    #[tokio::test]
    async fn closed_port_is_free_for_another_program() {
        let flags = <Flags as clap::Parser>::parse_from(["test", "--workers=1"]);
        let shared = Arc::new(Shared::new(&flags, &Registry::default()).unwrap());
        let server = Server::start(&shared, flags.workers).unwrap();
        let (listener, kept) = server.sockets.listen((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let address = listener.local_addr().unwrap();
        let closing = server.listen(listener, false);
        assert!(std::net::TcpListener::bind(address).is_err());
        closing.set();
        drop(kept);
        let freed = async {
            while std::net::TcpListener::bind(address).is_err() {
                tokio::task::yield_now().await;
            }
        };
        let limit = std::time::Duration::from_secs(60);
        tokio::time::timeout(limit, freed).await.unwrap();
    }
}
