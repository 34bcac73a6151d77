//! The preflight check of the host's firewall, and the phase that opens it.

use std::net::{IpAddr, SocketAddr};

use super::Run;
use super::preflight::{self, Failure};
use crate::host::firewall::{Survey, strict_forwarding};
use crate::io::files;
use crate::io::output::warn;
use crate::model::firewall::{Need, Permission, peers};
use crate::operations::backup::node_files::INACTIVE_SUFFIX;
use crate::operations::firewall;

const REQUEST: &str = "repeat this command with --open-firewall";

/// The flags' permission, completed by that of an interrupted run or of a backup.
fn permission(run: &Run) -> anyhow::Result<Option<Permission>> {
    let layout = &run.settings.layout;
    let Some(given) = run.firewall.clone() else {
        return Permission::load(layout);
    };
    // What was closed stays so after a restore at another address, where the node networks may differ.
    let mut inactive = Permission::path(layout);
    inactive.as_mut_os_string().push(INACTIVE_SUFFIX);
    let restored = files::read_json::<Permission>(&inactive)?.map(|old| Permission {
        api_clients: old.api_clients,
        closed: old.closed,
        ..Permission::default()
    });
    let recorded = Permission::load(layout).ok().flatten();
    Ok(Some(given.or(recorded.or(restored).unwrap_or_default())))
}

/// The control nodes that a join has found.
fn control_nodes(run: &Run) -> impl Iterator<Item = IpAddr> {
    let servers = run.found.iter().flat_map(|found| found.control_nodes.values());
    servers.map(SocketAddr::ip)
}

pub(super) fn check(run: &Run) -> Vec<Failure> {
    let mut failures = check_rules(run);
    match strict_forwarding() {
        Some(problem) if run.settings.layout.is_local() => warn(problem),
        Some(problem) => failures.push(Failure::new("StrictForwardPorts", problem)),
        None => {}
    }
    failures
}

fn check_rules(run: &Run) -> Vec<Failure> {
    let addons = super::addons::expected(run);
    let surveyed = permission(run).and_then(|permission| {
        Ok((
            permission.is_some(),
            Survey::take(&run.settings, &addons, &permission.unwrap_or_default())?,
        ))
    });
    let (opens, mut survey) = match surveyed {
        Ok(surveyed) => surveyed,
        Err(error) => {
            warn(format!("the firewall is not checked: {error:#}"));
            return Vec::new();
        }
    };
    admit_control_nodes(run, &mut survey);
    survey.blocks.retain(|block| !opens || block.manager.is_none());
    Vec::from_iter(judge(run, &survey))
}

/// Adds the control nodes outside the node networks to the printed rules. Their firewalls probably lack this node too.
fn admit_control_nodes(run: &Run, survey: &mut Survey) {
    let named = survey.networks.nodes.len();
    survey.networks.peers.extend(control_nodes(run));
    survey.networks.admit_peers();
    if survey.networks.nodes.len() > named && survey.lacks(Need::WithPeers) {
        warn(format!(
            "the control nodes are outside this node's networks. If the join times out, run \
             'kubeadm firewall open --add-node-networks {}' on them, and join again",
            run.settings.node.address
        ));
    }
}

fn judge(run: &Run, survey: &Survey) -> Option<Failure> {
    let need = if run.found.is_some() {
        Need::WithPeers
    } else {
        Need::Always
    };
    // deploy/up.sh cannot pass the flag on.
    if survey.lacks(need) && !run.settings.layout.is_local() {
        return Some(Failure::new("Firewall", survey.describe(REQUEST)));
    }
    if survey.lacks(Need::Feature) {
        warn(survey.describe(firewall::REQUEST));
    }
    None
}

pub(crate) async fn open(run: &mut Run, _: &str) -> anyhow::Result<()> {
    let Some(permission) = permission(run)? else {
        return Ok(());
    };
    let addons = super::addons::expected(run);
    // The agent adds the workers once this node has joined.
    let known = peers::known(&run.settings).into_iter().chain(control_nodes(run));
    peers::record(&run.settings.layout, known.collect())?;
    firewall::open(&run.settings, &addons, &permission, false)?;
    // Preflight has warned about rules that cannot be read.
    let survey = Survey::take(&run.settings, &addons, &permission).ok();
    let failure = survey.and_then(|survey| judge(run, &survey.after_opening()));
    preflight::report(Vec::from_iter(failure), &run.options.ignore_preflight_errors)
}

/// Prints the commands of [`open`].
pub(super) fn preview(run: &Run) -> anyhow::Result<()> {
    let addons = &super::addons::expected(run);
    permission(run)?.map_or(Ok(()), |permission| {
        firewall::open(&run.settings, addons, &permission, true)
    })
}
