//! Runs the product's plans for `init` and `join` through the engine, with a model of each phase.

use anyhow::Result;

use super::host::{Fault, SimHost};
use super::recovery::is_unfinished;
use super::rotation::Keys;
use super::setup::{self, Kind, write_credentials};
use super::world::World;
use crate::commands::join::procedure as joining;
use crate::commands::upgrade::host::UpgradeHost;
use crate::commands::{init, join};
use crate::engine::{Host, Plan, Procedure, Resume, UnitAction, journal};
use crate::host::store_client::Store;
use crate::model::addons;
use crate::model::servers::Servers;
use crate::model::settings::Settings;
use crate::phase::step::Step;
use crate::render::units;

struct Init(Settings);

/// The node, and the keys that it gets from the cluster.
struct Join(Settings, Keys);

impl World {
    pub fn init(&mut self, settings: Settings, fault: Fault) {
        self.complete(0, &mut Init(settings), fault);
    }

    pub fn join(&mut self, node: usize, fault: Fault) {
        let stored = |world: &Self| world.stores[&world.store_id].cluster().unwrap();
        if stored(self).require_all_documents(true).is_err() {
            self.outcomes.push("join: refused".to_owned());
            self.keep_documents();
        }
        let mut settings = Settings {
            cluster: stored(self),
            ..setup::founder(Kind::Plain)
        };
        self.machines[node].identify(&mut settings);
        let source = self
            .control_nodes()
            .into_iter()
            .find(|other| *other != node)
            .unwrap();
        let keys = self.machines[source].keys.shared(settings.node.control_plane);
        self.complete(node, &mut Join(settings, keys), fault);
        self.note_command("join_cluster", node, fault, true, "");
    }

    pub fn rejoin(&mut self, node: usize, reset: Fault, join: Fault) {
        self.reset(node, reset);
        self.join(node, join);
    }
}

/// The other control nodes' members.
fn peers(host: &SimHost<'_>, settings: &Settings) -> Store {
    let world = host.world.borrow();
    let listed = world.stores[&world.store_id].control_nodes.values();
    Store::on(
        settings,
        listed.filter(|other| other.ip() != settings.node.address),
    )
}

pub(super) fn start(host: &SimHost<'_>, settings: &Settings, names: &[&str]) -> Result<()> {
    for unit in units::of(settings)?
        .iter()
        .filter(|unit| names.contains(&unit.name))
    {
        host.install(settings, unit)?;
        host.control(settings, UnitAction::Start, &[unit.name])?;
    }
    Ok(())
}

pub(super) fn run_phase(host: &SimHost<'_>, settings: &mut Settings, name: &str) -> Result<()> {
    match name {
        "certs/ca" | "control-plane-prepare/certs" => {
            host.change_machine(|machine| write_credentials(machine, settings, 0o644))
        }
        "etcd/local" if settings.has_store() => {
            host.change(|world| {
                if world.member_on_disk(host.node).is_none() {
                    let id = world.add_member(0, host.node, false);
                    world.write_data(host.node, id);
                }
                Ok(())
            })?;
            start(host, settings, &["kube-store"])
        }
        "etcd-join" if settings.has_store() => {
            host.set_listed(&settings.node.name, Some(settings.api_address()))?;
            let added = host.add_learner(&peers(host, settings), &settings.node)?;
            settings.node.initial_cluster = Some(added.initial_cluster);
            start(host, settings, &["kube-store"])?;
            host.promote(&peers(host, settings), &added.member.id)
        }
        "control-plane/apiserver" | "control-plane-prepare/control-plane" => {
            start(host, settings, &units::CONTROL_PLANE[1..])?;
            host.set_listed(&settings.node.name, Some(settings.api_address()))
        }
        "kubelet-start" => {
            if !settings.node.control_plane {
                host.change_machine(|machine| write_credentials(machine, settings, 0o644))?;
            }
            host.save_servers(&settings.layout, &Servers::new(settings, &Default::default()))?;
            start(host, settings, &[units::BALANCER, "kubelet"])
        }
        "upload-config/kubeadm" => host.write_to_api(|data| data.upload(settings)),
        "addon/network" | "kubelet-wait-bootstrap" => {
            start(host, settings, &addons::ALL.map(|addon| addon.unit))?;
            start(host, settings, &[units::AGENT])
        }
        _ => Ok(()),
    }
}

fn apply(host: &SimHost<'_>, settings: &mut Settings, step: &Step) -> Result<()> {
    match step {
        Step::Begin(command) => {
            settings.unfinished = Some(command.clone());
            host.save_settings(settings)
        }
        Step::Finish => crate::phase::step::finish(host, settings),
        Step::Phase(name) => run_phase(host, settings, name),
        Step::StartUnits | Step::EnableCompression | Step::CreateManifestDirectory => Ok(()),
    }
}

impl Procedure<SimHost<'_>> for Init {
    const NAME: &'static str = "init";
    const RESUME: Resume = Resume::Replan;

    type Facts = ();
    type Step = Step;

    fn command(&self) -> String {
        "kubeadm init".to_owned()
    }

    async fn observe(&mut self, _: &SimHost<'_>) -> Result<()> {
        Ok(())
    }

    fn plan(&self, (): &()) -> Result<Plan<Step>> {
        Ok(init::plan(&Vec::from_iter(init::PHASES)))
    }

    async fn apply(&mut self, host: &SimHost<'_>, step: &Step) -> Result<()> {
        apply(host, &mut self.0, step)
    }
}

impl Procedure<SimHost<'_>> for Join {
    const NAME: &'static str = "join";
    const RESUME: Resume = Resume::Replan;

    type Facts = joining::Facts;
    type Step = joining::Step;

    fn command(&self) -> String {
        "kubeadm join".to_owned()
    }

    async fn observe(&mut self, host: &SimHost<'_>) -> Result<Self::Facts> {
        Ok(joining::Facts::observe(host, &self.0, is_unfinished(host)))
    }

    fn plan(&self, facts: &Self::Facts) -> Result<Plan<Self::Step>> {
        let phases = join::PHASES
            .iter()
            .filter(|phase| self.0.node.control_plane || join::applies_to_workers(phase));
        Ok(joining::plan(&self.0, &Vec::from_iter(phases), facts))
    }

    async fn apply(&mut self, host: &SimHost<'_>, step: &Self::Step) -> Result<()> {
        let Self(settings, keys) = self;
        match step {
            joining::Step::Setup(step) => {
                host.world.borrow_mut().machines[host.node].keys = keys.clone();
                apply(host, settings, step)
            }
            joining::Step::Leave(dirs) => {
                if settings.has_store() {
                    host.remove_member(&peers(host, settings), &settings.node)?;
                }
                host.set_listed(&settings.node.name, None)?;
                host.remove_units(settings, units::ALL)?;
                host.change_machine(|machine| dirs.iter().for_each(|dir| machine.remove_dir(dir)))?;
                host.remove(&settings.layout.record())?;
                journal::remove(host, &settings.layout, Self::NAME)
            }
        }
    }
}

#[test]
fn cluster_can_be_created_after_any_fault() {
    // More than the changes of an `init`.
    for at in 0..120 {
        let fault = Fault::KINDS[at as usize % 4](at);
        let world = setup::create(Kind::Plain, 2, fault);
        let problem = world.nodes().into_iter().find_map(|node| world.problem(node));
        assert_eq!((problem, world.violation), (None, None), "{fault:?}");
    }
}
