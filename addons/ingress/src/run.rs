//! Startup and shutdown.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::Context;
use keelson_base::health::{self, Checks, Condition};
use keelson_base::metrics::Registry;
use keelson_base::{Shutdown, runtime};
use tokio::net::TcpListener;
use tokio_util::task::AbortOnDropHandle;

use crate::controller;
use crate::flags::Flags;
use crate::limits::gateway::START_TIMEOUT;
use crate::limits::{RETRY_INTERVAL, WITHDRAWAL_DELAY};
use crate::program::COMPONENT;
use crate::proxy::{Server, Shared, ports};
use crate::publish::Publication;
use crate::watches::Watches;
use crate::watches::gateways::GatewayApi;
use crate::webhook::Webhook;

/// The whole program after its flags.
pub fn main(flags: Flags) -> ExitCode {
    runtime::main(COMPONENT, runtime::WORKERS_FEW, |shutdown| run(flags, shutdown))
}

/// Runs until shutdown, then lets open requests finish.
pub async fn run(flags: Flags, shutdown: Shutdown) -> anyhow::Result<()> {
    run_with(flags, None, shutdown).await
}

pub(crate) async fn run_with(
    flags: Flags,
    webhook: Option<Webhook>,
    shutdown: Shutdown,
) -> anyhow::Result<()> {
    let user_agent = concat!("keelson-ingress/", env!("CARGO_PKG_VERSION"));
    let client = keelson_client::connect(flags.kubeconfig.as_deref(), user_agent).await?;
    let registry = Registry::default();
    let shared = Arc::new(Shared::new(&flags, &registry)?);
    shared.clone().register_certificate_metrics(&registry);
    let server = Server::start(&shared, flags.workers)?;
    let [serving, listening, gateway_ports]: [Condition; 3] = Default::default();
    serving.fail("waiting for the API server or for a port that is in use");
    let checks = Checks::default()
        .started("listening", listening.check())
        .ready("gateway-ports", gateway_ports.check())
        .ready("serving", serving.check());
    serve_health(&flags, checks, &registry, &shutdown).await?;
    keelson_base::notify::ready();

    let started = async {
        let watches = Arc::new(Watches::start(&client).await);
        if let Some(webhook) = webhook {
            tokio::spawn(webhook.serve(watches.configuration.subscribe(), shutdown.clone()));
        }
        watches.clone().feed(shared.clone()).await;
        watches
    };
    let watches = tokio::select! {
        watches = started => watches,
        () = shutdown.wait() => return Ok(()),
    };
    // The leader stays until this node is withdrawn, because it passes that on to the Gateways' Services.
    let withdrawn = Shutdown::default();
    let control = async {
        if flags.controller {
            controller::run(watches.clone(), shared.clone(), &registry, &withdrawn).await;
        }
    };
    let serve_and_drain = async {
        let maintain = ports::maintain(
            server.clone(),
            shared.frontends.subscribe(),
            flags.clone(),
            gateway_ports,
        );
        let maintaining = AbortOnDropHandle::new(tokio::spawn(maintain));
        serve(&flags, &server, &watches, (&listening, &serving), &shutdown).await;
        withdrawn.set();
        drop(maintaining);
        server.drain().await;
    };
    tokio::join!(control, serve_and_drain);
    Ok(())
}

/// Listens and publishes this node until shutdown, and then withdraws it.
async fn serve(
    flags: &Flags,
    server: &Arc<Server>,
    watches: &Watches,
    (listening, serving): (&Condition, &Condition),
    shutdown: &Shutdown,
) {
    let publication = flags
        .node_name
        .as_deref()
        .map(|node| Publication { node, flags, watches });
    let serve = async {
        let (ip, mut gateway_api) = (ports::bind_address(flags), watches.gateway_api.subscribe());
        server.listen(bind(ip, flags.http_port, listening).await, false);
        server.listen(bind(ip, flags.https_port, listening).await, true);
        _ = tokio::time::timeout(
            START_TIMEOUT,
            gateway_api.wait_for(|api| !matches!(api, GatewayApi::Loading)),
        )
        .await;
        serving.pass();
        match &publication {
            Some(publication) => publication.maintain().await,
            None => std::future::pending().await,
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
    flags: &Flags,
    checks: Checks,
    registry: &Registry,
    shutdown: &Shutdown,
) -> anyhow::Result<()> {
    if flags.metrics_port != 0 {
        let ip = flags
            .node_ip
            .first()
            .copied()
            .unwrap_or(Ipv4Addr::LOCALHOST.into());
        let listener = TcpListener::bind((ip, flags.metrics_port))
            .await
            .context("cannot listen on --metrics-port")?;
        tokio::spawn(health::serve(
            listener,
            checks,
            registry.clone(),
            shutdown.clone(),
        ));
    }
    Ok(())
}

/// Waits until the port is free: a web server on one node must not keep that node from joining.
async fn bind(ip: IpAddr, port: u16, listening: &Condition) -> TcpListener {
    let address = SocketAddr::new(ip, port);
    let mut reported = false;
    loop {
        match ports::listener(address) {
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
        let mut binding = std::pin::pin!(bind(address.ip(), address.port(), &listening));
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
}
