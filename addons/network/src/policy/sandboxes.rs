//! Maps local addresses to pods using the runtime's CNI result cache.
//!
//! libcni writes a result when a sandbox is attached, before its containers start and long before the Pod's status has
//! the address.

use std::net::IpAddr;
use std::path::Path;

use ipnet::IpNet;
use serde_json::Value;

use crate::cni::cached_results;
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
pub fn read(state_dir: &Path) -> Vec<Sandbox> {
    cached_results(state_dir)
        .filter_map(|cached| read_one(state_dir, &cached))
        .collect()
}

fn read_one(state_dir: &Path, cached: &Value) -> Option<Sandbox> {
    let argument = |key: &str| {
        let pair = cached["cniArgs"].as_array()?.iter().find(|pair| pair[0] == key)?;
        pair[1].as_str().map(str::to_owned)
    };
    // A result can outlive its sandbox; host-local knows the address's current owner.
    let is_owner = |ip: &IpAddr| {
        let lease = std::fs::read_to_string(state_dir.join(format!("networks/{NETWORK}/{ip}")));
        lease.is_ok_and(|lease| lease.lines().next() == cached["containerId"].as_str())
    };
    let ips = cached["result"]["ips"].as_array()?.iter();
    let ips = ips.filter_map(|ip| ip["address"].as_str()?.parse::<IpNet>().ok());
    Some(Sandbox {
        namespace: argument("K8S_POD_NAMESPACE")?,
        name: argument("K8S_POD_NAME")?,
        uid: argument("K8S_POD_UID"),
        ips: ips.map(|net| net.addr()).filter(is_owner).collect(),
    })
}
