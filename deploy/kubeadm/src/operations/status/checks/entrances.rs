//! The checks of the two ways into the cluster: its endpoint and the ingress.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use kube::api::{Api, ListParams};

use super::{blocking, settle};
use crate::host::health;
use crate::host::probe::traffic::{knock, persist};
use crate::io::text::{describe, printable};
use crate::model::addons::optional::INGRESS;
use crate::model::checks::{Check, State};
use crate::model::settings::{Settings, is_assigned};
use crate::operations::status::advice;

const TIMEOUT: Duration = Duration::from_secs(10);
/// Leaves room in a report for the next step.
const ERROR_BYTES_MAX: usize = 160;

/// On a control node, uses `admin.conf` as kubectl would, on a new connection.
pub(crate) async fn endpoint(settings: &Settings) -> Option<Check> {
    if !settings.node.control_plane {
        return None;
    }
    let mut server = settings.server() + "/";
    let list = async {
        let config = keelson_client::load_config_at(Some(&settings.layout.conf("admin")), None).await?;
        server = config.cluster_url.to_string();
        let nodes = Api::<Node>::all(keelson_client::connect_config(config, "kubeadm")?);
        anyhow::Ok(nodes.list_metadata(&ListParams::default().limit(1)).await?)
    };
    let outcome = tokio::time::timeout(TIMEOUT, list).await;
    let check = match outcome.unwrap_or_else(|_| Err(anyhow::anyhow!("no response"))) {
        Ok(_) => Check::passed(),
        Err(error) => broken_endpoint(settings, &server, &error),
    };
    Some(Check {
        target: Some(server),
        ..check
    })
}

fn broken_endpoint(settings: &Settings, server: &str, error: &anyhow::Error) -> Check {
    let step = match error.downcast_ref() {
        Some(kube::Error::Api(status)) if status.code == 403 => {
            // The endpoint works, and an operator's decision must not stop rollouts.
            return Check::new(
                State::Passed,
                "admin.conf is revoked; see docs/tasks/revoke-admin.md for a new one",
            );
        }
        Some(kube::Error::Api(status)) if status.code == 401 => {
            "renew it with 'kubeadm certs renew admin.conf'"
        }
        Some(kube::Error::Api(_)) => "check the API servers",
        _ if settings.cluster.keelson.virtual_ip.is_some() => {
            "check that a control node holds the virtual IP, in the log of keelson-agent"
        }
        _ => "check the machine, load balancer or DNS name behind controlPlaneEndpoint",
    };
    let error = printable(&describe(error), ERROR_BYTES_MAX);
    Check::failed(format!(
        "admin.conf cannot list nodes at {}: {error}; {step}",
        server.trim_end_matches('/')
    ))
}

/// Tries both ports of the ingress that runs as the process `pid`, at the node's address. `None` until it has opened them.
pub(super) async fn ingress(settings: &Settings, pid: Option<u32>) -> Option<Check> {
    let command = health::command_line(pid?);
    if let Some(endpoint) = health::Endpoint::of(INGRESS.unit, &command, &Default::default())
        && endpoint
            .get("/ports")
            .await
            .is_ok_and(|(_, state)| state == "closed")
    {
        return None;
    }
    let bound = health::flag(&command, "bind-address").and_then(|text| text.parse::<IpAddr>().ok());
    let ip = bound
        .filter(|ip| !ip.is_unspecified())
        .unwrap_or(settings.node.address);
    let ports = [("http-port", 80), ("https-port", 443)].map(|(flag, default)| {
        health::flag(&command, flag)
            .and_then(|text| text.parse().ok())
            .unwrap_or(default)
    });
    let check = blocking(move || {
        anyhow::ensure!(is_assigned(ip), "no interface has {ip}");
        for address in ports
            .into_iter()
            .filter(|port| *port != 0)
            .map(|port| SocketAddr::new(ip, port))
        {
            if let Err(error) = persist(|timeout| knock(address, timeout)) {
                let log = advice::log(INGRESS.unit);
                return Ok(Check::failed(format!(
                    "the ingress does not answer at {address} ({error}); look for a firewall rule or a \
                    hostPort on that port, then {log}"
                )));
            }
        }
        Ok(Check::passed())
    });
    Some(settle(check.await))
}
