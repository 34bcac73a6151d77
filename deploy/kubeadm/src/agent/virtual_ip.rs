//! The virtual IP: held by the control node that can renew a Lease through its own API server.
//!
//! The address is added with a short lifetime and refreshed, so the kernel removes it if the agent freezes or dies.

use std::net::Ipv4Addr;
use std::os::fd::AsRawFd;
use std::process::Command;
use std::time::Duration;

use anyhow::Context;
use keelson_base::Shutdown;
use keelson_client::election;
use nix::sys::socket::{AddressFamily, LinkAddr, MsgFlags, SockFlag, SockType, sendto, socket};

use crate::settings::Settings;
use crate::{api, process};

const LEASE_SECONDS: u64 = 3;

/// Competes for the address, if there is one, until shutdown.
pub async fn run(settings: &Settings, shutdown: Shutdown) -> anyhow::Result<()> {
    let Some(address) = settings
        .cluster
        .keelson
        .virtual_ip
        .filter(|_| settings.node.control_plane)
    else {
        shutdown.wait().await;
        return Ok(());
    };
    let client = api::admin_at(settings, settings.api_address()).await?;
    let config = election::Config {
        lease_duration: Duration::from_secs(LEASE_SECONDS),
        renew_deadline: Duration::from_millis(2400),
        retry_period: Duration::from_millis(400),
        ..election::Config::new("kube-system", "keelson-virtual-ip")
    };
    while !shutdown.is_set() {
        let lead = || async {
            if let Err(error) = hold(settings, address, &shutdown).await {
                tracing::error!(error = format!("{error:#}"), "cannot hold the virtual IP");
            }
        };
        if let Err(error) = election::run(client.clone(), config.clone(), None, shutdown.clone(), lead).await
        {
            tracing::warn!(%error, "released the virtual IP");
        }
        _ = tokio::time::timeout(config.retry_period, shutdown.wait()).await;
    }
    Ok(())
}

async fn hold(settings: &Settings, address: Ipv4Addr, shutdown: &Shutdown) -> anyhow::Result<()> {
    let held = Held::on_interface_of(settings, address)?;
    let lifetime = LEASE_SECONDS.to_string();
    while !shutdown.is_set() {
        held.ip("replace", &["valid_lft", &lifetime, "preferred_lft", &lifetime])?;
        held.announce()?;
        _ = tokio::time::timeout(Duration::from_secs(1), shutdown.wait()).await;
    }
    Ok(())
}

/// The address on an interface; dropping it removes the address.
struct Held {
    address: Ipv4Addr,
    interface: String,
    link: LinkAddr,
}

impl Held {
    fn on_interface_of(settings: &Settings, address: Ipv4Addr) -> anyhow::Result<Self> {
        let all: Vec<_> = nix::ifaddrs::getifaddrs()?
            .filter_map(|one| Some((one.interface_name, one.address?)))
            .collect();
        let own = all.iter().find(|(_, one)| {
            one.as_sockaddr_in()
                .is_some_and(|one| one.ip() == settings.node.address)
        });
        let interface = own
            .context("no interface has this node's IPv4 address")?
            .0
            .clone();
        let link = all
            .iter()
            .filter(|(name, _)| *name == interface)
            .find_map(|(_, one)| one.as_link_addr());
        Ok(Self {
            address,
            link: *link.context("the interface has no link address")?,
            interface,
        })
    }

    fn ip(&self, verb: &str, more: &[&str]) -> anyhow::Result<String> {
        process::output(
            Command::new("ip")
                .args([
                    "address",
                    verb,
                    &format!("{}/32", self.address),
                    "dev",
                    &self.interface,
                ])
                .args(more),
        )
    }

    /// Broadcasts an ARP announcement (RFC 5227), so that neighbours update their caches.
    fn announce(&self) -> anyhow::Result<()> {
        const ARP_ETHERTYPE: [u8; 2] = [8, 6];
        const IPV4_REQUEST: [u8; 8] = [0, 1, 8, 0, 6, 4, 0, 1];
        let (mac, ip) = (
            self.link.addr().context("the interface has no MAC address")?,
            self.address.octets(),
        );
        let frame = [
            &[0xff; 6][..],
            &mac,
            &ARP_ETHERTYPE,
            &IPV4_REQUEST,
            &mac,
            &ip,
            &[0; 6],
            &ip,
        ]
        .concat();
        let raw = socket(AddressFamily::Packet, SockType::Raw, SockFlag::SOCK_CLOEXEC, None)?;
        sendto(raw.as_raw_fd(), &frame, &self.link, MsgFlags::MSG_DONTWAIT)
            .map(drop)
            .context("send an ARP announcement")
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        // If this fails, the address has expired or soon will.
        _ = self.ip("del", &[]);
    }
}
