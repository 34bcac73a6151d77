//! `kubeadm repair address`: moves a node's certificates, units and store member to a new address.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, bail, ensure};

use super::{Facts, Membership, Step};
use crate::engine::{Host, Plan};
use crate::host::store_client::Store;
use crate::model::servers::Servers;
use crate::model::service_manager::ServiceManager;
use crate::model::settings::{
    Settings, default_address, is_assigned, source_towards, source_towards_endpoint,
};
use crate::operations::machine::Machine;
use crate::render::units;

pub(super) fn plan(settings: &Settings, facts: &Facts, new: IpAddr) -> anyhow::Result<Plan<Step>> {
    let old = settings.node.address;
    ensure!(facts.has_address, "{new} is not an address of this machine");
    ensure!(
        new.is_ipv4() == old.is_ipv4() && Some(new) != settings.cluster.keelson.virtual_ip.map(IpAddr::from),
        "the new address must be of the same family as {old}, and not the virtual IP"
    );
    if let Some(file) = facts.address_override {
        bail!("{file} sets --node-ip: remove it there first");
    }
    let mut plan = Plan::new();
    plan.prepare(Step::CopyConfiguration("address".to_owned()));
    if !settings.node.control_plane {
        ensure!(!settings.cluster.agentless, "run 'kubeadm upgrade node' first");
        plan.then(Step::MoveWorker { old, new });
        if settings.manager != ServiceManager::None {
            plan.then(Step::WaitForNode);
        }
        return Ok(plan);
    }
    // One or two voters lose their quorum in any restart.
    let membership = facts.membership.filter(|membership| membership.voters > 2);
    let stop = match membership.map(Membership::require_quorum_without_own) {
        // The member already works at this address.
        Some(Err(_)) if old == new => Step::StopOtherUnits,
        Some(Err(risk)) => bail!(risk),
        _ => Step::StopUnits,
    };
    let mut others = facts.others.clone();
    // An interrupted run may have listed the new address already.
    others.retain(|other| other.ip() != new);
    plan.then(Step::SetAddress { old, new });
    plan.then(stop).progress("Stopping the node's components");
    plan.then(Step::SaveAddress(others.clone()));
    plan.then(Step::StartUnits);
    if settings.has_store() {
        plan.then(Step::MoveMember(others));
    }
    plan.then(Step::Register);
    Ok(plan)
}

/// The environment file that sets `--node-ip`, if one does.
pub(super) fn find_override(host: &impl Host, settings: &Settings) -> anyhow::Result<Option<&'static str>> {
    let overrides = |line: &str| !line.trim_start().starts_with('#') && line.contains("--node-ip");
    let mut files = units::of(settings)?
        .into_iter()
        .filter_map(|unit| Some(unit.extra_args_from?.0));
    Ok(files.find(|file| {
        host.read(file.as_ref())
            .is_ok_and(|text| text.lines().any(overrides))
    }))
}

/// The recorded address while the machine has it, otherwise the one from which it reaches the other control nodes, or
/// else that of the default route. A worker always takes the one from which it reaches the API.
pub(crate) fn current(settings: &Settings) -> anyhow::Result<IpAddr> {
    if !settings.node.control_plane {
        return Servers::source_address(settings)
            .or_else(|| source_towards_endpoint(&settings.endpoint()))
            .context("this machine has no route to the API server");
    }
    if is_assigned(settings.node.address) {
        return Ok(settings.node.address);
    }
    Servers::source_address(settings).map_or_else(default_address, Ok)
}

/// If `--node-ip` names a lost address of the other family, takes the one that the machine now has on that network.
pub(crate) fn follow_second_address(settings: &mut Settings) {
    replace_second_address(settings, |old| source_towards(old).filter(|_| !is_assigned(old)));
}

fn replace_second_address(settings: &mut Settings, successor: impl Fn(IpAddr) -> Option<IpAddr>) {
    let is_ipv4 = settings.node.address.is_ipv4();
    let replace = |part: &str| {
        let second = part.parse::<IpAddr>().ok().filter(|ip| ip.is_ipv4() != is_ipv4);
        second
            .and_then(&successor)
            .map_or_else(|| part.to_owned(), |new| new.to_string())
    };
    for argument in &mut settings.node.kubelet_extra_args {
        if argument.name == "node-ip" && argument.value.contains(',') {
            let parts: Vec<String> = argument.value.split(',').map(replace).collect();
            argument.value = parts.join(",");
        }
    }
}

/// Replaces the node's address wherever its settings name it.
pub(in crate::commands) fn set_address(settings: &mut Settings, new: IpAddr) {
    let old = std::mem::replace(&mut settings.node.address, new);
    let is_worker = !settings.node.control_plane;
    if !is_worker {
        if old == new {
            return;
        }
        super::forget_endpoint(settings, &[old]);
    }
    // A control node's kubelet may use another address than its API server.
    let is_replaced = |ip: IpAddr| ip == old || (is_worker && ip.is_ipv4() == new.is_ipv4());
    let node = &mut settings.node;
    for argument in node
        .kubelet_extra_args
        .iter_mut()
        .filter(|argument| argument.name == "node-ip")
    {
        let replace = |part: &str| {
            if part.parse().is_ok_and(is_replaced) {
                new.to_string()
            } else {
                part.to_owned()
            }
        };
        argument.value = argument
            .value
            .split(',')
            .map(replace)
            .collect::<Vec<_>>()
            .join(",");
    }
    node.second_address = node.second_address.filter(|second| is_assigned(*second));
    settings.inspect_host();
}

/// Tells the store where this node's member is now. One of several has no quorum until then, so the others are
/// asked first.
pub(in crate::commands) async fn update_member(
    settings: &Settings,
    others: &[SocketAddr],
) -> anyhow::Result<()> {
    if !settings.has_store() {
        return Ok(());
    }
    move_member(&Machine, settings, others).await
}

pub(super) async fn move_member(
    host: &impl Host,
    settings: &Settings,
    others: &[SocketAddr],
) -> anyhow::Result<()> {
    let node = &settings.node;
    let store = Store::on(settings, others.iter().chain([&settings.api_address()]));
    let updated = host
        .retry(node.timeouts.store(), async || host.move_member(&store, node))
        .await;
    updated.context(
        "cannot update this node's store member. If the other members have no quorum without it, run 'kubeadm repair \
         quorum' here, then 'kubeadm repair member --from ADDRESS' on each of them",
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::repair::{Goal, Repair};
    use crate::engine::Engine;
    use crate::host::services;
    use crate::io::files;
    use crate::model::configuration::Arg;
    use crate::model::layout::Layout;

    #[test]
    fn no_unit_keeps_the_old_address() {
        let mut settings = crate::testing::sample();
        settings.cluster.config.control_plane_endpoint = Some("192.0.2.7:6443".to_owned());
        settings.node.kubelet_extra_args = vec![Arg::new("node-ip", "192.0.2.7,fd00::7")];
        set_address(&mut settings, "192.0.2.8".parse().unwrap());
        let text: String = units::of(&settings).unwrap().iter().map(units::render).collect();
        assert!(
            !text.contains("192.0.2.7") && text.contains("--node-ip=192.0.2.8,fd00::7"),
            "{text}"
        );
        assert_eq!(settings.endpoint(), "192.0.2.8:6443");
    }

    #[test]
    fn follows_the_second_address_of_a_dual_stack_node() {
        for (successor, expected) in [
            (Some("fd00::8"), "192.0.2.7,fd00::8"),
            (None, "192.0.2.7,fd00::7"),
        ] {
            let mut settings = crate::testing::sample();
            settings.node.kubelet_extra_args = vec![Arg::new("node-ip", "192.0.2.7,fd00::7")];
            replace_second_address(&mut settings, |_| successor.map(|text| text.parse().unwrap()));
            assert_eq!(settings.node.kubelet_extra_args[0].value, expected);
        }
    }

    #[tokio::test]
    async fn moves_the_record_and_every_unit_of_a_worker() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(Some(dir.path().into()), None);
        let mut old = Settings {
            layout: layout.clone(),
            ..crate::testing::sample()
        };
        old.node.control_plane = false;
        old.cluster.config.control_plane_endpoint = Some("api.example".into());
        old.node.kubelet_extra_args = vec![Arg::new("node-ip", "192.0.2.7,fd00::7")];
        old.save().unwrap();
        let recorded = || Settings::load(&layout).unwrap().unwrap();
        let change = async |address, dry_run| {
            let mut repair = Repair {
                settings: recorded(),
                goal: Goal::Address(address),
            };
            Engine::without_lock(&Machine, &layout, dry_run)
                .run(&mut repair)
                .await
        };
        let address = "127.0.0.1".parse().unwrap();

        change(address, true).await.unwrap();
        change("0.0.0.0".parse().unwrap(), false).await.unwrap_err();
        assert_eq!(recorded().node.address, old.node.address);

        for _ in 0..2 {
            change(address, false).await.unwrap();
            let unit = |name| files::read(&services::unit_file(&layout, name)).unwrap();
            assert!(unit("kubelet").contains("--node-ip=127.0.0.1,fd00::7"));
            assert!(unit("cluster-dns").contains("--node-ip=127.0.0.1"));
            assert_eq!(recorded().node.address, address);
        }
        let copy = files::entries(&layout.backups())[0].join("keelson-node.json");
        assert!(files::read(&copy).unwrap().contains("192.0.2.7"));
    }
}
