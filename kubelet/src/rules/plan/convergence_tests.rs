//! Seeded convergence of the planner and the status generator against a model of the container runtime.
//!
//! `KEELSON_SEEDS` sets the number of seeds.

use super::actions::tests::{container, sandbox};
use super::{PodAction, Seen, Start, is_resizing, pod_actions, restart};
use crate::rules::pod;
use crate::rules::runtime::container_hash;
use crate::rules::runtime::state::ContainerSeen;
use crate::rules::runtime::state::ContainerState::{self, Created, Exited, Running};
use crate::rules::status::{self, Known};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{ContainerStatus, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{Rng, SeedableRng, rngs::StdRng};
use serde_json::{Value, from_value, json};

struct Model {
    seed: u64,
    rng: StdRng,
    pod: Pod,
    seen: Seen,
    now: Timestamp,
    finished: bool,
}

fn random_pod(rng: &mut StdRng) -> Pod {
    let rule = json!({"action": "RestartAllContainers", "exitCodes": {"operator": "In", "values": [42]}});
    let mut list =
        |prefix: &str, least: usize, sidecars: f64| -> Vec<Value> {
            (0..rng.random_range(least..4)).map(|i| {
let policy = rng.random_bool(sidecars).then_some("Always");
let rules = rng.random_bool(0.2).then_some([&rule]);
json!({"name": format!("{prefix}{i}"), "restartPolicy": policy, "restartPolicyRules": rules})
}).collect()
        };
    let mut spec = json!({"initContainers": list("init", 0, 0.4), "containers": list("main", 1, 0.0)});
    spec["restartPolicy"] = json!(["Always", "OnFailure", "Never"].choose(rng));
    from_value(json!({"spec": spec})).unwrap()
}

impl Model {
    /// A pod after a random history of edits, crashes and interrupted plans.
    fn after_churn(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let (pod, now) = (random_pod(&mut rng), Timestamp::UNIX_EPOCH);
        let mut model = Model {
            seed,
            rng,
            pod,
            seen: Seen::default(),
            now,
            finished: false,
        };
        for _ in 0..model.rng.random_range(0..40) {
            model.disturb();
            model.step(0.1);
            if model.finished {
                break;
            }
        }
        model
    }

    fn disturb(&mut self) {
        let old = self.pod.clone();
        let spec = self.pod.spec.as_mut().unwrap();
        let all = spec
            .init_containers
            .iter_mut()
            .flatten()
            .chain(&mut spec.containers);
        let chosen = all.choose(&mut self.rng).unwrap();
        let (name, number) = (chosen.name.clone(), self.rng.random_range(1..9).to_string());
        let resources = from_value(json!({"limits": {"cpu": number}})).unwrap();
        match self.rng.random_range(0..14) {
            0 | 1 => chosen.image = Some(number),
            2 => chosen.resources = resources,
            3 => spec.resources = resources,
            4 => spec.ephemeral_containers = from_value(json!([{"name": "debug"}])).unwrap(),
            5 => self
                .seen
                .runtime
                .sandboxes
                .iter_mut()
                .for_each(|s| s.ready = false),
            6 => self.exit(0, |c| c.name == name),
            7 => self.exit(1, |c| c.name == name),
            8 => self.exit(42, |c| c.name == name),
            _ => self.complete_init_steps(),
        }
        self.seen.note_update(&old, &self.pod);
    }

    fn complete_init_steps(&mut self) {
        let steps = pod::init_containers(&self.pod)
            .iter()
            .filter(|c| !pod::is_sidecar(c));
        let names: Vec<String> = steps.map(|c| c.name.clone()).collect();
        self.exit(0, |c| names.contains(&c.name));
    }

    fn exit(&mut self, code: i32, which: impl Fn(&ContainerSeen) -> bool) {
        for c in self
            .seen
            .runtime
            .containers
            .iter_mut()
            .filter(|c| c.state == Running && which(c))
        {
            (c.state, c.exit_code, c.finished_at) = (Exited, code, Some(self.now));
        }
    }

    /// Executes one plan, abandoning it before each action with probability `interrupt`. Returns whether the pod is idle.
    fn step(&mut self, interrupt: f64) -> bool {
        let plan = pod_actions(&self.pod, &self.seen, self.now);
        self.finished = plan.finished;
        for action in plan.actions.iter().filter(|_| !plan.finished) {
            if self.rng.random_bool(interrupt) {
                if let PodAction::StartContainer(start) = action {
                    self.create(start, Created);
                }
                break;
            }
            self.execute(action);
        }
        self.now += plan.retry_after.unwrap_or_default() + SignedDuration::from_secs(1);
        plan.finished || (plan.actions.is_empty() && plan.retry_after.is_none())
    }

    fn execute(&mut self, action: &PodAction) {
        match action {
            PodAction::KillPod { .. } => {
                self.exit(137, |_| true);
                self.seen
                    .runtime
                    .sandboxes
                    .iter_mut()
                    .for_each(|s| s.ready = false);
            }
            PodAction::CreateSandbox { attempt } => self.seen.runtime.put_sandbox(sandbox(*attempt, true)),
            PodAction::KillContainer { id, reason, .. } => {
                self.exit(137, |c| c.id == *id);
                self.seen.note_kill(&self.pod, id, *reason);
            }
            PodAction::StartContainer(start) => self.create(start, Running),
            PodAction::RestartAll => {
                self.exit(137, |c| c.name != "debug");
                self.seen.supersede_all(&self.pod);
            }
            PodAction::ResizePod => self.seen.applied_to_pod = pod::spec(&self.pod).resources.clone(),
            PodAction::ResizeContainer { id, name } => self.apply_resources(id, name),
        }
    }

    fn apply_resources(&mut self, id: &str, name: &str) {
        let resources = pod::find(&self.pod, name).unwrap().container.resources.clone();
        self.seen.applied.insert(id.into(), resources.unwrap_or_default());
    }

    fn create(&mut self, start: &Start, state: ContainerState) {
        let mut new = container(&start.name, start.restart_count, state, 0);
        let clashes = |c: &ContainerSeen| c.id == new.id || (c.name == new.name && c.state == Running);
        assert!(
            !self.seen.runtime.containers.iter().any(clashes),
            "seed {}",
            self.seed
        );
        new.sandbox_id = self.seen.runtime.ready_sandbox().unwrap().id.clone();
        new.hash = Some(container_hash::of(
            &pod::find(&self.pod, &start.name).unwrap().container,
        ));
        self.apply_resources(&new.id, &start.name);
        self.seen
            .restarts
            .extend(start.backoff.map(|backoff| (start.name.clone(), backoff)));
        self.seen.runtime.put_container(new);
    }

    fn assert_final_status(&mut self) {
        self.execute(&PodAction::KillPod { changed: false });
        let known = Known {
            stopped: true,
            ..Known::default()
        };
        let status = status::generate(&self.pod, &self.seen, &known, self.now);
        let context = format!("seed {}: {status:?}", self.seed);
        assert!(pod::is_terminal_phase(&status.phase.unwrap()), "{context}");
        let is_final = |c: ContainerStatus| {
            let state = c.state.unwrap();
            let never_reached = state
                .waiting
                .is_some_and(|w| w.reason.unwrap() == "PodInitializing");
            state.terminated.is_some() || never_reached
        };
        // As upstream, an ephemeral container that was never created stays waiting.
        let mut ephemeral = status.ephemeral_container_statuses;
        ephemeral
            .iter_mut()
            .for_each(|all| all.retain(|c| c.container_id.is_some()));
        let lists = [
            status.init_container_statuses,
            status.container_statuses,
            ephemeral,
        ];
        assert!(lists.into_iter().flatten().flatten().all(is_final), "{context}");
    }
}

fn seeds() -> std::ops::Range<u64> {
    0..std::env::var("KEELSON_SEEDS").map_or(1000, |count| count.parse().unwrap())
}

#[test]
fn pod_converges_to_its_spec_once_faults_stop() {
    for seed in seeds() {
        let mut model = Model::after_churn(seed);
        let settles = (0..30).any(|_| {
            model.complete_init_steps();
            model.finished || model.step(0.0)
        });
        assert!(settles, "seed {seed}");
        if model.finished {
            assert_ne!(pod::restart_policy(&model.pod), "Always", "seed {seed}");
            model.assert_final_status();
            continue;
        }
        assert!(!is_resizing(&model.pod, &model.seen), "seed {seed}");
        let sidecars = pod::init_containers(&model.pod)
            .iter()
            .filter(|c| pod::is_sidecar(c));
        for wanted in sidecars.chain(pod::containers(&model.pod)) {
            let found = model.seen.current(&wanted.name).unwrap();
            let is_right = match (found.state, restart::policy(&model.pod, wanted)) {
                (Running, _) => found.hash == Some(container_hash::of(wanted)),
                (Exited, "OnFailure") => found.exit_code == 0,
                (Exited, "Never") => true,
                _ => false,
            };
            assert!(is_right, "seed {seed}: {found:?}");
        }
    }
}

#[test]
fn pod_deleted_at_any_moment_reports_terminated_containers() {
    for seed in seeds() {
        let mut model = Model::after_churn(seed);
        model.pod.metadata.deletion_timestamp = Some(Time(model.now));
        model.assert_final_status();
    }
}
