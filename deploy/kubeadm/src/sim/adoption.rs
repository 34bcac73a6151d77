//! The adoption of a single control node, with each kind of fault at each of its changes, while a client writes.

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use futures::FutureExt;

use super::host::{Fault, SimHost};
use super::setup::{self, Kind, Starts};
use super::store::DATA_FILE;
use super::world::World;
use crate::commands::adopt::procedure::{Adopt, Executor, Goal};
use crate::commands::adopt::step::Step;
use crate::engine::{Engine, Host, UnitAction};
use crate::model::adoption::{Adoption, Stage};
use crate::model::layout::Layout;
use crate::model::settings::Settings;
use crate::phase::services::files_of;
use crate::render::units::{self, CONTROL_PLANE};

const RECORD: &str = "/etc/kubernetes/keelson-adoption/state.json";
/// It holds the revision at which it was taken.
const SNAPSHOT: &str = "/var/lib/etcd/keelson-adoption/snapshot.db";
const STATIC_PODS: &[&str] = CONTROL_PLANE.split_at(1).1;

fn manifest(name: &str) -> PathBuf {
    Layout::default().manifests().join(name)
}

fn start(host: &SimHost<'_>, settings: &Settings, names: &[&str]) -> Result<()> {
    for unit in units::of(settings)?
        .iter()
        .filter(|unit| names.contains(&unit.name))
    {
        assert!(
            !host.exists(&manifest(unit.name)),
            "{} starts beside its static pod",
            unit.name
        );
        for (path, text) in files_of(settings, unit)? {
            host.write_config(settings, &path, &text)?;
        }
        host.control(settings, UnitAction::Restart, &[unit.name])?;
        ensure!(
            host.running(settings)?.contains_key(unit.name),
            "{} does not start",
            unit.name
        );
    }
    Ok(())
}

fn enter(host: &SimHost<'_>, adoption: &mut Adoption, stage: Stage) -> Result<()> {
    adoption.stage = stage;
    host.write_secret(Path::new(RECORD), &serde_json::to_string(adoption)?)
}

impl Executor for &SimHost<'_> {
    async fn execute(&mut self, adoption: &mut Adoption, step: &Step) -> Result<()> {
        let (host, settings) = (*self, &adoption.settings);
        if host.wait_for_api(settings).await.is_ok() {
            host.world.borrow_mut().commit(0, |_| ());
        }
        let revision = host.world.borrow().stores[&0].revision.to_string();
        match step {
            Step::Enter(stage) => enter(host, adoption, stage.clone()),
            Step::PauseOthers => enter(host, adoption, Stage::Coordinating),
            Step::StopStaticPod(name) => host.remove(&manifest(name)),
            Step::Start(name) => start(host, &adoption.interim_settings(), &[name.as_str()]),
            Step::RemoveUnits => host.control(settings, UnitAction::Stop, units::ALL),
            Step::RestoreUpstream => STATIC_PODS
                .iter()
                .try_for_each(|name| host.write_secret(&manifest(name), "")),
            Step::ResumeOnEtcd => host.control(settings, UnitAction::Start, STATIC_PODS),
            Step::StopControlPlane => host.control(settings, UnitAction::Stop, STATIC_PODS),
            Step::ConvertData => host.write_secret(Path::new(SNAPSHOT), &revision),
            Step::RetireEtcd => host.change(|world| {
                world.has_external_etcd = false;
                Ok(())
            }),
            Step::InstallData => {
                assert_eq!(
                    host.read(Path::new(SNAPSHOT))?,
                    revision,
                    "the snapshot lacks writes"
                );
                host.change(|world| {
                    world.write_data(0, *world.members.keys().next().unwrap());
                    Ok(())
                })?;
                host.save_settings(settings)
            }
            Step::StartControlPlane => start(host, settings, &CONTROL_PLANE),
            Step::End => host.remove(Path::new(RECORD)),
            Step::CheckCluster
            | Step::ReadEverything
            | Step::Register
            | Step::Label
            | Step::UploadSettings
            | Step::CompleteOthers
            | Step::Conclude => host.wait_for_api(settings).await,
            // The other steps change nothing that is simulated, but they can fail.
            _ => host.change_machine(|_| ()),
        }
    }
}

/// Upstream's node, just after `adopt apply` has written its record.
fn upstream() -> World {
    let mut world = Starts::default().get(Kind::Adopted, 1);
    world.has_external_etcd = true;
    let host = SimHost::new(&mut world, 0, Fault::None);
    let mut adoption = setup::adoption(&host.machine().settings());
    for step in [
        Step::RemoveUnits,
        Step::RestoreUpstream,
        Step::Enter(Stage::Preparing),
    ] {
        (&host)
            .execute(&mut adoption, &step)
            .now_or_never()
            .unwrap()
            .unwrap();
    }
    host.remove(Path::new(DATA_FILE)).unwrap();
    world
}

fn record(world: &World) -> Option<Adoption> {
    world.machines[0]
        .read(Path::new(RECORD))
        .map(|text| serde_json::from_str(text).unwrap())
}

/// Returns the number of changes.
fn attempt(world: &mut World, goal: &Goal, fault: Fault) -> Result<u32> {
    let adoption = record(world).unwrap();
    let host = SimHost::new(world, 0, fault);
    let mut procedure = Adopt {
        adoption,
        goal: goal.clone(),
        executor: &host,
        confirm: &|| Ok(()),
    };
    let outcome = Engine::without_lock(&host, &Layout::default(), false)
        .run(&mut procedure)
        .now_or_never()
        .unwrap();
    let changes = host.changes.get();
    if matches!(fault, Fault::PowerCut(_)) {
        world.machines[0].boot();
        world.settle();
    }
    outcome.map(|()| changes)
}

#[test]
fn adoption_can_be_completed_after_any_fault() {
    let (fresh, mut adopted) = (upstream(), upstream());
    attempt(&mut adopted, &Goal::Apply, Fault::None).unwrap();
    for (before, goal) in [
        (&fresh, Goal::Apply),
        (&adopted, Goal::RollBack),
        (&adopted, Goal::Finish),
    ] {
        let changes = attempt(&mut before.clone(), &goal, Fault::None).unwrap();
        for fault in (0..changes).flat_map(|at| Fault::KINDS.map(|kind| kind(at))) {
            let mut world = before.clone();
            if attempt(&mut world, &goal, fault).is_err() && record(&world).is_some() {
                attempt(&mut world, &goal, Fault::None).unwrap();
            }
            let stage = record(&world).map(|adoption| adoption.stage);
            let is_ours = goal == Goal::Finish || stage == Some(Stage::Adopted);
            let context = format!("{goal:?} with {fault:?}");
            assert!(stage.is_none() || goal == Goal::Apply && is_ours, "{context}");
            assert_eq!(world.violation, None, "{context}");
            assert_eq!(world.has_external_etcd, goal != Goal::Finish, "{context}");
            assert_eq!(world.api(0).is_ok(), is_ours, "{context}");
            for name in STATIC_PODS {
                assert_eq!(
                    world.machines[0].running.contains_key(*name),
                    is_ours,
                    "{context}"
                );
                assert_eq!(
                    world.machines[0].read(&manifest(name)).is_none(),
                    is_ours,
                    "{context}"
                );
            }
        }
    }
}
