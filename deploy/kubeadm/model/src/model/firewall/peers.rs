//! The other nodes' addresses, as this node saw them last. The firewall admits them, whatever networks are named.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;

use crate::io::files;
use crate::model::layout::Layout;
use crate::model::servers::Servers;
use crate::model::settings::Settings;

/// Two addresses for each node of the largest cluster.
const RECORDED_MAX: usize = 10_000;

pub fn path(layout: &Layout) -> PathBuf {
    layout.conf_dir().join("keelson-firewall-peers.json")
}

fn recorded(layout: &Layout) -> Vec<IpAddr> {
    files::read_json(&path(layout)).ok().flatten().unwrap_or_default()
}

/// The control nodes, and then the others from the oldest.
pub fn known(settings: &Settings) -> Vec<IpAddr> {
    let (control_nodes, mut seen) = (Servers::other_control_nodes(settings), BTreeSet::new());
    seen.extend(
        [settings.node.address]
            .into_iter()
            .chain(settings.node.second_address),
    );
    let all = control_nodes
        .iter()
        .map(std::net::SocketAddr::ip)
        .chain(recorded(&settings.layout));
    all.filter(|address| seen.insert(*address)).collect()
}

pub fn record(layout: &Layout, current: BTreeSet<IpAddr>) -> anyhow::Result<()> {
    let before = recorded(layout);
    let after = merge(&before, current);
    if after != before {
        files::write_secret(&path(layout), &serde_json::to_string(&after)?)?;
    }
    Ok(())
}

pub fn forget(layout: &Layout) -> anyhow::Result<()> {
    files::remove_file(&path(layout))
}

/// New addresses come last, so that they cannot push a working node beyond a limit.
fn merge(before: &[IpAddr], mut current: BTreeSet<IpAddr>) -> Vec<IpAddr> {
    current.retain(|ip| !(ip.is_unspecified() || ip.is_loopback() || ip.is_multicast()));
    let mut after = Vec::from_iter(before.iter().copied().filter(|ip| current.remove(ip)));
    after.extend(current);
    after.truncate(RECORDED_MAX);
    after
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_the_order_and_drops_what_is_no_node() {
        let [old, gone, new, any] =
            ["10.0.0.9", "10.0.0.5", "10.0.0.1", "0.0.0.0"].map(|ip| ip.parse::<IpAddr>().unwrap());
        assert_eq!(merge(&[gone, old], [any, new, old].into()), [old, new]);
    }
}
