//! The preflight check of the host's firewall, and the phase that opens it.

use super::Run;
use super::preflight::{self, Failure};
use crate::host::firewall::{Survey, strict_forwarding};
use crate::io::output::warn;
use crate::model::firewall::{Need, Permission};
use crate::operations::firewall;

const REQUEST: &str = "repeat this command with --open-firewall";

/// The flags' permission, or that of an interrupted run.
fn permission(run: &Run) -> anyhow::Result<Option<Permission>> {
    match &run.firewall {
        Some(given) => Ok(Some(given.clone())),
        None => Permission::load(&run.settings.layout),
    }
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
    let mut failures = Vec::from_iter(excluded_control_node(run, &survey));
    survey.blocks.retain(|block| !opens || block.manager.is_none());
    failures.extend(judge(run, &survey));
    failures
}

/// New rules would not admit a control node outside the node networks.
fn excluded_control_node(run: &Run, survey: &Survey) -> Option<Failure> {
    let mut addresses = run
        .found
        .as_ref()?
        .control_nodes
        .values()
        .map(|server| server.ip());
    let other = addresses.find(|ip| !survey.networks.nodes.iter().any(|network| network.contains(ip)))?;
    let networks = format!("--node-networks {other},{}", run.settings.node.address);
    let why = format!(
        "the firewall would not admit the control node at {other}: name all nodes' addresses or networks, as in \
         '--open-firewall {networks}', and run 'kubeadm firewall open {networks}' on the other nodes"
    );
    survey
        .lacks(Need::WithPeers)
        .then(|| Failure::new("Firewall", why))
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
