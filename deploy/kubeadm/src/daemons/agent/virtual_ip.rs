//! The virtual IP: held by the control node that can renew a Lease through its own API server.
//!
//! The address is added with a short lifetime and refreshed, so the kernel removes it if the agent freezes or dies.

use std::net::Ipv4Addr;
use std::process::Command;
use std::time::Duration;

use anyhow::Context;
use keelson_base::Shutdown;
use keelson_client::election;
use keelson_hostnet::link::Link;
use tokio_util::task::AbortOnDropHandle;

use super::duty::Run;
use crate::io::process;
use crate::model::settings::Settings;
use crate::operations::api;

const LEASE_SECONDS: u64 = 3;

/// Competes for the address until shutdown.
pub(super) async fn run(run: &Run) -> anyhow::Result<()> {
    let Some(address) = run.settings.cluster.keelson.virtual_ip else {
        return Ok(());
    };
    let (settings, shutdown) = (run.settings.clone(), run.shutdown.clone());
    // The duties share a thread, and may block it for longer than the address's lease lasts.
    let task = run
        .leaving
        .spawn(async move { compete(&settings, address, shutdown).await });
    run.lasting(AbortOnDropHandle::new(task)).await?
}

/// Fails if this node wins the Lease but cannot hold the address.
async fn compete(settings: &Settings, address: Ipv4Addr, shutdown: Shutdown) -> anyhow::Result<()> {
    let client = api::admin_at(settings, settings.api_address()).await?;
    let config = election::Config {
        lease_duration: Duration::from_secs(LEASE_SECONDS),
        renew_deadline: Duration::from_millis(2400),
        retry_period: Duration::from_millis(400),
        ..election::Config::new("kube-system", "keelson-virtual-ip")
    };
    while !shutdown.is_set() {
        let mut held = Ok(());
        let lead = async { held = hold(settings, address, &shutdown).await };
        if let Err(error) =
            election::run(client.clone(), config.clone(), None, shutdown.clone(), || lead).await
        {
            tracing::warn!(%error, "released the virtual IP");
        }
        held.context("hold the virtual IP")?;
        _ = tokio::time::timeout(config.retry_period, shutdown.wait()).await;
    }
    Ok(())
}

async fn hold(settings: &Settings, address: Ipv4Addr, shutdown: &Shutdown) -> anyhow::Result<()> {
    let held = Held::on_interface_of(settings, address)?;
    let lifetime = LEASE_SECONDS.to_string();
    while !shutdown.is_set() {
        held.ip("replace", &["valid_lft", &lifetime, "preferred_lft", &lifetime])?;
        held.link
            .announce(address.into())
            .context("send an ARP announcement")?;
        _ = tokio::time::timeout(Duration::from_secs(1), shutdown.wait()).await;
    }
    Ok(())
}

/// The address on an interface; dropping it removes the address.
struct Held {
    address: Ipv4Addr,
    link: Link,
}

impl Held {
    fn on_interface_of(settings: &Settings, address: Ipv4Addr) -> anyhow::Result<Self> {
        let addresses = keelson_base::host::addresses().context("list this machine's addresses")?;
        let own = addresses.iter().find(|own| own.ip == settings.node.address);
        let own = own.context("no interface has this node's address")?;
        let link = Link::all()?.into_iter().find(|link| link.name == own.interface);
        Ok(Self {
            address,
            link: link.context("this node's address is not on an Ethernet interface")?,
        })
    }

    /// Runs `ip address`. rtnetlink is asynchronous, and `drop` must remove the address before it returns.
    fn ip(&self, verb: &str, more: &[&str]) -> anyhow::Result<String> {
        process::output(
            Command::new("ip")
                .args([
                    "address",
                    verb,
                    &format!("{}/32", self.address),
                    "dev",
                    &self.link.name,
                ])
                .args(more),
        )
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        // If this fails, the address has expired or soon will.
        _ = self.ip("del", &[]);
    }
}
