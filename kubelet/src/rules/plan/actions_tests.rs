//! Tables for the planner: a spec, what the runtime shows, what must follow.

use super::*;
use crate::rules::runtime::state::SandboxSeen;
use serde_json::{Value, json};

fn at(s: i64) -> Timestamp {
    Timestamp::from_second(s).unwrap()
}

fn pod(spec: Value) -> Pod {
    serde_json::from_value(json!({"metadata": {"name": "p", "namespace": "n", "uid": "u"}, "spec": spec}))
        .unwrap()
}

fn one(policy: &str) -> Pod {
    pod(json!({"restartPolicy": policy, "containers": [{"name": "c", "image": "i"}]}))
}

pub(in crate::rules::plan) fn sandbox(attempt: u32, ready: bool) -> SandboxSeen {
    SandboxSeen {
        id: format!("s{attempt}"),
        attempt,
        ready,
        created_at: i64::from(attempt),
        ips: vec!["10.0.0.2".into()],
        runtime_handler: String::new(),
    }
}

pub(in crate::rules::plan) fn container(
    name: &str,
    attempt: u32,
    state: ContainerState,
    exit_code: i32,
) -> ContainerSeen {
    ContainerSeen {
        id: format!("{name}-{attempt}"),
        name: name.into(),
        sandbox_id: "s0".into(),
        attempt,
        state,
        created_at: Some(at(1 + i64::from(attempt))),
        started_at: Some(at(1 + i64::from(attempt))),
        finished_at: (state == ContainerState::Exited).then(|| at(100)),
        exit_code,
        reason: String::new(),
        message: String::new(),
        image: "i".into(),
        image_id: String::new(),
        hash: None,
        log_path: String::new(),
        user: None,
    }
}

fn seen(sandboxes: Vec<SandboxSeen>, containers: Vec<ContainerSeen>) -> Seen {
    let mut runtime = PodSeen {
        sandboxes,
        containers,
    };
    runtime.sort();
    Seen {
        runtime,
        ..Seen::default()
    }
}

/// A plan in one line.
fn text(plan: &PodPlan) -> String {
    let mut words: Vec<String> = plan
        .actions
        .iter()
        .map(|a| match a {
            PodAction::KillPod { .. } => "kill-pod".into(),
            PodAction::RestartAll => "restart-all".into(),
            PodAction::ResizePod => "resize-pod".into(),
            PodAction::CreateSandbox { attempt } => format!("sandbox:{attempt}"),
            PodAction::KillContainer { name, reason, .. } => format!("kill:{name}:{reason:?}"),
            PodAction::StartContainer(s) => format!("start:{}:{}", s.name, s.restart_count),
            PodAction::ResizeContainer { name, .. } => format!("resize:{name}"),
        })
        .collect();
    words.extend(
        plan.waiting
            .iter()
            .map(|(name, w)| format!("wait:{name}:{}", w.reason)),
    );
    if plan.finished {
        words.push("finished".into());
    }
    words.join(" ")
}

fn check(pod: &Pod, seen: Seen, want: &str) {
    assert_eq!(text(&pod_actions(pod, &seen, at(101))), want, "{seen:?}");
}

#[test]
fn restart_policy_applies_after_the_runtime_lost_its_containers() {
    for (policy, state, want) in [
        ("Never", json!({"running": {}}), "finished"),
        ("Never", json!({"waiting": {}}), "sandbox:0 start:c:3"),
        ("OnFailure", json!({"running": {}}), "sandbox:0 start:c:3"),
        ("OnFailure", json!({"terminated": {"exitCode": 0}}), "finished"),
        (
            "Always",
            json!({"terminated": {"exitCode": 0}}),
            "sandbox:0 start:c:3",
        ),
    ] {
        let mut pod = one(policy);
        let status = json!({"name": "c", "containerID": "cri-o://a", "restartCount": 2, "state": state});
        pod.status = serde_json::from_value(json!({"containerStatuses": [status]})).unwrap();
        check(&pod, Seen::default(), want);
    }
}

#[test]
fn restart_policy_applies_to_lost_init_containers() {
    let (running, exited) = (
        json!({"running": {}}),
        |code| json!({"terminated": {"exitCode": code}}),
    );
    for (policy, own_policy, state, finished) in [
        ("Never", None, running.clone(), true),
        ("Never", None, exited(1), true),
        ("Never", None, exited(0), false),
        ("Never", Some("Always"), running.clone(), false),
        ("OnFailure", None, running.clone(), false),
    ] {
        let mut pod = one(policy);
        let init = json!([{"name": "i", "restartPolicy": own_policy}]);
        pod.spec.as_mut().unwrap().init_containers = serde_json::from_value(init).unwrap();
        let status = json!({"name": "i", "containerID": "cri-o://a", "state": state});
        pod.status = serde_json::from_value(json!({"initContainerStatuses": [status]})).unwrap();
        let plan = pod_actions(&pod, &Seen::default(), at(101));
        assert_eq!(
            (plan.finished, plan.actions.is_empty()),
            (finished, finished),
            "{policy} {state}"
        );
    }
}

#[test]
fn a_pod_from_nothing_to_running() {
    use ContainerState::*;
    check(&one("Always"), seen(vec![], vec![]), "sandbox:0 start:c:0");
    check(&one("Always"), seen(vec![sandbox(0, true)], vec![]), "start:c:0");
    check(
        &one("Always"),
        seen(vec![sandbox(0, true)], vec![container("c", 0, Running, 0)]),
        "",
    );
}

#[test]
fn ended_containers_follow_the_policy() {
    use ContainerState::*;
    for (policy, code, want) in [
        ("Always", 0, "start:c:1"),
        ("Always", 1, "start:c:1"),
        ("OnFailure", 0, "finished"),
        ("OnFailure", 1, "start:c:1"),
        ("Never", 0, "finished"),
        ("Never", 1, "finished"),
    ] {
        check(
            &one(policy),
            seen(vec![sandbox(0, true)], vec![container("c", 0, Exited, code)]),
            want,
        );
    }
}

#[test]
fn a_dead_sandbox_is_replaced_unless_the_pod_is_done() {
    use ContainerState::*;
    let dead = |policy: &str, code| {
        (
            one(policy),
            seen(vec![sandbox(0, false)], vec![container("c", 0, Exited, code)]),
        )
    };
    for (policy, code, want) in [
        ("Always", 137, "kill-pod sandbox:1 start:c:1"),
        ("OnFailure", 0, "finished"),
        ("OnFailure", 137, "kill-pod sandbox:1 start:c:1"),
        ("Never", 137, "finished"),
    ] {
        let (pod, seen) = dead(policy, code);
        check(&pod, seen, want);
    }
    check(
        &one("Always"),
        seen(vec![sandbox(0, true), sandbox(1, true)], vec![]),
        "kill-pod sandbox:2 start:c:0",
    );
}

#[test]
fn crash_loops_wait() {
    let mut s = seen(
        vec![sandbox(0, true)],
        vec![container("c", 1, ContainerState::Exited, 1)],
    );
    s.restarts.insert(
        "c".into(),
        Backoff {
            delay_s: 10,
            updated: at(90),
        },
    );
    let plan = pod_actions(&one("Always"), &s, at(101));
    assert_eq!(text(&plan), "wait:c:CrashLoopBackOff");
    assert_eq!(
        plan.waiting["c"].message,
        "back-off 10s restarting failed container=c pod=p_n(u)"
    );
    assert_eq!(plan.retry_after.unwrap().as_secs(), 9);
    assert_eq!(text(&pod_actions(&one("Always"), &s, at(110))), "start:c:2");
}

#[test]
fn init_containers_run_in_order_and_sidecars_stay() {
    use ContainerState::*;
    let p = pod(
        json!({"initContainers": [{"name": "a"}, {"name": "side", "restartPolicy": "Always"}, {"name": "b"}],
        "containers": [{"name": "c"}]}),
    );
    let s = |c| seen(vec![sandbox(0, true)], c);
    check(&p, seen(vec![], vec![]), "sandbox:0 start:a:0");
    check(&p, s(vec![container("a", 0, Running, 0)]), "");
    check(&p, s(vec![container("a", 0, Exited, 1)]), "start:a:1");
    check(&p, s(vec![container("a", 0, Exited, 0)]), "start:side:0");
    let a = container("a", 0, Exited, 0);
    check(
        &p,
        s(vec![a.clone(), container("side", 0, Running, 0)]),
        "start:b:0",
    );
    let side = container("side", 0, Running, 0);
    check(
        &p,
        s(vec![a.clone(), side.clone(), container("b", 0, Exited, 0)]),
        "start:c:0",
    );
    check(
        &p,
        s(vec![side.clone(), container("b", 0, Exited, 0)]),
        "start:c:0",
    );
    let all = vec![
        a,
        container("side", 0, Exited, 1),
        container("b", 0, Exited, 0),
        container("c", 0, Running, 0),
    ];
    check(&p, s(all), "start:side:1");
    let never = pod(
        json!({"restartPolicy": "Never", "initContainers": [{"name": "a"}], "containers": [{"name": "c"}]}),
    );
    check(&never, s(vec![container("a", 0, Exited, 1)]), "finished");
}

#[test]
fn kill_messages_name_a_sidecar_as_an_init_container() {
    let sidecar = json!({"name": "side", "restartPolicy": "Always"});
    let pod = pod(json!({"initContainers": [sidecar], "containers": [{"name": "c"}]}));
    for (id, expected) in [
        ("side-0", "Init container side failed liveness probe"),
        ("c-0", "Container c failed liveness probe, will be restarted"),
    ] {
        let running = ["side", "c"].map(|name| container(name, 0, ContainerState::Running, 0));
        let mut seen = seen(vec![sandbox(0, true)], running.into());
        seen.probes.entry(id.into()).or_default().live = Some(false);
        let actions = pod_actions(&pod, &seen, at(101)).actions;
        assert!(
            matches!(&actions[..], [PodAction::KillContainer { message, .. }] if message == expected),
            "{actions:?}"
        );
    }
}

#[test]
fn failed_probes_and_changed_definitions_kill() {
    let mut s = seen(
        vec![sandbox(0, true)],
        vec![container("c", 0, ContainerState::Running, 0)],
    );
    s.probes.insert(
        "c-0".into(),
        Verdicts {
            live: Some(false),
            ..Verdicts::default()
        },
    );
    check(&one("Always"), s.clone(), "kill:c:Liveness");
    s.probes.insert(
        "c-0".into(),
        Verdicts {
            started: Some(false),
            ..Verdicts::default()
        },
    );
    check(&one("Always"), s.clone(), "kill:c:Startup");
    s.probes.clear();
    s.runtime.containers[0].hash = Some(1);
    check(&one("Always"), s, "kill:c:Changed");
}

#[test]
fn failed_starts_wait_for_their_time() {
    let mut s = seen(vec![sandbox(0, true)], vec![]);
    s.retry_at.insert("c".into(), at(111));
    let plan = pod_actions(&one("Always"), &s, at(101));
    assert_eq!(
        (text(&plan).as_str(), plan.retry_after.unwrap().as_secs()),
        ("", 10)
    );
    let mut s = seen(vec![], vec![]);
    s.sandbox_retry_at = Some(at(105));
    assert_eq!(
        pod_actions(&one("Always"), &s, at(101))
            .retry_after
            .unwrap()
            .as_secs(),
        4
    );
}

#[test]
fn exit_code_rules_beat_the_policy() {
    let p = pod(
        json!({"restartPolicy": "Never", "containers": [{"name": "c", "restartPolicy": "Never",
        "restartPolicyRules": [{"action": "Restart", "exitCodes": {"operator": "In", "values": [42]}}]}]}),
    );
    let s = |code| {
        seen(
            vec![sandbox(0, true)],
            vec![container("c", 0, ContainerState::Exited, code)],
        )
    };
    check(&p, s(42), "start:c:1");
    check(&p, s(1), "finished");
}

#[test]
fn a_running_container_gets_the_resources_of_its_definition() {
    let spec = |memory: &str| {
        pod(json!({"containers": [{
            "name": "c", "image": "i", "resources": {"limits": {"cpu": "2", "memory": memory}},
            "resizePolicy": [{"resourceName": "memory", "restartPolicy": "RestartContainer"}],
        }]}))
    };
    let applied =
        |cpu: &str| serde_json::from_value(json!({"limits": {"cpu": cpu, "memory": "1Gi"}})).unwrap();
    let mut seen = seen(
        vec![sandbox(0, true)],
        vec![container("c", 0, ContainerState::Running, 0)],
    );
    seen.applied.insert("c-0".into(), applied("2000m"));
    check(&spec("1Gi"), seen.clone(), "");
    seen.applied.insert("c-0".into(), applied("1"));
    check(&spec("1Gi"), seen.clone(), "resize:c");
    check(&spec("2Gi"), seen.clone(), "kill:c:Changed");
    // A failed resize is retried later.
    seen.retry_at.insert("c".into(), at(111));
    let plan = pod_actions(&spec("1Gi"), &seen, at(101));
    assert_eq!(
        (plan.actions, plan.retry_after),
        (vec![], Some(SignedDuration::from_secs(10)))
    );
}

#[test]
fn restart_all_rule_reruns_init_containers() {
    use ContainerState::*;
    let rule = json!({"action": "RestartAllContainers", "exitCodes": {"operator": "In", "values": [42]}});
    let containers = json!([{"name": "a", "restartPolicyRules": [rule]}, {"name": "b"}]);
    let pod =
        pod(json!({"restartPolicy": "Never", "initContainers": [{"name": "i"}], "containers": containers}));
    let instances = vec![
        container("i", 0, Exited, 0),
        container("a", 0, Exited, 42),
        container("b", 0, Exited, 0),
    ];
    let mut seen = seen(vec![sandbox(0, true)], instances);
    check(&pod, seen.clone(), "restart-all");
    seen.supersede_all(&pod);
    check(&pod, seen.clone(), "start:i:1");
    seen.runtime.put_container(container("i", 1, Exited, 0));
    check(&pod, seen, "start:a:1 start:b:1");
}

#[test]
fn retries_a_sandbox_that_could_not_be_stopped() {
    let mut seen = seen(vec![sandbox(0, false)], vec![]);
    seen.sandbox_retry_at = Some(at(105));
    let held = pod_actions(&one("Always"), &seen, at(101));
    assert_eq!(held.retry_after, Some(SignedDuration::from_secs(4)));
    assert_eq!(
        text(&pod_actions(&one("Always"), &seen, at(105))),
        "kill-pod sandbox:1 start:c:0"
    );
}

#[test]
fn restarts_a_container_that_exits_cleanly_when_a_probe_kills_it() {
    let stopped = |policy, reason| {
        let mut seen = seen(
            vec![sandbox(0, true)],
            vec![container("c", 0, ContainerState::Exited, 0)],
        );
        seen.probes.entry("c-0".into()).or_default().live = Some(false);
        if let Some(reason) = reason {
            seen.note_kill(&one(policy), "c-0", reason);
        }
        seen
    };
    for reason in [KillReason::Liveness, KillReason::Startup].map(Some) {
        check(&one("Never"), stopped("Never", reason), "finished");
        let mut seen = stopped("OnFailure", reason);
        check(&one("OnFailure"), seen.clone(), "start:c:1");
        seen.restarts.insert(
            "c".into(),
            Backoff {
                delay_s: 10,
                updated: at(90),
            },
        );
        for (previous_end, want) in [(85, "start:c:1"), (95, "wait:c:CrashLoopBackOff")] {
            let mut seen = seen.clone();
            seen.runtime.containers.push(ContainerSeen {
                id: "previous".into(),
                finished_at: Some(at(previous_end)),
                ..container("c", 0, ContainerState::Exited, 0)
            });
            check(&one("OnFailure"), seen, want);
        }
    }
    // The probe failed only because the container had finished.
    check(&one("OnFailure"), stopped("OnFailure", None), "finished");
}

#[test]
fn a_new_sandbox_does_not_end_a_back_off() {
    let mut seen = seen(
        vec![sandbox(0, false)],
        vec![container("c", 1, ContainerState::Exited, 1)],
    );
    let (delay_s, updated) = (10, at(90));
    seen.restarts.insert("c".into(), Backoff { delay_s, updated });
    check(&one("Always"), seen, "kill-pod sandbox:1 wait:c:CrashLoopBackOff");
}

#[test]
fn replacing_a_container_does_not_reopen_initialization() {
    let inits = json!([{"name": "i"}, {"name": "side", "restartPolicy": "Always"}]);
    let pod = pod(json!({"initContainers": inits, "containers": [{"name": "c"}]}));
    for (names, replaced, want) in [
        (&["side", "c"][..], "c-0", "start:side:1 start:c:1"),
        (&["c"], "c-0", "start:side:0 start:c:1"),
        (&["side"], "side-0", "start:side:1"),
    ] {
        let exited = names
            .iter()
            .map(|name| container(name, 0, ContainerState::Exited, 0));
        let mut seen = seen(vec![sandbox(0, true)], exited.collect());
        seen.note_kill(&pod, replaced, KillReason::Changed);
        check(&pod, seen, want);
    }
}

#[test]
fn failed_sidecar_does_not_hide_later_init_containers() {
    let inits = json!([{"name": "side", "restartPolicy": "Always"}, {"name": "i"}]);
    for (policy, code, want) in [
        ("Always", 1, "start:side:1 start:i:1"),
        ("Always", 0, "start:side:1 start:c:0"),
        ("Never", 1, "start:side:1 finished"),
    ] {
        let pod =
            pod(json!({"restartPolicy": policy, "initContainers": inits, "containers": [{"name": "c"}]}));
        let exited = vec![
            container("side", 0, ContainerState::Exited, 1),
            container("i", 0, ContainerState::Exited, code),
        ];
        check(&pod, seen(vec![sandbox(0, true)], exited), want);
    }
}

#[test]
fn restart_all_rule_applies_after_a_reboot() {
    let rule = json!({"action": "RestartAllContainers", "exitCodes": {"operator": "In", "values": [255]}});
    let containers = json!([{"name": "a", "restartPolicyRules": [rule]}, {"name": "b"}]);
    let pod = pod(json!({"restartPolicy": "Never", "containers": containers}));
    let rebooted = |code| {
        let exited = ["a", "b"].map(|name| container(name, 0, ContainerState::Exited, code));
        seen(vec![sandbox(0, false)], exited.into())
    };
    check(&pod, rebooted(137), "finished");
    let mut seen = rebooted(255);
    check(&pod, seen.clone(), "restart-all");
    seen.supersede_all(&pod);
    check(&pod, seen.clone(), "kill-pod sandbox:1 start:a:1 start:b:1");
    let (delay_s, updated) = (10, at(90));
    seen.restarts.insert("a".into(), Backoff { delay_s, updated });
    check(&pod, seen, "kill-pod sandbox:1 start:b:1 wait:a:CrashLoopBackOff");
}

#[test]
fn a_resize_ends_the_back_off_of_that_container_only() {
    let limited = |memory: &str| {
        let resized = json!({"name": "c", "resources": {"limits": {"memory": memory}}});
        pod(json!({"containers": [resized, {"name": "d"}]}))
    };
    let mut seen = Seen::default();
    let backoff = Backoff {
        delay_s: 300,
        updated: at(0),
    };
    seen.restarts
        .extend(["c", "d"].map(|name| (name.to_owned(), backoff)));
    seen.note_update(&limited("1Gi"), &limited("1024Mi"));
    assert_eq!(seen.restarts.len(), 2);
    seen.note_update(&limited("1Gi"), &limited("2Gi"));
    assert_eq!(Vec::from_iter(seen.restarts.keys()), ["d"]);
}
