//! `kubeadm repair address` on a worker: moves its units and its Node to a new address. Pods keep theirs.

use std::net::IpAddr;

use anyhow::{Context, ensure};
use k8s_openapi::api::core::v1::Node;

use super::services::install;
use crate::host::{copies, services};
use crate::io::files;
use crate::io::output::say;
use crate::model::servers::Servers;
use crate::model::service_manager::ServiceManager;
use crate::model::settings::{Settings, is_assigned, source_towards_endpoint};
use crate::operations::api;
use crate::render::units;

/// Without `address`, the node takes the one from which it reaches the API.
pub(crate) async fn change(old: Settings, address: Option<IpAddr>, dry_run: bool) -> anyhow::Result<()> {
    let layout = &old.layout;
    let address = address
        .or_else(|| Servers::source_address(&old))
        .or_else(|| source_towards_endpoint(&old.endpoint()))
        .context("this machine has no route to the API server: fix its network, or pass --address")?;
    ensure!(
        is_assigned(address),
        "{address} is not an address of this machine"
    );
    ensure!(!old.cluster.agentless, "run 'kubeadm upgrade node' first");
    ensure!(
        address.is_ipv4() == old.node.address.is_ipv4(),
        "{address} is of another IP family than {}: reset the node and join it again",
        old.node.address
    );
    let mut new = moved(&old, address);
    new.node.second_address = new.node.second_address.filter(|second| is_assigned(*second));
    new.inspect_host();
    let all = units::of(&new)?;
    if let Some((file, _)) = all.iter().find_map(|unit| unit.extra_args_from) {
        let text = files::read(file.as_ref()).unwrap_or_default();
        ensure!(
            !text
                .lines()
                .any(|line| !line.trim_start().starts_with('#') && line.contains("--node-ip")),
            "{file} sets --node-ip, which would override the new address: remove it there first"
        );
    }
    // The agent moves the optional add-ons when it starts.
    let moving: Vec<_> = all.iter().filter(|unit| unit.name != "containerd").collect();
    let names: Vec<_> = moving.iter().map(|unit| unit.name).collect();
    say(
        "repair",
        format!(
            "{} node {} from {} to {address}, with a restart of {}",
            if dry_run { "Would move" } else { "Moving" },
            old.node.name,
            old.node.address,
            names.join(", ")
        ),
    );
    if dry_run {
        return Ok(());
    }
    let mut replaced = vec![layout.record(), layout.kubelet_config()];
    replaced.extend(names.iter().map(|name| services::unit_file(layout, name)));
    copies::keep_or_warn(layout, "address", &replaced);
    new.save()?;
    moving.iter().try_for_each(|unit| install(&new, unit))?;
    services::restart(new.manager, layout, &names)?;
    if new.manager != ServiceManager::None {
        wait_until_published(&new).await?;
    }
    say(
        "repair",
        format!("Node {} has the address {address}", new.node.name),
    );
    Ok(())
}

fn moved(old: &Settings, address: IpAddr) -> Settings {
    let mut new = old.clone();
    new.node.address = address;
    for arg in new
        .node
        .kubelet_extra_args
        .iter_mut()
        .filter(|arg| arg.name == "node-ip")
    {
        let is_replaced = |ip: &&str| {
            ip.parse::<IpAddr>()
                .is_ok_and(|ip| ip.is_ipv4() == address.is_ipv4())
        };
        let others = arg
            .value
            .split(',')
            .filter(|ip| !is_replaced(ip))
            .map(str::to_owned);
        arg.value = Vec::from_iter([address.to_string()].into_iter().chain(others)).join(",");
    }
    new
}

async fn wait_until_published(settings: &Settings) -> anyhow::Result<()> {
    let nodes = kube::Api::<Node>::all(api::kubelet(settings).await?);
    let wanted = settings.node.address.to_string();
    api::retry(settings.node.timeouts.kubelet(), async || {
        let status = nodes.get(&settings.node.name).await?.status.unwrap_or_default();
        ensure!(
            status.addresses.iter().flatten().any(|one| one.address == wanted),
            "it has the old address"
        );
        Ok(())
    })
    .await
    .with_context(|| format!("the Node was not updated; see {}", settings.log_of("kubelet")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::configuration::Arg;
    use crate::model::layout::Layout;

    #[tokio::test]
    async fn moves_the_record_and_every_unit() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(Some(dir.path().into()), None);
        let mut old = Settings {
            layout: layout.clone(),
            ..crate::model::settings::tests::sample()
        };
        old.node.control_plane = false;
        old.cluster.config.control_plane_endpoint = Some("api.example".into());
        old.node.kubelet_extra_args = vec![Arg {
            name: "node-ip".into(),
            value: "192.0.2.7,fd00::7".into(),
        }];
        old.save().unwrap();
        let recorded = || Settings::load(&layout).unwrap().unwrap();
        let address = "127.0.0.1".parse().unwrap();

        change(recorded(), Some(address), true).await.unwrap();
        change(recorded(), "0.0.0.0".parse().ok(), false)
            .await
            .unwrap_err();
        assert_eq!(recorded().node.address, old.node.address);

        for _ in 0..2 {
            change(recorded(), Some(address), false).await.unwrap();
            let unit = |name| files::read(&services::unit_file(&layout, name)).unwrap();
            assert!(unit("kubelet").contains("--node-ip=127.0.0.1,fd00::7"));
            assert!(unit("cluster-dns").contains("--node-ip=127.0.0.1"));
            assert_eq!(recorded().node.address, address);
        }
        let copy = files::entries(&layout.backups())[0].join("keelson-node.json");
        assert!(files::read(&copy).unwrap().contains("192.0.2.7"));
    }
}
