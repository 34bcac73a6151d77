//! Removes the state created by this program and by the CNI plugins it configures.

use std::path::Path;

use anyhow::{Context, Result};
use keelson_hostnet::{command, loopback, nft};

use crate::cni::{self, file_names};
use crate::file::remove;
use crate::netlink::Netlink;
use crate::{detour, encryption, forwarding, host_ports, policy, render};

/// Removes everything, including the bridge and the allocated addresses. Continues after errors and returns the first.
pub async fn cleanup(cni_conf_dir: &Path, cni_state_dir: &Path) -> Result<()> {
    // Flannel and the runtimes' sample networks use the same name for their bridge.
    let has_pod_state = cni_state_dir.join("networks").join(render::NETWORK).exists();
    let owns_bridge = has_pod_state || !cni::configured_ranges(cni_conf_dir).is_empty();
    let mut outcome = withdraw(cni_conf_dir).await;
    if owns_bridge {
        outcome = outcome.and(Netlink::connect()?.delete_link(render::BRIDGE).await);
    }
    outcome
        .and(remove_host_ports("ip").await)
        .and(remove_host_ports("ip6").await)
        .and(loopback::remove().await.map_err(Into::into))
        .and(encryption::Files::new(cni_conf_dir, cni_state_dir).remove())
        .and(remove_state(cni_state_dir))
}

/// Removes what would conflict with another pod network. The bridge stays, because Flannel uses the same one.
pub(crate) async fn withdraw(cni_conf_dir: &Path) -> Result<()> {
    let netlink = Netlink::connect()?;
    forwarding::remove().await;
    cni::remove_conf(cni_conf_dir)
        .and(netlink.retain_routes(|_, _| false).await)
        .and(netlink.apply_fallbacks([].into()).await)
        .and(netlink.delete_link(render::VXLAN).await)
        .and(nft::apply(&render::nft_delete()).await.map_err(Into::into))
        .and(encryption::remove(&netlink).await)
        .and(detour::remove().await)
        .and(policy::remove(cni_conf_dir).await)
}

async fn remove_host_ports(family: &str) -> Result<()> {
    // An error: there is no such table.
    let Ok(shown) = command::run("nft", &["-j", "list", "table", family, "nat"], "").await else {
        return Ok(());
    };
    let listed = serde_json::from_str(&shown).context("cannot read `nft -j list table`")?;
    match host_ports::plan_removal(family, &listed) {
        lines if lines.is_empty() => Ok(()),
        lines => Ok(nft::apply(&(lines.join("\n") + "\n")).await?),
    }
}

/// Removes this network's addresses and results, those of the loopback of the same pods, and directories left empty.
fn remove_state(state: &Path) -> Result<()> {
    remove(&state.join("networks").join(render::NETWORK))?;
    let results = state.join("results");
    for name in file_names(&results) {
        let ours = name
            .strip_prefix(render::NETWORK)
            .and_then(|rest| rest.strip_prefix('-'));
        if let Some(pod) = ours.and_then(|rest| rest.split('-').next()) {
            remove(&results.join(&name))?;
            remove(&results.join(format!("cni-loopback-{pod}-lo")))?;
        }
    }
    // The state directory stays. Removing it would detach what other mount namespaces have mounted there.
    for dir in [&state.join("networks"), &results] {
        // Refused where something is in it, or it is a mount point.
        _ = std::fs::remove_dir(dir);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removes_only_this_networks_state() {
        let dir = tempfile::tempdir().unwrap();
        let state = dir.path().join("cni");
        let write = |name: &str| {
            let path = state.join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, "").unwrap();
        };
        for name in [
            "networks/keelson/10.244.0.2",
            "results/keelson-aa-eth0",
            "results/cni-loopback-aa-lo",
        ] {
            write(name);
        }
        let others = [
            "networks/other/10.1.0.2",
            "results/other-bb-eth0",
            "results/cni-loopback-bb-lo",
        ];
        others.iter().for_each(|name| write(name));
        remove_state(&state).unwrap();
        assert!(!state.join("networks/keelson").exists());
        assert_eq!(file_names(&state.join("results")).len(), 2);
        assert!(others.iter().all(|name| state.join(name).exists()));
        for name in others {
            std::fs::remove_file(state.join(name)).unwrap();
        }
        std::fs::remove_dir(state.join("networks/other")).unwrap();
        remove_state(&state).unwrap();
        assert_eq!(std::fs::read_dir(&state).unwrap().count(), 0);
        remove_state(&state).unwrap();
    }
}
