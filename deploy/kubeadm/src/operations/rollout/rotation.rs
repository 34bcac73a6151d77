//! `kubeadm certs rotate-ca`: takes all nodes through the phases of a rotation. Their receipts say where to resume.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::api::{ListParams, Patch};
use kube::{Api, Client, ResourceExt};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::Rollout;
use super::members::{self, Member};
use crate::engine::{Plan, Procedure, Resume};
use crate::host::{damage, rotation, sealed};
use crate::io::files;
use crate::io::output::{say, warn};
use crate::model::cluster::Cluster;
use crate::model::orders::{Action, RotationStep};
use crate::model::rotation::{FILE, Phase, Progress, Rotation};
use crate::model::settings::Settings;
use crate::operations::addons::{manifest, selection};
use crate::operations::machine::Machine;
use crate::operations::{api, backup, cluster, encryption, registries, shared_keys};
use crate::render::objects;

pub(crate) const NAME: &str = "rotation";

/// On a token Secret, the ID of the rotation that last replaced its token.
const ROTATION_ANNOTATION: &str = "keelson.io/rotation";

/// Flags with which a component would keep using files that a rotation does not replace.
const KEY_FLAGS: [&str; 8] = [
    "client-ca-file",
    "cluster-signing-key-file",
    "requestheader-client-ca-file",
    "root-ca-file",
    "service-account-key-file",
    "service-account-private-key-file",
    "service-account-signing-key-file",
    "tls-cert-file",
];

pub(crate) struct Request {
    pub stop_after: Phase,
    /// The time that pods get to load the new CA, and later their new tokens.
    pub grace: Duration,
}

/// `proceed` is asked after the checks, before any node changes.
pub(crate) async fn run(
    rollout: &Rollout,
    request: &Request,
    proceed: impl Fn() -> anyhow::Result<bool>,
) -> anyhow::Result<()> {
    require_managed_keys(&rollout.settings.cluster)?;
    let proceed = || {
        warn(
            "kubeconfigs and tokens outside the nodes stop working, and pods must load the new CA: \
             see docs/tasks/key-rotation.md",
        );
        proceed()
    };
    rollout.run(&mut Rotate { rollout, request }, proceed).await
}

struct Rotate<'a> {
    rollout: &'a Rollout,
    request: &'a Request,
}

#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub(crate) enum Step {
    Backup,
    GenerateKeys,
    Wait(Duration),
    Complete(Phase),
    DeleteOldKeys,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Backup => f.write_str("take a backup"),
            Self::GenerateKeys => f.write_str("generate the new keys"),
            Self::Wait(grace) => write!(f, "wait {grace:?} for pods to load their new credentials"),
            Self::Complete(phase) => write!(f, "take all nodes through the phase {phase}"),
            Self::DeleteOldKeys => f.write_str("delete this node's copy of the old keys"),
        }
    }
}

impl Procedure<Machine> for Rotate<'_> {
    const NAME: &'static str = NAME;
    const RESUME: Resume = Resume::Replan;

    /// The phase that an unfinished rotation has reached.
    type Facts = Option<Phase>;
    type Step = Step;

    fn command(&self) -> String {
        match self.request.stop_after {
            Phase::Distrust => "kubeadm certs rotate-ca".to_owned(),
            phase => format!("kubeadm certs rotate-ca --stop-after {phase}"),
        }
    }

    async fn observe(&mut self, _: &Machine) -> anyhow::Result<Option<Phase>> {
        current_phase(&self.rollout.settings, &self.rollout.members("").await?)
    }

    fn plan(&self, reached: &Option<Phase>) -> anyhow::Result<Plan<Step>> {
        plan(self.request, *reached, self.rollout.settings.has_store())
    }

    async fn apply(&mut self, _: &Machine, step: &Step) -> anyhow::Result<()> {
        let (settings, layout) = (&self.rollout.settings, &self.rollout.settings.layout);
        let load = || rotation::load(layout)?.with_context(|| format!("pki/{FILE} is missing"));
        match *step {
            Step::Backup => {
                let path = backup::take_and_prune(settings, "rotation")?;
                say(NAME, format!("Saved a backup to {}", path.display()));
            }
            Step::GenerateKeys => {
                let id = jiff::Timestamp::now().as_second();
                rotation::save(layout, &rotation::generate(settings, id)?)?;
            }
            Step::Wait(grace) => tokio::time::sleep(grace).await,
            Step::Complete(phase) => {
                let mut rotation = load()?;
                rotation.progress.phase = phase;
                complete_phase(self.rollout, &rotation).await?;
                if phase == self.request.stop_after && phase != Phase::Distrust {
                    say(NAME, "Stopped; run the command again to continue");
                }
            }
            Step::DeleteOldKeys => {
                if let Err(error) = super::survivors::report(self.rollout, load()?.progress.id).await {
                    warn(format!("cannot check which credentials remain valid: {error:#}"));
                }
                files::remove_file(&layout.pki_file(FILE))?;
                say(
                    NAME,
                    "SUCCESS! The old keys are no longer trusted. Copy the new admin.conf",
                );
            }
        }
        Ok(())
    }
}

pub(crate) fn plan(request: &Request, reached: Option<Phase>, has_store: bool) -> anyhow::Result<Plan<Step>> {
    let (first, Request { stop_after, grace }) = (reached.unwrap_or(Phase::Trust), request);
    ensure!(
        first <= *stop_after,
        "the rotation has already reached the phase {first}"
    );
    let mut plan = Plan::new();
    plan.point_of_no_return();
    if reached.is_none() {
        if has_store {
            plan.prepare(Step::Backup);
        }
        plan.then(Step::GenerateKeys);
    }
    for phase in Phase::ALL
        .into_iter()
        .filter(|phase| (first..=*stop_after).contains(phase))
    {
        if phase > first && matches!(phase, Phase::Switch | Phase::Distrust) {
            plan.then(Step::Wait(*grace)).progress(format!(
                "Waiting {grace:?} for pods to load their new credentials"
            ));
        }
        plan.then(Step::Complete(phase))
            .progress(format!("Phase {phase}"));
    }
    if *stop_after == Phase::Distrust {
        plan.then(Step::DeleteOldKeys);
    }
    Ok(plan)
}

fn require_managed_keys(cluster: &Cluster) -> anyhow::Result<()> {
    let config = &cluster.config;
    for arg in config
        .api_server
        .extra_args
        .iter()
        .chain(&config.controller_manager.extra_args)
    {
        ensure!(
            !KEY_FLAGS.contains(&arg.name.as_str()),
            "extraArgs sets {}, whose file a rotation cannot replace",
            arg.name
        );
    }
    ensure!(
        cluster
            .kubelet
            .as_ref()
            .is_none_or(|kubelet| kubelet["serverTLSBootstrap"] != true),
        "a rotation cannot replace the kubelets' certificates from serverTLSBootstrap"
    );
    Ok(())
}

/// The phase that the unfinished rotation has reached; `None` if a new one can begin.
fn current_phase(settings: &Settings, members: &[Member]) -> anyhow::Result<Option<Phase>> {
    members::require_known(members, std::slice::from_ref(&settings.node.name))?;
    members
        .iter()
        .try_for_each(Member::require_up)
        .context("every node must take part")?;
    if let Some(found) = rotation::load(&settings.layout)? {
        return Ok(Some(phase_reached(found.progress, members)));
    }
    let is_midway = |member: &&Member| {
        member
            .history()
            .rotation
            .is_some_and(|done| done.phase != Phase::Distrust)
    };
    if let Some(member) = members.iter().filter(|member| member.is_control).find(is_midway) {
        bail!(
            "{} is in an unfinished rotation: resume it on the control node that has pki/{FILE}",
            member.name
        );
    }
    if let Some(path) = damage::shared_keys(settings).first() {
        bail!(
            "{} is missing or damaged: {}",
            path.display(),
            damage::SHARED_KEY_ADVICE
        );
    }
    rotation::require_replaceable(settings).map(|()| None)
}

fn completed_phase(member: &Member, id: i64) -> Option<Phase> {
    member
        .history()
        .rotation
        .filter(|done| done.id == id)
        .map(|done| done.phase)
}

/// Control nodes begin each phase, so workers' claims are not needed.
pub(crate) fn phase_reached(own: Progress, members: &[Member]) -> Phase {
    members
        .iter()
        .filter(|member| member.is_control)
        .filter_map(|member| completed_phase(member, own.id))
        .fold(own.phase, Phase::max)
}

pub(crate) fn is_due(member: &Member, progress: Progress) -> bool {
    (member.is_control || progress.phase != Phase::Switch)
        && completed_phase(member, progress.id) < Some(progress.phase)
}

fn step_for(settings: &Settings, rotation: &Rotation, member: &Member) -> anyhow::Result<RotationStep> {
    let keys = sealed::seal(&settings.layout, FILE, &serde_json::to_string(rotation)?)?;
    let is_coordinator = member.name == settings.node.name;
    // A holder of the old keys could read the new ones in the API. Earlier releases take them only from there.
    let has_keys = is_coordinator && member.version == keelson_base::version::FULL;
    Ok(RotationStep {
        public: rotation.public(),
        sealed: (member.is_control && !has_keys).then_some(ByteString(keys)),
        is_coordinator,
    })
}

/// Repeats for nodes that join meanwhile. No node gets a second turn, whatever it reports.
async fn complete_phase(rollout: &Rollout, rotation: &Rotation) -> anyhow::Result<()> {
    let (settings, mut visited) = (&rollout.settings, BTreeSet::new());
    let step = async |member: &Member| {
        let action = Action::Rotate(step_for(settings, rotation, member)?);
        rollout.execute(member, &action, None).await.map(|()| "done")
    };
    for round in 0_u32.. {
        let mut due = rollout.members("").await?;
        due.retain(|member| is_due(member, rotation.progress) && visited.insert(member.name.clone()));
        if due.is_empty() && round > 0 {
            break;
        }
        rollout.for_each(&due, &step).await?;
        rollout
            .retry(async |client| publish(&client, settings).await)
            .await?;
    }
    if rotation.progress.phase == Phase::Switch {
        replace_token_secrets(rollout, &rotation.progress.id.to_string()).await?;
    }
    Ok(())
}

/// Updates the API objects that hold the CA, or that are signed or sealed with a replaced key.
async fn publish(client: &Client, settings: &Settings) -> anyhow::Result<()> {
    let (layout, config_maps) = (&settings.layout, cluster::config_maps(client));
    let ca = files::read(&layout.pki_file("ca.crt"))?;
    api::maintain(client, &[objects::cluster_info(settings, &ca)]).await?;
    for addon in selection::fetch(client).await?.unwrap_or_default() {
        manifest::update(client, settings, &addon).await?;
    }
    for name in [encryption::CONFIG_MAP, backup::target::CONFIG_MAP] {
        let Some(mut found) = config_maps.get_opt(name).await? else {
            continue;
        };
        for bytes in found.binary_data.iter_mut().flat_map(|data| data.values_mut()) {
            let text =
                sealed::open(layout, name, &bytes.0).with_context(|| format!("decrypt ConfigMap {name}"))?;
            bytes.0 = sealed::seal(layout, name, &text)?;
        }
        config_maps.replace(name, &Default::default(), &found).await?;
    }
    if let Some(secret) = registries::fetch(client).await? {
        registries::renew_signature(client, settings, secret).await?;
    }
    shared_keys::withdraw(client).await
}

/// The token controller fills in the tokens that are removed here. A resumed rotation leaves them alone, because
/// the operator may have handed them out by then.
async fn replace_token_secrets(rollout: &Rollout, rotation: &str) -> anyhow::Result<()> {
    let tokens = ListParams::default().fields("type=kubernetes.io/service-account-token");
    let client = rollout.client().await?;
    for secret in Api::<Secret>::all(client.clone()).list_metadata(&tokens).await? {
        if secret
            .annotations()
            .get(ROTATION_ANNOTATION)
            .is_some_and(|done| done == rotation)
        {
            continue;
        }
        let (namespace, name) = (secret.namespace().unwrap_or_default(), secret.name_any());
        let removal = Patch::Merge(
            json!({"metadata": {"annotations": {ROTATION_ANNOTATION: rotation}}, "data": {"token": null}}),
        );
        match Api::<Secret>::namespaced(client.clone(), &namespace)
            .patch(&name, &Default::default(), &removal)
            .await
        {
            // A tenant's immutable Secret must not stop the rotation.
            Err(kube::Error::Api(status)) if matches!(status.code, 400 | 403 | 404 | 422) => {
                warn(format!(
                    "the token in Secret {namespace}/{name} will stop working: {}",
                    status.message
                ));
            }
            outcome => drop(outcome?),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(is_control: bool, id: i64, phase: Phase) -> Member {
        let mut member = members::tests::member(&json!({"rotation": Progress { id, phase }}), "Healthy");
        member.is_control = is_control;
        member
    }

    #[test]
    fn resumes_where_the_control_nodes_are() {
        let at = |phase| Progress { id: 2, phase };
        let members = [
            member(true, 2, Phase::Switch),
            member(true, 1, Phase::Distrust),
            member(false, 2, Phase::Distrust),
            Member::default(),
        ];
        assert_eq!(phase_reached(at(Phase::Trust), &members), Phase::Switch);
        let due = |phase| members.each_ref().map(|member| is_due(member, at(phase)));
        assert_eq!(due(Phase::Switch), [false, true, false, false]);
        assert_eq!(due(Phase::Renew), [true, true, false, true]);
    }

    #[test]
    fn begins_no_rotation_while_another_is_unfinished() {
        let (_dir, settings) = crate::testing::control_node();
        assert!(current_phase(&settings, &[member(true, 1, Phase::Distrust)]).is_ok());
        assert!(current_phase(&settings, &[member(true, 1, Phase::Renew)]).is_err());
    }

    #[test]
    fn resumed_rotation_keeps_its_keys() {
        let grace = Duration::from_secs(1);
        let steps = |reached, stop_after| {
            let planned = plan(&Request { stop_after, grace }, reached, true);
            planned.map(|plan| Vec::from_iter(plan.steps().cloned()))
        };
        let [trust, _, renew, distrust] = Phase::ALL.map(Step::Complete);
        assert_eq!(
            steps(None, Phase::Trust).unwrap(),
            [Step::Backup, Step::GenerateKeys, trust]
        );
        assert_eq!(
            steps(Some(Phase::Renew), Phase::Distrust).unwrap(),
            [renew, Step::Wait(grace), distrust, Step::DeleteOldKeys]
        );
        assert!(steps(Some(Phase::Renew), Phase::Switch).is_err());
    }

    #[test]
    fn sends_private_keys_only_to_control_nodes_that_need_them() {
        let (_dir, settings) = crate::testing::control_node();
        let rotation = rotation::generate(&settings, 1).unwrap();
        let gets_keys = |name: &str, is_control, version: &str| {
            let mut member = member(is_control, 1, Phase::Trust);
            (member.name, member.version) = (name.into(), version.into());
            let step = step_for(&settings, &rotation, &member).unwrap();
            assert!(!json!(step).to_string().contains("PRIVATE"));
            step.sealed.is_some()
        };
        let (own, current) = (&settings.node.name, keelson_base::version::FULL);
        assert!(!gets_keys(own, true, current) && !gets_keys("worker", false, current));
        assert!(gets_keys(own, true, "earlier") && gets_keys("other", true, current));
    }

    #[test]
    fn opens_a_released_journal() {
        crate::testing::assert_opens_released::<super::Step>("rotation");
    }
}
