//! Sets the key and the peers of the kernel's WireGuard device. Only differences are written, so sessions continue.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result, anyhow};
use ipnet::IpNet;
use nl_wireguard::{
    WireguardError, WireguardHandle, WireguardIpAddress, WireguardParsed, WireguardParsedPeerFlags,
    WireguardPeerParsed,
};

use super::key::Key;
use super::mesh::{Peer, Sessions};
use crate::render::{WIREGUARD, WIREGUARD_PORT};

/// Keeps a NAT's mapping open, also while this program is stopped.
const KEEPALIVE_S: u16 = 25;
/// WireGuard ends a session this long after its handshake.
const SESSION: Duration = Duration::from_secs(180);
/// Peers in one request, which keeps it within the socket's buffer.
const BATCH: usize = 128;

/// The device as it was when it was opened.
pub struct Device {
    handle: WireguardHandle,
    peers: BTreeMap<String, WireguardPeerParsed>,
}

impl Device {
    /// Sets the key and the port if they differ.
    pub async fn open(key: &Key) -> Result<Self> {
        let (connection, mut handle, _) = nl_wireguard::new_connection()?;
        tokio::spawn(connection);
        let present = handle.get_by_name(WIREGUARD).await.map_err(without_request)?;
        let peers = present.peers.into_iter().flatten();
        let peers = peers
            .filter_map(|peer| Some((peer.public_key.clone()?, peer)))
            .collect();
        let mut device = Self { handle, peers };
        if present.public_key.as_ref() != Some(&key.public) || present.listen_port != Some(WIREGUARD_PORT) {
            let mut change = WireguardParsed::default();
            (change.private_key, change.listen_port) = (Some(key.private.clone()), Some(WIREGUARD_PORT));
            device
                .set(change)
                .await
                .with_context(|| format!("cannot listen on UDP port {WIREGUARD_PORT}"))?;
        }
        Ok(device)
    }

    pub fn sessions(&self) -> Sessions {
        let connected = self
            .peers
            .iter()
            .filter(|(_, peer)| peer.last_handshake.is_some());
        connected
            .filter_map(|(key, peer)| Some((key.clone(), peer.endpoint?.ip())))
            .collect()
    }

    /// `earlier` is the `wanted` of the last call.
    pub async fn set_peers(
        &mut self,
        wanted: &BTreeMap<String, Peer>,
        earlier: &BTreeMap<String, Peer>,
    ) -> Result<()> {
        let now = UNIX_EPOCH.elapsed().unwrap_or_default();
        let gone = self.peers.keys().filter(|key| !wanted.contains_key(*key));
        let mut changes = Vec::from_iter(gone.map(|key| WireguardPeerParsed::remove(key)));
        for (key, peer) in wanted {
            let has_moved = earlier
                .get(key)
                .is_some_and(|earlier| earlier.endpoint != peer.endpoint);
            let mut change = plan_change(
                peer,
                &self.peers.get(key).cloned().unwrap_or_default(),
                has_moved,
                now,
            );
            if change != WireguardPeerParsed::default() {
                change.public_key = Some(key.clone());
                changes.push(change);
            }
        }
        for batch in changes.chunks(BATCH) {
            let mut change = WireguardParsed::default();
            change.peers = Some(batch.to_vec());
            self.set(change).await.context("cannot set the peers")?;
        }
        Ok(())
    }

    async fn set(&mut self, mut change: WireguardParsed) -> Result<()> {
        change.iface_name = Some(WIREGUARD.to_owned());
        self.handle.set(change).await.map_err(without_request)
    }
}

/// The kernel learns the endpoint of a peer behind NAT from its packets. That one stays while its session lasts.
fn plan_change(
    wanted: &Peer,
    present: &WireguardPeerParsed,
    has_moved: bool,
    now: Duration,
) -> WireguardPeerParsed {
    let mut change = WireguardPeerParsed::default();
    let is_connected = present.last_handshake.is_some_and(|time| now < time + SESSION);
    if (has_moved || !is_connected) && present.endpoint != wanted.endpoint {
        change.endpoint = wanted.endpoint;
    }
    if present.persistent_keepalive != Some(KEEPALIVE_S) {
        change.persistent_keepalive = Some(KEEPALIVE_S);
    }
    let allowed = present.allowed_ips.iter().flatten();
    if wanted.allowed
        != allowed
            .flat_map(|ip| IpNet::new(ip.ip_addr, ip.prefix_length))
            .collect()
    {
        let entry = |net: &IpNet| WireguardIpAddress {
            ip_addr: net.addr(),
            prefix_length: net.prefix_len(),
            flags: None,
        };
        change.allowed_ips = Some(wanted.allowed.iter().map(entry).collect());
        change.flags = Some(vec![WireguardParsedPeerFlags::ReplaceAllowedIps]);
    }
    change
}

/// The library's error prints the whole request.
fn without_request(error: WireguardError) -> anyhow::Error {
    anyhow!(error.msg)
}
