//! Encrypts the traffic between pod ranges with the kernel's WireGuard.
//!
//! Three things keep it from falling back to plain text, and none needs this process: a routing table in which a range
//! leads to the device or nowhere, the `guard` rules, and a CNI configuration that starts no pod without the device.
//! When a running node turns encryption on, the Nodes of that moment stay plain until their first handshake. That list
//! is on disk and only shrinks.

pub mod annotations;
mod device;
mod files;
mod guard;
mod key;
mod mesh;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result};
use ipnet::IpNet;
use k8s_openapi::api::core::v1::Node;
use keelson_client::Informer;
use keelson_hostnet::nft::{self, Family};
use tokio::sync::watch;

use crate::flags::{EncryptionMode, Flags};
use crate::members::Members;
use crate::netlink::Netlink;
use crate::paths::targets::{MTU_MIN_IPV6, OVERHEAD_MAX};
use crate::paths::{Path, Target};
use crate::plan::Member;
use crate::render::{WIREGUARD, WIREGUARD_PORT};
use crate::table::Table;
use crate::{cni, sysctl};
use annotations::{Publication, Reader};
use device::Device;
pub use files::Files;
use files::Record;
use key::Key;
use mesh::{Claim, Mesh};

/// WireGuard announces neither handshakes nor changed endpoints, so it is asked: often, while a node waits for one.
const INTERVAL: Duration = Duration::from_secs(15);
const HANDSHAKE_INTERVAL: Duration = Duration::from_millis(100);
const BLOCKED_INTERVAL: Duration = Duration::from_secs(1);
/// Passes at the shortest interval after each change of the nodes that wait.
const HANDSHAKE_PASSES: u32 = 100;

pub struct Encryption<'a> {
    flags: &'a Flags,
    mode: Option<EncryptionMode>,
    files: Files,
    netlink: Netlink,
    guard: Table,
    reader: Reader,
    publication: watch::Sender<Publication>,
    key: Option<Key>,
    mesh: Mesh,
    /// Whether the node has a plain network and no record yet.
    is_first_start: bool,
    quick_passes: u32,
    failure: Option<anyhow::Error>,
    /// The device's index, if it works.
    pub link: Option<u32>,
    pub mtu: u32,
}

impl<'a> Encryption<'a> {
    /// Restores the protection of an earlier run, without the API server. `None` if encryption is off.
    pub async fn new(
        flags: &'a Flags,
        mode: Option<EncryptionMode>,
        publication: watch::Sender<Publication>,
    ) -> Result<Option<Self>> {
        let files = Files::new(&flags.cni_conf_dir, &flags.cni_state_dir);
        let was_on = files.exist() || cni::requires_encryption(&flags.cni_conf_dir);
        if mode == Some(EncryptionMode::Off) {
            publication.send_replace(Publication::NoKey);
            remove(&Netlink::connect()?).await?;
            return files.remove().map(|()| None);
        }
        if mode.is_none() && !was_on {
            return Ok(None);
        }
        let mut mesh = Mesh::default();
        mesh.record = files.record();
        let mut encryption = Self {
            flags,
            mode,
            files,
            netlink: Netlink::connect()?,
            guard: Table::new(Family::Inet, guard::TABLE, "incoming"),
            reader: Reader::default(),
            publication,
            key: None,
            mesh,
            is_first_start: !was_on && !cni::configured_ranges(&flags.cni_conf_dir).is_empty(),
            quick_passes: 0,
            failure: None,
            link: None,
            mtu: 0,
        };
        encryption.failure = encryption.protect().await.err();
        Ok(Some(encryption))
    }

    /// Keeps the recorded ranges from any path but WireGuard.
    pub async fn protect(&mut self) -> Result<()> {
        let record = &self.mesh.record;
        if record.own.is_empty() {
            return Ok(());
        }
        let routed = self.netlink.close_ranges(&record.closed, &record.own).await;
        let guarded = self
            .guard
            .ensure(&guard::table(record, &self.flags.cluster_cidr))
            .await;
        routed
            .and(guarded.map_err(Into::into))
            .context("cannot block unencrypted pod traffic")
    }

    /// Sets up the device and its peers, and returns the nodes to reach without it. A failure adds none to those.
    pub async fn prepare(
        &mut self,
        own: &Member,
        members: &mut Members,
        nodes: &Informer<Node>,
        link_mtu: u32,
    ) -> Vec<Member> {
        let claims = self.reader.claims(&members.all, nodes, &mut members.problems);
        let has_ipv6 = own.pod_cidrs.iter().any(|range| range.addr().is_ipv6());
        self.mtu = link_mtu
            .saturating_sub(OVERHEAD_MAX)
            .max(if has_ipv6 { MTU_MIN_IPV6 } else { 0 });
        let device = self.open(own, &claims).await;
        if self.is_first_start {
            self.failure = device.context("pod traffic is still not encrypted").err();
            return members.all.clone();
        }
        let sessions = device.as_ref().map(Device::sessions).unwrap_or_default();
        let may_be_plain =
            |id: &str| self.mode == Some(EncryptionMode::Permissive) || self.mesh.record.plain.contains(id);
        let mut mesh = Mesh::new(own, &claims, &sessions, may_be_plain);
        let saved = self.files.save(&mesh.record);
        let set = async { device?.set_peers(&mesh.peers, &self.mesh.peers).await }.await;
        self.failure = set.and(saved).err();
        self.quick_passes = match &mesh.without_handshake {
            waiting if *waiting != self.mesh.without_handshake => HANDSHAKE_PASSES,
            _ => self.quick_passes.saturating_sub(1),
        };
        members.problems.append(&mut mesh.problems);
        self.mesh = mesh;
        self.mesh.plain.clone()
    }

    async fn open(&mut self, own: &Member, claims: &[Claim]) -> Result<Device> {
        self.link = None;
        let link = self.netlink.apply_wireguard(&own.pod_cidrs, self.mtu).await?;
        sysctl::prepare_wireguard()?;
        if self.is_first_start {
            // Before the key, because a key without a record allows no plain text.
            let record = Record {
                plain: claims.iter().map(|claim| claim.id.clone()).collect(),
                ..Record::default()
            };
            self.files.save(&record)?;
            (self.mesh.record, self.is_first_start) = (record, false);
        }
        let key = match &mut self.key {
            Some(key) => key,
            none => none.insert(Key::new(&self.files.seed()?, &own.name)),
        };
        let device = Device::open(key).await?;
        self.publication
            .send_replace(Publication::Proof(key.proof.clone()));
        self.link = Some(link);
        Ok(device)
    }

    pub fn targets(&self) -> impl Iterator<Item = (IpNet, Target)> {
        self.mesh.targets(self.mtu).filter(|_| self.link.is_some())
    }

    /// Routes what [`Self::prepare`] has planned.
    pub async fn apply(&mut self, paths: &BTreeMap<IpNet, Path>) -> Result<()> {
        let routed = match self.link {
            Some(link) => self.netlink.route_through(link, self.mesh.routes(paths)).await,
            None => Ok(()),
        };
        routed.and(self.protect().await)
    }

    /// False while a running node has not been able to turn encryption on.
    pub fn is_on(&self) -> bool {
        !self.is_first_start
    }

    /// The longest time until the next pass.
    pub fn interval(&self) -> Duration {
        match self.quick_passes {
            _ if self.mesh.without_handshake.is_empty() => INTERVAL,
            0 => BLOCKED_INTERVAL,
            _ => HANDSHAKE_INTERVAL,
        }
    }

    /// Why the health check fails. kubeadm shows a reason that starts with `notice: ` without failing its status.
    pub fn complaint(&self) -> Option<String> {
        let count = self.mesh.plain.len();
        Some(if let Some(error) = &self.failure {
            format!("WireGuard: {error:#}")
        } else if let Some(node) = self.mesh.without_handshake.first() {
            format!(
                "traffic to {node} is not encrypted yet: no handshake; allow UDP port {WIREGUARD_PORT} to it"
            )
        } else if self.mode.is_none() {
            "notice: encryption stays on although its setting is gone; set it to wireguard, or turn it off"
                .to_owned()
        } else if self.mode == Some(EncryptionMode::Permissive) {
            format!("notice: encryption is permissive; traffic to {count} of the nodes is not encrypted")
        } else {
            let node = &self.mesh.plain.first()?.name;
            format!(
                "notice: traffic to {count} of the nodes, such as {node}, is not encrypted until they have the setting"
            )
        })
    }
}

/// Removes the device, the routes and the rules, but not the [`Files`].
pub async fn remove(netlink: &Netlink) -> Result<()> {
    if nft::has_table(Family::Inet, guard::TABLE)? {
        nft::apply(&format!("delete table inet {}\n", guard::TABLE)).await?;
    }
    netlink
        .remove_tables()
        .await
        .and(netlink.delete_link(WIREGUARD).await)
}
