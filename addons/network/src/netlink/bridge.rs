//! Keeps the bridge up and numbered, and the running pods connected to it.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, Result};
use futures::TryStreamExt;
use keelson_hostnet::{interfaces, routes};
use rtnetlink::packet_route::link::{LinkAttribute, LinkFlags, LinkMessage};
use rtnetlink::{LinkBridge, LinkBridgePort, LinkUnspec};

use super::Netlink;
use crate::cni;
use crate::host::bridge_address;
use crate::plan::{self, Desired};
use crate::render::BRIDGE;

/// The bridge as it was last seen. The runtime's records may be deleted together with it.
#[derive(Default)]
pub struct LastSeen {
    mac: Option<Vec<u8>>,
    ports: BTreeSet<String>,
}

impl LastSeen {
    pub fn has_pods(&self) -> bool {
        self.ports.iter().any(|name| !is_probe(name))
    }

    pub fn mac(&self) -> Option<&[u8]> {
        self.mac.as_deref()
    }

    pub fn ports(&self) -> impl Iterator<Item = &str> {
        self.ports.iter().map(String::as_str)
    }
}

impl Netlink {
    /// Creates or repairs the bridge.
    pub async fn apply_bridge(&self, desired: &Desired, state_dir: &Path, seen: &mut LastSeen) -> Result<()> {
        let Some(range) = desired.pod_cidrs.first() else {
            return Ok(());
        };
        if self.link(BRIDGE).await?.is_none() {
            if seen.mac.is_some() {
                crate::repairs::note("BridgeRestored", &format!("Creating the deleted {BRIDGE} again"));
            }
            // Running pods have the old address in their neighbour caches.
            let mac = seen
                .mac
                .clone()
                .or_else(|| cni::host_interfaces(state_dir).remove(BRIDGE));
            let mac = mac
                .filter(|mac| mac.len() == 6)
                .unwrap_or_else(|| plan::mac(range.addr()).into());
            // This builder's default is up, but the bridge must refuse router advertisements first.
            let bridge = LinkBridge::new(BRIDGE).down().mtu(desired.mtu).address(mac);
            self.0.link().add(bridge.build()).execute().await?;
        }
        let bridge = self.link(BRIDGE).await?.context("the device was deleted")?;
        let index = bridge.header.index;
        seen.mac = mac(&bridge);
        crate::sysctl::refuse_router_advertisements(BRIDGE)?;
        if !bridge.header.flags.contains(LinkFlags::Up) {
            self.0
                .link()
                .set(LinkUnspec::new_with_index(index).up().build())
                .execute()
                .await?;
        }
        self.number_bridge(index, desired).await?;
        self.connect_pods(index, state_dir, seen).await
    }

    async fn number_bridge(&self, index: u32, desired: &Desired) -> Result<()> {
        let (addresses, table) = (
            interfaces::addresses(&self.0).await?,
            routes::main_table(&self.0).await?,
        );
        for range in &desired.pod_cidrs {
            let mut others = table.iter().filter(|route| !super::is_fallback(route));
            if !addresses.contains(&(bridge_address(*range), index)) {
                self.set_address(index, bridge_address(*range)).await?;
            } else if !others.any(|route| routes::destination(route) == Some(*range)) {
                self.add_connected_route(bridge_address(*range), index).await?;
            }
        }
        Ok(())
    }

    /// A pod that the plugin is still attaching is in no record yet, so it is left alone.
    async fn connect_pods(&self, bridge: u32, state_dir: &Path, seen: &mut LastSeen) -> Result<()> {
        let (mut recorded, mut ports) = (None, BTreeSet::new());
        for link in self.links().await? {
            let (name, index) = (name(&link), link.header.index);
            let mut is_recorded = || {
                recorded
                    .get_or_insert_with(|| cni::host_interfaces(state_dir))
                    .contains_key(name)
            };
            match controller(&link) {
                Some(controller) if controller == bridge => {}
                None if (name.starts_with("veth") || is_probe(name))
                    && (seen.ports.contains(name) || is_recorded()) =>
                {
                    tracing::warn!(port = name, "reconnecting a pod to {BRIDGE}");
                    crate::repairs::note("BridgeRestored", &format!("Reconnecting pods to {BRIDGE}"));
                    let port = LinkUnspec::new_with_index(index).controller(bridge);
                    self.0.link().set(port.build()).execute().await?;
                    let hairpin = LinkBridgePort::new(index).hairpin(true);
                    self.0.link().set_port(hairpin.build()).execute().await?;
                }
                _ => continue,
            }
            ports.insert(name.to_owned());
        }
        seen.ports = ports;
        Ok(())
    }

    /// Deletes the bridge unless a pod is connected to it.
    pub async fn delete_unused_bridge(&self) -> Result<()> {
        let bridge = self.index(BRIDGE).await?;
        let is_pod = |link: &LinkMessage| controller(link) == bridge && !is_probe(name(link));
        if self.links().await?.iter().any(is_pod) {
            return Ok(());
        }
        self.delete_link(BRIDGE).await
    }

    async fn links(&self) -> Result<Vec<LinkMessage>> {
        Ok(self.0.link().get().execute().try_collect().await?)
    }
}

/// Whether kubeadm has made this port for its checks.
fn is_probe(name: &str) -> bool {
    matches!(name, "keelson.probe" | "keelson.gate")
}

fn name(link: &LinkMessage) -> &str {
    let found = link.attributes.iter().find_map(|attribute| match attribute {
        LinkAttribute::IfName(name) => Some(name.as_str()),
        _ => None,
    });
    found.unwrap_or_default()
}

fn mac(link: &LinkMessage) -> Option<Vec<u8>> {
    link.attributes.iter().find_map(|attribute| match attribute {
        LinkAttribute::Address(mac) => Some(mac.clone()),
        _ => None,
    })
}

fn controller(link: &LinkMessage) -> Option<u32> {
    link.attributes.iter().find_map(|attribute| match attribute {
        LinkAttribute::Controller(index) => Some(*index),
        _ => None,
    })
}
