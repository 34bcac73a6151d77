//! `kubeadm repair address` on a control node: moves its certificates, units and store member to a new address.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, ensure};

use super::PHASE;
use crate::certificates::pki;
use crate::host::{certs, services};
use crate::io::files;
use crate::io::output::say;
use crate::model::servers::Servers;
use crate::model::settings::{Settings, default_address, is_assigned};
use crate::model::store::Store;
use crate::operations::api;
use crate::phases::ranges;
use crate::render::units;

/// Moves the node to `address`. By default it keeps its address while the machine has it.
pub(crate) async fn run(
    mut settings: Settings,
    address: Option<IpAddr>,
    dry_run: bool,
) -> anyhow::Result<()> {
    let old = settings.node.address;
    let new = address.map_or_else(|| current(&settings).context("pass --address"), Ok)?;
    ensure!(is_assigned(new), "{new} is not an address of this machine");
    ensure!(
        new.is_ipv4() == old.is_ipv4() && Some(new) != settings.cluster.keelson.virtual_ip.map(IpAddr::from),
        "the new address must be of the same family as {old}, and not the virtual IP"
    );
    for (file, _) in units::of(&settings)?
        .iter()
        .filter_map(|unit| unit.extra_args_from)
    {
        let text = files::read(file.as_ref()).unwrap_or_default();
        let overrides = |line: &str| !line.trim_start().starts_with('#') && line.contains("--node-ip");
        ensure!(
            !text.lines().any(overrides),
            "{file} sets --node-ip: remove it there first"
        );
    }
    ranges::warn_about_overlaps(&settings);
    let steps = [
        format!("move this control node from {old} to {new}, keeping its settings and data"),
        "add the address to its certificates, and rewrite its units and kubeconfigs".to_owned(),
        "restart its components; containers keep running".to_owned(),
        "update its store member and the cluster's list of control nodes".to_owned(),
    ];
    if !super::announce(&settings, dry_run, &steps)? {
        return Ok(());
    }
    super::keep_configuration(&settings, "address");
    let mut others = Servers::other_control_nodes(&settings);
    // An interrupted run may have listed the new address already.
    others.retain(|other| other.ip() != new);
    set_address(&mut settings, new);
    add_to_certificates(&settings)?;
    let mut names: Vec<&str> = units::of(&settings)?.iter().map(|unit| unit.name).collect();
    names.retain(|name| *name != "containerd");
    // A unit whose file is lost would not be stopped.
    let mut lost = names.clone();
    lost.retain(|name| services::is_lost(&settings.layout, name));
    super::write_units(&settings, &lost)?;
    say(PHASE, "Stopping the node's components");
    // The agent goes first, or it would write the old list of servers again.
    for group in [&[units::AGENT][..], &names] {
        services::stop(settings.manager, &settings.layout, group)?;
    }
    let mut servers = Servers::new(&settings, &Default::default());
    servers.control_nodes.extend(&others);
    servers.write(&settings.layout)?;
    settings.save()?;
    super::retarget_kubeconfigs(&settings)?;
    super::start(&settings, &names)?;
    update_member(&settings, &others).await?;
    super::publish(&settings, false).await?;
    say(
        PHASE,
        format!("This control node now serves {}", settings.api_address()),
    );
    super::advise_reconnect(&settings);
    Ok(())
}

/// The recorded address while the machine has it, otherwise the one from which it reaches the other control nodes, or
/// else that of the default route.
pub(in crate::commands) fn current(settings: &Settings) -> anyhow::Result<IpAddr> {
    if is_assigned(settings.node.address) {
        return Ok(settings.node.address);
    }
    Servers::source_address(settings).map_or_else(default_address, Ok)
}

/// Replaces the node's address wherever its settings name it.
pub(in crate::commands) fn set_address(settings: &mut Settings, new: IpAddr) {
    let old = std::mem::replace(&mut settings.node.address, new);
    if old == new {
        return;
    }
    super::forget_endpoint(settings, &[old]);
    let node = &mut settings.node;
    for argument in node
        .kubelet_extra_args
        .iter_mut()
        .filter(|argument| argument.name == "node-ip")
    {
        let replace = |part: &str| {
            if part.parse() == Ok(old) {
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

fn add_to_certificates(settings: &Settings) -> anyhow::Result<()> {
    let _lock = certs::lock(&settings.layout)?;
    pki::leaves(settings)?
        .iter()
        .try_for_each(|leaf| certs::add_missing_names(settings, leaf))
}

/// Tells the store where this node's member is now. One of several has no quorum until then, so the others are asked first.
pub(in crate::commands) async fn update_member(
    settings: &Settings,
    others: &[SocketAddr],
) -> anyhow::Result<()> {
    if !settings.has_store() {
        return Ok(());
    }
    let node = &settings.node;
    let store = Store::on(settings, others.iter().chain([&settings.api_address()]));
    let updated = api::retry(node.timeouts.store(), async || {
        store.move_member(&node.name, node.address)
    })
    .await;
    updated.context(
        "cannot update this node's store member. If the other members have no quorum without it, run 'kubeadm repair \
         quorum' here, then 'kubeadm repair member --from ADDRESS' on each of them",
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::configuration::Arg;

    #[test]
    fn no_unit_keeps_the_old_address() {
        let mut settings = crate::model::settings::tests::sample();
        settings.cluster.config.control_plane_endpoint = Some("192.0.2.7:6443".to_owned());
        settings.node.kubelet_extra_args = vec![Arg {
            name: "node-ip".to_owned(),
            value: "192.0.2.7,fd00::7".to_owned(),
        }];
        set_address(&mut settings, "192.0.2.8".parse().unwrap());
        let text: String = units::of(&settings).unwrap().iter().map(units::render).collect();
        assert!(
            !text.contains("192.0.2.7") && text.contains("--node-ip=192.0.2.8,fd00::7"),
            "{text}"
        );
        assert_eq!(settings.endpoint(), "192.0.2.8:6443");
    }
}
