//! A pod without containers on keelson-network's bridge.
//!
//! It keeps the records that a runtime keeps for a sandbox. So host-local gives its addresses to no other pod, and
//! keelson-network reconnects it and treats it as a pod that no NetworkPolicy selects.

use std::fs::File;
use std::io::{ErrorKind, Write};
use std::net::{IpAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, bail};
use ipnet::IpNet;
use nix::net::if_::if_nametoindex;
use serde_json::{Value, json};

use super::namespace::Namespace;
use super::{Owner, command, run, traffic};
use crate::io::{files, process};
use crate::model::layout::Layout;

pub const BRIDGE: &str = "cni0";
const LEASES: &str = "/var/lib/cni/networks/keelson";
const RESULTS: &str = "/var/lib/cni/results";
/// How many addresses at the end of a range are tried.
const CANDIDATES_MAX: usize = 1024;

/// What keelson-network's CNI configuration gives to new pods.
#[derive(Clone, PartialEq)]
pub struct Network {
    ranges: Vec<IpNet>,
    pub mtu: u16,
}

impl Network {
    pub fn read(layout: &Layout) -> Option<Self> {
        let list: Value = files::read_json(&layout.cni_conf().join("10-keelson.conflist")).ok()??;
        let bridge = list["plugins"]
            .as_array()?
            .iter()
            .find(|plugin| plugin["bridge"] == BRIDGE)?;
        let ranges = bridge["ipam"]["ranges"].as_array()?.iter();
        Some(Self {
            ranges: ranges
                .map(|set| set[0]["subnet"].as_str()?.parse().ok())
                .collect::<Option<_>>()?,
            mtu: bridge["mtu"].as_u64()?.try_into().ok()?,
        })
    }
}

pub fn has_bridge() -> bool {
    if_nametoindex(BRIDGE).is_ok()
}

/// The bridge's address in a range.
pub fn gateway(range: IpNet) -> Option<IpAddr> {
    range.hosts().find(|address| *address != range.network())
}

/// Dropping it removes its link and its records.
pub struct Pod {
    owner: Owner,
    pub network: Network,
    pub namespace: Namespace,
    /// With the prefix lengths of their ranges.
    pub addresses: Vec<IpNet>,
    echoes: Vec<Arc<UdpSocket>>,
}

impl Pod {
    pub fn attach(owner: Owner, network: &Network) -> anyhow::Result<Self> {
        detach(owner);
        let mut pod = Self {
            owner,
            network: network.clone(),
            namespace: Namespace::new().context("create a network namespace")?,
            addresses: Vec::new(),
            echoes: Vec::new(),
        };
        for range in &network.ranges {
            pod.addresses.push(lease(LEASES.as_ref(), owner, *range)?);
        }
        pod.create_link()?;
        for address in &pod.addresses {
            let socket = Arc::new(pod.namespace.enter(|| configure(*address))??);
            let (served, mtu) = (Arc::downgrade(&socket), network.mtu);
            std::thread::Builder::new().spawn(move || traffic::serve_echo(&served, mtu))?;
            pod.echoes.push(socket);
        }
        pod.record()?;
        Ok(pod)
    }

    /// Whether its link and its records still exist.
    pub fn is_intact(&self) -> bool {
        let is_leased =
            |address: &IpNet| holds(self.owner, &Path::new(LEASES).join(address.addr().to_string()));
        if_nametoindex(self.owner.link().as_str()).is_ok()
            && result_file(self.owner).exists()
            && self.addresses.iter().all(is_leased)
    }

    fn create_link(&self) -> anyhow::Result<()> {
        let (link, mtu) = (self.owner.link(), self.network.mtu);
        // A fixed address keeps the host's neighbour cache valid across restarts.
        let mac = format!("02:6b:70:00:00:{:02x}", self.owner as u8);
        // SELinux does not let `ip` look into this process's directory in /proc, so the namespace is its standard input.
        let peer = format!("peer name eth0 address {mac} mtu {mtu} netns /proc/self/fd/0");
        let pair = format!("link add {link} mtu {mtu} type veth {peer}");
        process::output(command("ip", &pair).stdin(self.namespace.file()?))?;
        run("ip", &format!("link set {link} master {BRIDGE} up"))?;
        self.namespace
            .enter(|| run("ip", "link set lo up").and(run("ip", "link set eth0 up")))?
            .map(drop)
    }

    fn record(&self) -> anyhow::Result<()> {
        let (id, link) = (self.owner.id(), self.owner.link());
        let ips = Vec::from_iter(
            self.addresses
                .iter()
                .map(|address| json!({"address": address.to_string()})),
        );
        let result = json!({
            "containerId": id,
            // No Namespace can have a dot in its name.
            "cniArgs": [["K8S_POD_NAMESPACE", link], ["K8S_POD_NAME", id]],
            "result": {"interfaces": [{"name": link}], "ips": ips},
        });
        files::create_private_dir(RESULTS.as_ref())?;
        files::write_secret(&result_file(self.owner), &result.to_string())
    }
}

impl Drop for Pod {
    fn drop(&mut self) {
        detach(self.owner);
    }
}

/// Runs inside the namespace. Returns the echo's socket.
fn configure(address: IpNet) -> anyhow::Result<UdpSocket> {
    let flags = if address.addr().is_ipv6() { " nodad" } else { "" };
    run("ip", &format!("address add {address} dev eth0{flags}"))?;
    run(
        "ip",
        &format!(
            "route add default via {}",
            gateway(address).context("the range is too small")?
        ),
    )?;
    Ok(UdpSocket::bind((address.addr(), traffic::ECHO_PORT))?)
}

fn result_file(owner: Owner) -> PathBuf {
    Path::new(RESULTS).join(format!("{}-eth0", owner.id()))
}

fn holds(owner: Owner, lease: &Path) -> bool {
    files::read(lease).is_ok_and(|text| text.lines().next() == Some(owner.id()))
}

/// Takes the last free address. host-local also claims an address by creating its file exclusively.
fn lease(dir: &Path, owner: Owner, range: IpNet) -> anyhow::Result<IpNet> {
    files::create_dirs(dir)?;
    let candidates = range.hosts().rev().take(CANDIDATES_MAX);
    for address in candidates.take_while(|address| Some(*address) != gateway(range)) {
        match File::create_new(dir.join(address.to_string())) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => continue,
            created => {
                let mut file = created?;
                let written = write!(file, "{}\r\neth0", owner.id()).and_then(|()| file.sync_all());
                // On a full disk, each attempt would otherwise use up an address.
                written.inspect_err(|_| _ = std::fs::remove_file(dir.join(address.to_string())))?;
            }
        }
        return Ok(IpNet::new(address, range.prefix_len())?);
    }
    bail!("{range} has no free address")
}

/// What cannot be removed now is removed by the next attachment, or with the pod network.
fn detach(owner: Owner) {
    if if_nametoindex(owner.link().as_str()).is_ok() {
        _ = run("ip", &format!("link delete {}", owner.link()));
    }
    let leases = files::entries(LEASES.as_ref())
        .into_iter()
        .filter(|lease| holds(owner, lease));
    leases
        .chain([result_file(owner)])
        .for_each(|file| _ = files::remove_file(&file));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leases_the_last_free_address_and_never_the_gateway() {
        let dir = tempfile::tempdir().unwrap();
        let take =
            |range: &str| lease(dir.path(), Owner::Agent, range.parse().unwrap()).map(|net| net.to_string());
        let of_a_pod = dir.path().join("10.0.1.254");
        std::fs::write(&of_a_pod, "abc\r\neth0").unwrap();
        assert_eq!(take("10.0.1.0/24").unwrap(), "10.0.1.253/24");
        assert!(!holds(Owner::Agent, &of_a_pod));
        assert_eq!(take("fd00::/64").unwrap(), "fd00::ffff:ffff:ffff:ffff/64");
        assert_eq!(take("10.0.2.0/30").unwrap(), "10.0.2.2/30");
        take("10.0.2.0/30").unwrap_err();
    }
}
