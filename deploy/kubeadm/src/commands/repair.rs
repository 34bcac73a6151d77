//! `kubeadm repair`: the facts that its subcommands plan from.
//!
//! No repair needs the API until its last steps. Each plans from what it finds, so any repair can follow an
//! interrupted one.

pub(crate) mod address;
pub(crate) mod host;
mod member;
mod membership;
mod quorum;
mod step;

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use anyhow::ensure;

use self::host::RepairHost;
pub(super) use self::host::drop_signatures;
use self::membership::Membership;
use self::step::Step;
use crate::engine::{Plan, Procedure, Resume};
use crate::host::store_client::{Probe, Store};
use crate::model::configuration::flag_value;
use crate::model::service_manager::ServiceManager;
use crate::model::settings::{AddressLost, Settings, split_endpoint};
use crate::model::store;
use crate::operations::live_cluster::Sign;
use crate::phase::second_cluster::{self, Founder};

const PHASE: &str = "repair";
const STORE: &str = "kube-store";
const API_SERVER: &str = "kube-apiserver";

pub(crate) struct Repair {
    pub(crate) settings: Settings,
    pub(crate) goal: Goal,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Goal {
    /// `from` names a control node to copy from; `force` replaces a member that works.
    Member {
        from: Option<IpAddr>,
        force: bool,
    },
    /// `force` accepts that another survivor has newer data, and signs of a running cluster that are no proof.
    Quorum {
        force: bool,
    },
    Address(IpAddr),
}

#[derive(Default)]
pub(crate) struct Facts {
    /// Whether the machine has the address that the node will use.
    has_address: bool,
    /// The other control nodes.
    others: Vec<SocketAddr>,
    /// Their store members.
    peers: Vec<Probe>,
    own: Probe,
    /// Known only if this node's member has quorum.
    membership: Option<Membership>,
    /// An environment file that sets `--node-ip`.
    address_override: Option<&'static str>,
    /// Searched for only if the repair would let this node's member serve alone.
    signs: Vec<Sign>,
}

impl<H: RepairHost> Procedure<H> for Repair {
    const NAME: &'static str = PHASE;
    const RESUME: Resume = Resume::Replan;

    type Facts = Facts;
    type Step = Step;

    fn command(&self) -> String {
        match self.goal {
            Goal::Member { from: Some(from), .. } => format!("kubeadm repair member --from {from}"),
            Goal::Member { .. } => "kubeadm repair member".to_owned(),
            Goal::Quorum { .. } => "kubeadm repair quorum".to_owned(),
            Goal::Address(address) => format!("kubeadm repair address --address {address}"),
        }
    }

    async fn observe(&mut self, host: &H) -> anyhow::Result<Facts> {
        let mut facts = self.observe_members(host)?;
        if self.would_serve_alone(host, &facts) {
            facts.signs = Sign::of_members(&facts.peers);
            facts.signs.extend(host.find_live_cluster(&self.settings).await);
        }
        Ok(facts)
    }

    fn plan(&self, facts: &Facts) -> anyhow::Result<Plan<Step>> {
        second_cluster::refuse(&facts.signs, self.founder(facts))?;
        let plan = match self.goal {
            Goal::Member { from, force } => member::plan(&self.settings, facts, from, force),
            Goal::Quorum { force } => quorum::plan(&self.settings, facts, force),
            Goal::Address(new) => address::plan(&self.settings, facts, new),
        }?;
        ensure!(facts.has_address, AddressLost(self.settings.node.address));
        Ok(plan)
    }

    fn present(&self, host: &H, plan: &Plan<Step>, dry_run: bool) -> anyhow::Result<()> {
        plan.print(host, PHASE, dry_run);
        if dry_run
            && plan.steps().any(|step| matches!(step, Step::Recover(_)))
            && let Err(error) = host.recover(&self.settings, &["--dry-run"])
        {
            host.warn(format!("cannot preview the recovery: {error:#}"));
        }
        ensure!(
            dry_run || self.settings.manager != ServiceManager::None || !self.settings.node.control_plane,
            "this node has no service manager, so kubeadm cannot stop and start its components"
        );
        Ok(())
    }

    async fn apply(&mut self, host: &H, step: &Step) -> anyhow::Result<()> {
        step.apply(host, &mut self.settings).await
    }
}

impl Repair {
    fn observe_members(&self, host: &impl RepairHost) -> anyhow::Result<Facts> {
        let settings = &self.settings;
        let others = match self.goal {
            Goal::Member { from: Some(from), .. } => vec![SocketAddr::new(from, settings.node.bind_port)],
            _ => host.other_control_nodes(settings),
        };
        if let Goal::Address(new) = self.goal {
            let own = settings
                .has_store()
                .then(|| host.probe(&Store::of(settings)).ok()?.pop());
            return Ok(Facts {
                membership: own
                    .flatten()
                    .and_then(|own| Membership::observe(host, settings, &own)),
                has_address: host.has_address(new),
                others,
                address_override: address::find_override(host, settings)?,
                ..Facts::default()
            });
        }
        ensure!(
            settings.has_store(),
            "this cluster uses an external etcd: repair it with etcd's tools"
        );
        host.require_store_credentials(settings)?;
        let store = Store::of(settings);
        let mut own = host.probe(&store)?.pop().unwrap_or_default();
        if own.cluster_id.is_empty() {
            let recorded = host.read(&store::id_file(&settings.layout));
            own.cluster_id = recorded.unwrap_or_default().trim().to_owned();
        }
        Ok(Facts {
            has_address: host.has_address(settings.node.address),
            peers: host.probe(&Store::on(settings, &others))?,
            others,
            membership: Membership::observe(host, settings, &own),
            own,
            ..Facts::default()
        })
    }

    fn would_serve_alone(&self, host: &impl RepairHost, facts: &Facts) -> bool {
        match self.goal {
            Goal::Quorum { .. } => facts.membership.is_none_or(|membership| membership.members == 1),
            Goal::Member { .. } => facts.membership.is_none() && facts.others.is_empty(),
            Goal::Address(new) => {
                let mut others = facts.others.clone();
                others.retain(|other| other.ip() != new);
                facts.membership.is_none() && second_cluster::starts_alone(host, &self.settings, &others)
            }
        }
    }

    fn founder(&self, facts: &Facts) -> Founder<'static> {
        let (force, advice) = match self.goal {
            Goal::Quorum { force } => (
                // An interrupted run has already made the member serve alone.
                force || facts.membership.is_some(),
                "if this node is cut off, open ports 2379 and 2380 between the control nodes; if its member is \
                 damaged, run 'kubeadm repair member' here instead",
            ),
            Goal::Member { force, .. } => (force, "name one of its control nodes with --from"),
            // This repair has no --force, so only a proof may stop it.
            Goal::Address(_) => (true, "run 'kubeadm reset' here, and join that cluster"),
        };
        Founder::Survivor { force, advice }
    }

    /// Prints the result of a finished repair.
    pub(crate) fn report(&self, host: &impl RepairHost) {
        let node = &self.settings.node;
        if !node.control_plane {
            return host.say(
                PHASE,
                format!("Node {} has the address {}", node.name, node.address),
            );
        }
        let (endpoint, address) = (self.settings.endpoint(), self.settings.api_address());
        let result = match self.goal {
            Goal::Member { .. } => "This node's store member and API server are healthy".to_owned(),
            Goal::Quorum { .. } => "This node is now the only control node".to_owned(),
            Goal::Address(_) => format!("This control node now serves {address}"),
        };
        host.say(PHASE, result);
        // Workers follow by themselves only while they reach a control node that they know.
        if !matches!(self.goal, Goal::Member { .. }) && endpoint == address.to_string() {
            host.say(
                PHASE,
                format!("On each worker that stays NotReady, run 'kubeadm reconnect {endpoint}'"),
            );
        }
    }
}

/// Stops the store for one step, and starts it again if that step fails.
fn with_stopped_store(plan: &mut Plan<Step>, step: Step, progress: &str) {
    plan.prepare(Step::TryUnits);
    plan.then(Step::StopStore)
        .progress("Stopping kube-apiserver and kube-store")
        .undo(Step::StartStore);
    plan.then(step).progress(progress);
    plan.point_of_no_return();
}

/// The directories that `--data-dir` and `--wal-dir` name.
fn store_dirs(settings: &Settings) -> (PathBuf, Option<PathBuf>) {
    let wal = flag_value(&settings.cluster.config.etcd.local.extra_args, "wal-dir");
    (settings.store_dir(), wal.map(PathBuf::from))
}

/// Whether an endpoint is one of these addresses, rather than a name, a balancer or a virtual IP.
fn is_among(endpoint: Option<&str>, addresses: &[IpAddr]) -> bool {
    let host = endpoint.and_then(|endpoint| split_endpoint(endpoint).ok()?.0.parse().ok());
    host.is_some_and(|host| addresses.contains(&host))
}

/// Makes this node the endpoint if that was a control node's address which is gone.
fn forget_endpoint(settings: &mut Settings, gone: &[IpAddr]) {
    let endpoint = &mut settings.cluster.config.control_plane_endpoint;
    if is_among(endpoint.as_deref(), gone) {
        *endpoint = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operations::machine::Machine;

    #[test]
    fn forgets_only_an_endpoint_whose_address_is_gone() {
        let gone = ["192.0.2.1".parse().unwrap(), "fd00::1".parse().unwrap()];
        for (named, expected) in [
            ("192.0.2.1:6443", "192.0.2.7:6443"),
            ("[fd00::1]:6443", "192.0.2.7:6443"),
            ("192.0.2.10:6443", "192.0.2.10:6443"),
            ("api.example", "api.example:6443"),
        ] {
            let mut settings = crate::testing::sample();
            settings.cluster.config.control_plane_endpoint = Some(named.to_owned());
            forget_endpoint(&mut settings, &gone);
            assert_eq!(settings.endpoint(), expected);
        }
    }

    #[test]
    fn no_repair_is_planned_beside_a_ready_api_server() {
        let settings = crate::testing::sample();
        let facts = |signs| Facts {
            has_address: true,
            signs,
            ..Facts::default()
        };
        for goal in [
            Goal::Quorum { force: true },
            Goal::Member {
                from: None,
                force: true,
            },
            Goal::Address(settings.node.address),
        ] {
            let repair = Repair {
                settings: settings.clone(),
                goal,
            };
            assert!(repair.would_serve_alone(&Machine, &facts(Vec::new())), "{goal:?}");
            let plan = |signs| Procedure::<Machine>::plan(&repair, &facts(signs)).map(drop);
            plan(Vec::new()).unwrap();
            let error = plan(vec![Sign::Ready("192.0.2.8:6443".to_owned())]).unwrap_err();
            assert!(error.to_string().contains("second cluster"), "{goal:?}: {error}");
        }
    }

    #[test]
    fn opens_a_released_journal() {
        crate::testing::assert_opens_released::<super::Step>("repair");
    }
}
