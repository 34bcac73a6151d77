//! Plans each command of an adoption from the node's recorded stage.
//!
//! The stage outlasts the commands, and release 0.3 reads and writes it too, so it alone decides what is left to do.

use super::CONTROL_PLANE;
use super::step::Step;
use crate::engine::{Host, Journal, Plan, Procedure, Resume};
use crate::model::adoption::{Adoption, Stage};
use crate::render::units;

pub(super) const NAME: &str = "adoption";

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Goal {
    Apply,
    RollBack,
    Finish,
    /// Ordered by the named node, which runs `finish`.
    Pause(String),
    /// Ordered by the node that runs `finish`.
    Complete,
}

/// Carries out steps on a real or simulated node.
pub(crate) trait Executor {
    async fn execute(&mut self, adoption: &mut Adoption, step: &Step) -> anyhow::Result<()>;
}

pub(crate) struct Adopt<'a, E> {
    pub adoption: Adoption,
    pub goal: Goal,
    pub executor: E,
    /// Asked after the checks, before anything changes.
    pub confirm: &'a dyn Fn() -> anyhow::Result<()>,
}

#[derive(Debug, thiserror::Error)]
enum Refusal {
    #[error("{}", .0.advice())]
    Stage(Stage),
    #[error("it is too late for a rollback: {}", .0.advice())]
    TooLate(Stage),
    #[error("this command must run on a control node")]
    Worker,
}

impl<H: Host, E: Executor> Procedure<H> for Adopt<'_, E> {
    const NAME: &'static str = NAME;
    const RESUME: Resume = Resume::Replan;
    const BACK: Option<&'static str> = Some("kubeadm adopt rollback");

    type Facts = ();
    type Step = Step;

    fn command(&self) -> String {
        let verb = match self.goal {
            Goal::Apply => "apply",
            Goal::RollBack => "rollback",
            Goal::Finish | Goal::Pause(_) | Goal::Complete => "finish",
        };
        format!("kubeadm adopt {verb}")
    }

    /// Runs the checks of `finish`, which a dry run includes.
    async fn observe(&mut self, _: &H) -> anyhow::Result<()> {
        if self.goal != Goal::Finish || !self.adoption.settings.node.control_plane {
            return Ok(());
        }
        if has_data_in_etcd(&self.adoption) {
            self.executor
                .execute(&mut self.adoption, &Step::TryFinalUnits)
                .await?;
        }
        if self.adoption.stage == Stage::Adopted {
            self.executor
                .execute(&mut self.adoption, &Step::CheckCluster)
                .await?;
        }
        Ok(())
    }

    fn plan(&self, (): &()) -> anyhow::Result<Plan<Step>> {
        Ok(plan(&self.adoption, &self.goal)?)
    }

    fn present(&self, host: &H, plan: &Plan<Step>, dry_run: bool) -> anyhow::Result<()> {
        if dry_run {
            plan.print(host, super::PHASE, dry_run);
            return Ok(());
        }
        (self.confirm)()
    }

    async fn apply(&mut self, _: &H, step: &Step) -> anyhow::Result<()> {
        if *step != Step::RollBack {
            return self.executor.execute(&mut self.adoption, step).await;
        }
        for step in plan_rollback().steps() {
            self.executor.execute(&mut self.adoption, step).await?;
        }
        Ok(())
    }

    /// A failed `apply` also undoes what earlier runs did, so their journal must not return.
    fn migrate(&self, _: &H, journal: &mut Option<Journal<Step>>) -> anyhow::Result<()> {
        journal.take_if(|_| self.goal == Goal::Apply);
        Ok(())
    }
}

fn has_data_in_etcd(adoption: &Adoption) -> bool {
    adoption.settings.has_store() && matches!(adoption.stage, Stage::Adopted | Stage::Coordinating)
}

fn plan(adoption: &Adoption, goal: &Goal) -> Result<Plan<Step>, Refusal> {
    let (stage, settings) = (&adoption.stage, &adoption.settings);
    Ok(match (goal, stage) {
        (Goal::Apply, Stage::Preparing | Stage::Converting) => plan_apply(adoption),
        (Goal::Apply, Stage::Adopted) => Plan::new(),
        (Goal::RollBack, _) if stage.allows_rollback() => plan_rollback(),
        (Goal::RollBack, _) => return Err(Refusal::TooLate(stage.clone())),
        (Goal::Finish, _) if !settings.node.control_plane => return Err(Refusal::Worker),
        (Goal::Finish, Stage::Adopted | Stage::Coordinating | Stage::Restoring | Stage::Moved) => {
            plan_finish(adoption)
        }
        (Goal::Pause(by), _) if [Stage::Adopted, Stage::Paused(by.clone())].contains(stage) => one_way(
            &[Step::TryFinalUnits, Step::TakeBackup],
            [Step::Enter(Stage::Paused(by.clone())), Step::StopControlPlane],
        ),
        (Goal::Complete, Stage::Paused(_)) if settings.has_store() => {
            let steps = [Step::RetireEtcd, Step::JoinStore, Step::StartControlPlane];
            one_way(&[], steps.into_iter().chain(last_steps(adoption)))
        }
        (Goal::Complete, Stage::Adopted) if !settings.has_store() => one_way(&[], last_steps(adoption)),
        _ => return Err(Refusal::Stage(stage.clone())),
    })
}

/// Exchanges the control plane, then the kubelet, then kube-proxy.
fn plan_apply(adoption: &Adoption) -> Plan<Step> {
    let start = |unit: &str| Step::Start(unit.to_owned());
    let mut steps = Vec::new();
    if adoption.stage == Stage::Preparing {
        steps.extend([Step::Prepare, Step::Enter(Stage::Converting)]);
    }
    steps.push(Step::SaveInterimSettings);
    if adoption.settings.node.control_plane {
        for &name in CONTROL_PLANE {
            steps.extend([Step::StopStaticPod(name.to_owned()), start(name)]);
            // No controller may act on a partial view.
            steps.extend((name == "kube-apiserver").then_some(Step::ReadEverything));
        }
        steps.push(Step::Register);
    }
    steps.extend([
        start(units::BALANCER),
        Step::RedirectKubelet,
        start("kubelet"),
        Step::Label,
    ]);
    let has_proxy = adoption.shared.proxy_spec.is_some();
    steps.extend(has_proxy.then_some(Step::ReplaceProxy));
    steps.extend([start(units::AGENT), Step::ConfirmHealth]);
    steps.extend(has_proxy.then_some(Step::RemoveProxyRules));
    steps.push(Step::Enter(Stage::Adopted));
    let mut plan = Plan::new();
    plan.then(steps.remove(0)).undo(Step::RollBack);
    for step in steps {
        plan.then(step);
    }
    plan
}

fn plan_rollback() -> Plan<Step> {
    let steps = [
        Step::Enter(Stage::RollingBack),
        Step::RemoveUnits,
        Step::RestoreUpstream,
        Step::RestoreProxy,
        Step::RemoveTraces,
        Step::End,
    ];
    // Without the originals, stopping our components would leave the node with none.
    one_way(&[Step::CheckOriginals], steps)
}

/// Every API server is stopped and disabled before the last snapshot, and none uses etcd afterwards.
fn plan_finish(adoption: &Adoption) -> Plan<Step> {
    let has_store = adoption.settings.has_store();
    let (mut preparations, mut steps) = (Vec::new(), Vec::new());
    if has_data_in_etcd(adoption) {
        // An interrupted run may have stopped the API.
        preparations.extend([Step::ResumeOnEtcd, Step::TakeBackup]);
        steps.extend([
            Step::PauseOthers,
            Step::StopControlPlane,
            Step::ConvertData,
            Step::Enter(Stage::Restoring),
        ]);
    }
    if has_store && adoption.stage != Stage::Moved {
        steps.extend([Step::RetireEtcd, Step::InstallData]);
    }
    steps.push(Step::Enter(Stage::Moved));
    steps.extend(has_store.then_some(Step::StartControlPlane));
    steps.extend([Step::UploadSettings, Step::CompleteOthers, Step::Conclude]);
    steps.extend(last_steps(adoption));
    one_way(&preparations, steps)
}

fn last_steps(adoption: &Adoption) -> impl Iterator<Item = Step> {
    let credentials = adoption
        .settings
        .node
        .control_plane
        .then_some(Step::IssueAddonCredentials);
    credentials.into_iter().chain([Step::End, Step::RestartAgent])
}

/// A plan whose steps are never undone.
fn one_way(preparations: &[Step], steps: impl IntoIterator<Item = Step>) -> Plan<Step> {
    let mut plan = Plan::new();
    preparations.iter().for_each(|step| plan.prepare(step.clone()));
    plan.point_of_no_return();
    for step in steps {
        plan.then(step);
    }
    plan
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn opens_a_released_journal() {
        crate::testing::assert_opens_released::<Step>(NAME);
    }

    #[test]
    fn resumes_a_record_of_release_0_3_from_each_stage() {
        let record = include_str!("../../../released/0.3.0/adoption.json");
        for (stage, goal, first) in [
            (r#""Preparing""#, Goal::Apply, Step::Prepare),
            (r#""Converting""#, Goal::Apply, Step::SaveInterimSettings),
            (r#""RollingBack""#, Goal::RollBack, Step::CheckOriginals),
            (r#""Adopted""#, Goal::Finish, Step::ResumeOnEtcd),
            (r#""Coordinating""#, Goal::Finish, Step::ResumeOnEtcd),
            (r#""Restoring""#, Goal::Finish, Step::RetireEtcd),
            (r#""Moved""#, Goal::Finish, Step::Enter(Stage::Moved)),
            (r#"{"Paused": "c2"}"#, Goal::Complete, Step::RetireEtcd),
        ] {
            let adoption: Adoption = serde_json::from_str(&record.replace(r#""Adopted""#, stage)).unwrap();
            assert!(adoption.settings.has_store() && adoption.shared.proxy_spec.is_some());
            assert_eq!(
                plan(&adoption, &goal).unwrap().steps().next(),
                Some(&first),
                "{stage}"
            );
        }
    }
}
