//! Maps local addresses to pods using the runtime's CNI result cache.
//!
//! libcni writes a result when a sandbox is attached, before its containers start and long before the Pod's status has
//! the address.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use ipnet::IpNet;
use serde_json::Value;

use crate::cni::{cached_results, file_names};
use crate::render::NETWORK;

/// A pod sandbox on this node.
pub struct Sandbox {
    pub namespace: String,
    pub name: String,
    /// Older runtimes do not pass it.
    pub uid: Option<String>,
    pub ips: Vec<IpAddr>,
}

/// Reads all results. A partly written one is skipped; closing it triggers another read.
pub fn read(state_dir: &Path, pod_ranges: &[IpNet]) -> Vec<Sandbox> {
    let leases = Leases {
        dir: state_dir.join("networks"),
        pod_ranges,
    };
    cached_results(state_dir)
        .filter_map(|cached| read_one(&leases, &cached))
        .collect()
}

/// host-local's records, in one directory for each network name.
struct Leases<'a> {
    dir: PathBuf,
    pod_ranges: &'a [IpNet],
}

impl Leases<'_> {
    /// A renamed copy of our configuration leases in another directory. That counts only for this node's ranges, and
    /// only for an address that ours has not given out.
    fn is_held(&self, ip: IpAddr, sandbox: &Value) -> bool {
        let is_held_in = |network: &str| {
            let lease = std::fs::read_to_string(self.dir.join(network).join(ip.to_string())).ok()?;
            Some(lease.lines().next().is_some_and(|holder| sandbox == holder))
        };
        is_held_in(NETWORK).unwrap_or_else(|| {
            self.pod_ranges.iter().any(|range| range.contains(&ip))
                && file_names(&self.dir)
                    .iter()
                    .any(|network| is_held_in(network) == Some(true))
        })
    }
}

fn read_one(leases: &Leases<'_>, cached: &Value) -> Option<Sandbox> {
    let argument = |key: &str| {
        let pair = cached["cniArgs"].as_array()?.iter().find(|pair| pair[0] == key)?;
        pair[1].as_str().map(str::to_owned)
    };
    // A result can outlive its sandbox; host-local knows the address's current owner.
    let is_owner = |ip: &IpAddr| leases.is_held(*ip, &cached["containerId"]);
    let ips = cached["result"]["ips"].as_array()?.iter();
    let ips = ips.filter_map(|ip| ip["address"].as_str()?.parse::<IpNet>().ok());
    Some(Sandbox {
        namespace: argument("K8S_POD_NAMESPACE")?,
        name: argument("K8S_POD_NAME")?,
        uid: argument("K8S_POD_UID").filter(|uid| !uid.is_empty()),
        ips: ips.map(|net| net.addr()).filter(is_owner).collect(),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn finds_a_sandbox_under_any_network_name() {
        let (own, other) = ("10.244.1.2", "10.244.2.2");
        let (delegated, second) = ("multus/results/keelson-a-eth0", "multus/results/second-a-net1");
        let multus = "results/multus-cni-network-a-eth0";
        for (file, bridge, network, holder, ip, is_found) in [
            ("results/keelson-a-eth0", "cni0", "keelson", "a", own, true),
            (multus, "cni0", "keelson", "a", own, true),
            (delegated, "cni0", "keelson", "a", own, true),
            ("results/renamed-a-eth0", "cni0", "renamed", "a", own, true),
            ("results/renamed-a-eth0", "cni0", "keelson", "later", own, false),
            (second, "cni0", "second", "a", other, false),
            (second, "br1", "second", "a", own, false),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let write = |name: &str, text: String| {
                let path = dir.path().join(name);
                std::fs::create_dir_all(path.parent().unwrap()).unwrap();
                std::fs::write(path, text).unwrap();
            };
            let result = json!({"interfaces": [{"name": bridge}], "ips": [{"address": format!("{ip}/24")}]});
            let arguments = [["K8S_POD_NAMESPACE", "x"], ["K8S_POD_NAME", "p"]];
            write(
                file,
                json!({"containerId": "a", "cniArgs": arguments, "result": result}).to_string(),
            );
            write(&format!("networks/{network}/{ip}"), format!("{holder}\r\neth0"));
            let found = read(dir.path(), &["10.244.1.0/24".parse().unwrap()]);
            assert_eq!(
                found.iter().any(|sandbox| !sandbox.ips.is_empty()),
                is_found,
                "{file} {bridge} {holder}"
            );
        }
    }
}
