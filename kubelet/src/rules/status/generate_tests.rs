//! Tables: what the runtime shows and the phase, states and conditions that follow.

use super::*;
use crate::rules::runtime::state::{ContainerSeen, ContainerState, PodSeen, SandboxSeen};
use serde_json::{Value, json};

fn at(s: i64) -> Timestamp {
    Timestamp::from_second(s).unwrap()
}

fn pod(spec: Value) -> Pod {
    serde_json::from_value(
        json!({"metadata": {"name": "p", "namespace": "n", "uid": "u", "generation": 3}, "spec": spec}),
    )
    .unwrap()
}

fn container(name: &str, attempt: u32, state: ContainerState, exit_code: i32) -> ContainerSeen {
    ContainerSeen {
        id: format!("{name}-{attempt}"),
        name: name.into(),
        sandbox_id: "s".into(),
        attempt,
        state,
        created_at: Some(at(i64::from(attempt) + 1)),
        started_at: Some(at(1)),
        finished_at: Some(at(2)),
        exit_code,
        reason: String::new(),
        message: String::new(),
        image: "i".into(),
        image_id: "sha".into(),
        hash: None,
        log_path: String::new(),
        user: None,
    }
}

fn seen(containers: Vec<ContainerSeen>) -> Seen {
    let sandbox = SandboxSeen {
        id: "s".into(),
        attempt: 0,
        ready: true,
        created_at: 1,
        ips: vec!["10.0.0.9".into()],
        runtime_handler: String::new(),
    };
    let mut runtime = PodSeen {
        sandboxes: vec![sandbox],
        containers,
    };
    runtime.sort();
    Seen {
        runtime,
        ..Seen::default()
    }
}

#[test]
fn ephemeral_container_that_never_ran_stays_waiting_in_an_ended_pod() {
    let pod = pod(json!({"containers": [{"name": "c"}], "ephemeralContainers": [{"name": "debug"}]}));
    let known = Known {
        stopped: true,
        ..Known::default()
    };
    let seen = seen(vec![container("c", 0, ContainerState::Exited, 0)]);
    let status = json!(generate(&pod, &seen, &known, at(9)));
    assert!(
        status["ephemeralContainerStatuses"][0]["state"]
            .get("waiting")
            .is_some(),
        "{status}"
    );
}

#[test]
fn final_status_survives_the_removal_of_the_containers() {
    for exit_code in [0, 3] {
        let main = json!({"name": "c", "resources": {"requests": {"cpu": "1"}}});
        let mut pod =
            pod(json!({"restartPolicy": "Never", "initContainers": [{"name": "i"}], "containers": [main]}));
        let known = Known {
            stopped: true,
            ..Known::default()
        };
        let exited = |name, attempt, code| container(name, attempt, ContainerState::Exited, code);
        let seen = seen(vec![
            exited("i", 0, 0),
            exited("c", 0, 1),
            exited("c", 1, exit_code),
        ]);
        let mut before = generate(&pod, &seen, &known, at(9));
        pod.status = Some(before.clone());
        let mut after = generate(&pod, &Seen::default(), &known, at(99));
        // The first condition describes the sandbox.
        for status in [&mut before, &mut after] {
            status.conditions.as_mut().unwrap().remove(0);
        }
        assert_eq!(after, before);
    }
}

#[test]
fn clean_exit_during_a_sandbox_change_is_not_final() {
    let pod = pod(json!({"restartPolicy": "OnFailure", "containers": [{"name": "c"}]}));
    let mut seen = seen(vec![container("c", 0, ContainerState::Running, 0)]);
    seen.runtime.sandboxes[0].ready = false;
    let plan = crate::rules::plan::pod_actions(&pod, &seen, at(9));
    seen.note_sandbox_change(&pod, &plan.actions);
    let state = |seen: &Seen| {
        json!(generate(&pod, seen, &Known::default(), at(9)))["containerStatuses"][0]["state"].take()
    };
    assert!(state(&seen).get("running").is_some());

    seen.runtime
        .put_container(container("c", 0, ContainerState::Exited, 0));
    assert_eq!(state(&seen), json!({"waiting": {"reason": "ContainerCreating"}}));
}

#[test]
fn init_container_that_runs_again_stays_completed_unless_the_pod_always_restarts() {
    for (policy, state, phase) in [
        ("OnFailure", "terminated", "Running"),
        ("Always", "running", "Pending"),
    ] {
        let mut pod = pod(
            json!({"restartPolicy": policy, "initContainers": [{"name": "i"}], "containers": [{"name": "c"}]}),
        );
        let mut seen = seen(vec![
            container("i", 0, ContainerState::Exited, 0),
            container("c", 0, ContainerState::Exited, 1),
        ]);
        pod.status = Some(generate(&pod, &seen, &Known::default(), at(8)));
        seen.runtime
            .put_container(container("i", 1, ContainerState::Running, 0));
        let status = json!(generate(&pod, &seen, &Known::default(), at(9)));
        assert!(
            status["initContainerStatuses"][0]["state"].get(state).is_some(),
            "{status}"
        );
        assert_eq!(status["phase"], phase);
    }
}

#[test]
fn reports_containers_that_the_runtime_lost() {
    for (policy, is_final) in [("Always", false), ("Never", true)] {
        let mut pod = pod(json!({"restartPolicy": policy, "containers": [{"name": "c"}]}));
        let running = json!({"name": "c", "containerID": "cri-o://a", "state": {"running": {}}});
        pod.status =
            serde_json::from_value(json!({"phase": "Running", "containerStatuses": [running]})).unwrap();
        let status = json!(generate(&pod, &Seen::default(), &Known::default(), at(9)));
        let container = &status["containerStatuses"][0];
        let ended = &container[if is_final { "state" } else { "lastState" }];
        assert_eq!(ended["terminated"]["exitCode"], 137, "{policy}");
        assert_eq!(container["containerID"], "cri-o://a");
        assert_ne!(status["phase"], "Pending");
    }
}

#[test]
fn lost_init_and_ephemeral_containers_end() {
    let spec = json!({"restartPolicy": "Never", "initContainers": [{"name": "i"}], "containers": [{"name": "c"}],
        "ephemeralContainers": [{"name": "e"}]});
    for (list, name) in [
        ("initContainerStatuses", "i"),
        ("ephemeralContainerStatuses", "e"),
    ] {
        let mut pod = pod(spec.clone());
        let running = json!({"name": name, "containerID": "cri-o://a", "state": {"running": {}}});
        pod.status = serde_json::from_value(json!({list: [running]})).unwrap();
        let status = json!(generate(&pod, &Seen::default(), &Known::default(), at(9)));
        assert_eq!(status[list][0]["state"]["terminated"]["exitCode"], 137, "{list}");
    }
}

#[test]
fn removed_init_container_succeeded_if_a_later_one_exists() {
    let mut pod = pod(
        json!({"restartPolicy": "Never", "initContainers": [{"name": "i"}], "containers": [{"name": "c"}]}),
    );
    let outdated = json!({"name": "i", "containerID": "containerd://a", "state": {"running": {}}});
    pod.status = serde_json::from_value(json!({"initContainerStatuses": [outdated]})).unwrap();
    let seen = seen(vec![container("c", 0, ContainerState::Running, 0)]);
    assert!(!crate::rules::plan::pod_actions(&pod, &seen, at(9)).finished);
    let status = json!(generate(&pod, &seen, &Known::default(), at(9)));
    assert_eq!(
        status["initContainerStatuses"][0]["state"]["terminated"]["exitCode"],
        0
    );
    assert_eq!(status["phase"], "Running");
}

fn line(status: &PodStatus) -> String {
    let conditions: Vec<String> = status
        .conditions
        .iter()
        .flatten()
        .filter(|c| c.status == "True")
        .map(|c| c.type_.clone())
        .collect();
    format!(
        "{} [{}]",
        status.phase.as_deref().unwrap_or_default(),
        conditions.join(" ")
    )
}

fn check(spec: Value, containers: Vec<ContainerSeen>, stopped: bool, want: &str) -> PodStatus {
    let known = Known {
        stopped,
        runtime_name: "containerd".into(),
        ..Known::default()
    };
    let status = generate(&pod(spec), &seen(containers), &known, at(50));
    assert_eq!(line(&status), want);
    status
}

#[test]
fn phases_and_conditions() {
    use ContainerState::*;
    let spec = |policy: &str| json!({"restartPolicy": policy, "containers": [{"name": "c", "image": "i"}]});
    let up = "PodReadyToStartContainers Initialized Ready ContainersReady PodScheduled";
    check(
        spec("Always"),
        vec![],
        false,
        "Pending [PodReadyToStartContainers Initialized PodScheduled]",
    );
    let status = check(
        spec("Always"),
        vec![container("c", 0, Running, 0)],
        false,
        &format!("Running [{up}]"),
    );
    assert_eq!(status.pod_ip.as_deref(), Some("10.0.0.9"));
    assert_eq!(status.observed_generation, Some(3));
    let c = &status.container_statuses.unwrap()[0];
    assert_eq!(
        (c.container_id.as_deref(), c.ready, c.started),
        (Some("containerd://c-0"), true, Some(true))
    );
    check(
        spec("Always"),
        vec![container("c", 0, Exited, 1)],
        false,
        "Running [PodReadyToStartContainers Initialized PodScheduled]",
    );
    // As upstream, a pod that was never reported as running keeps its phase until it has stopped.
    check(
        spec("Never"),
        vec![container("c", 0, Exited, 0)],
        false,
        "Pending [PodReadyToStartContainers Initialized PodScheduled]",
    );
    check(
        spec("Never"),
        vec![container("c", 0, Exited, 0)],
        true,
        "Succeeded [PodReadyToStartContainers Initialized PodScheduled]",
    );
    check(
        spec("Never"),
        vec![container("c", 0, Exited, 1)],
        true,
        "Failed [PodReadyToStartContainers Initialized PodScheduled]",
    );
}

#[test]
fn init_containers_hold_the_pod_pending() {
    use ContainerState::*;
    let spec = json!({"initContainers": [{"name": "a"}], "containers": [{"name": "c"}]});
    let status = check(
        spec.clone(),
        vec![container("a", 0, Running, 0)],
        false,
        "Pending [PodReadyToStartContainers PodScheduled]",
    );
    let waiting = status.container_statuses.unwrap()[0]
        .state
        .clone()
        .unwrap()
        .waiting
        .unwrap();
    assert_eq!(waiting.reason.as_deref(), Some("PodInitializing"));
    check(
        spec,
        vec![container("a", 0, Exited, 0), container("c", 0, Running, 0)],
        false,
        "Running [PodReadyToStartContainers Initialized Ready ContainersReady PodScheduled]",
    );
}

#[test]
fn a_crash_loop_shows_why_it_waits_and_how_it_ended() {
    let mut known = Known {
        runtime_name: "containerd".into(),
        ..Known::default()
    };
    known.waiting.insert(
        "c".into(),
        crate::rules::plan::actions::Waiting {
            reason: "CrashLoopBackOff".into(),
            message: "back-off 10s".into(),
        },
    );
    let s = seen(vec![container("c", 1, ContainerState::Exited, 7)]);
    let status = generate(&pod(json!({"containers": [{"name": "c"}]})), &s, &known, at(50));
    let c = &status.container_statuses.unwrap()[0];
    assert_eq!(c.restart_count, 1);
    assert_eq!(
        c.state.clone().unwrap().waiting.unwrap().reason.as_deref(),
        Some("CrashLoopBackOff")
    );
    assert_eq!(c.last_state.clone().unwrap().terminated.unwrap().exit_code, 7);
    assert_eq!(status.phase.as_deref(), Some("Running"));
}

#[test]
fn a_refused_pod_fails_with_its_reason() {
    let known = Known {
        failed: Some(("NodePorts".into(), "m".into())),
        stopped: true,
        ..Known::default()
    };
    let status = generate(
        &pod(json!({"containers": [{"name": "c"}]})),
        &Seen::default(),
        &known,
        at(50),
    );
    assert_eq!(
        (status.phase.as_deref(), status.reason.as_deref()),
        (Some("Failed"), Some("NodePorts"))
    );
    assert_eq!(status.container_statuses, None);
    // A kubelet that starts later only knows the API server's copy; it adds nothing to it.
    let mut refused = pod(json!({"containers": [{"name": "c"}]}));
    refused.status = Some(status.clone());
    let again = generate(&refused, &Seen::default(), &Known::default(), at(90));
    assert_eq!(
        (again.container_statuses, again.conditions, again.reason),
        (None, None, status.reason)
    );
}

#[test]
fn resize_is_in_progress_until_the_container_has_the_new_resources() {
    let cpu = |amount| json!({"requests": {"cpu": amount}});
    let pod = pod(json!({"containers": [{"name": "c", "resources": cpu("2")}]}));
    let mut seen = seen(vec![container("c", 0, ContainerState::Running, 0)]);
    for (applied, in_progress) in [("1", true), ("2", false)] {
        seen.applied
            .insert("c-0".into(), serde_json::from_value(cpu(applied)).unwrap());
        let status = generate(&pod, &seen, &Known::default(), at(50));
        assert_eq!(line(&status).contains("PodResizeInProgress"), in_progress);
        assert_eq!(
            json!(status.container_statuses.unwrap()[0].resources),
            cpu(applied)
        );
    }
}

#[test]
fn sorts_containers_by_name_and_shares_the_message_limit() {
    let containers = ["d", "c", "b", "a"].map(|name| json!({"name": name}));
    let mut ended = container("a", 0, ContainerState::Exited, 1);
    ended.message = "x".repeat(4096);
    let pod = pod(json!({"containers": containers}));
    let status = json!(generate(&pod, &seen(vec![ended]), &Known::default(), at(9)));
    let first = &status["containerStatuses"][0];
    assert_eq!(first["name"], "a");
    assert_eq!(
        first["state"]["terminated"]["message"].as_str().unwrap().len(),
        3072
    );
}

#[test]
fn host_network_pod_has_its_address_before_its_sandbox() {
    let known = Known {
        host_ips: vec!["192.0.2.1".into()],
        ..Known::default()
    };
    let pod = pod(json!({"hostNetwork": true, "containers": [{"name": "c"}]}));
    let status = generate(&pod, &Seen::default(), &known, at(9));
    assert_eq!(status.pod_ip.as_deref(), Some("192.0.2.1"));
}

#[test]
fn reports_no_reason_before_the_pod_has_failed() {
    let known = Known {
        failed: Some(("UnexpectedAdmissionError".into(), "m".into())),
        ..Known::default()
    };
    let pod = pod(json!({"containers": [{"name": "c"}]}));
    let status = generate(&pod, &Seen::default(), &known, at(9));
    assert_eq!(status.phase.as_deref(), Some("Pending"));
    assert_eq!((status.reason, status.message), (None, None));
}

#[test]
fn rejected_pod_has_no_host_address() {
    let known = Known {
        host_ips: vec!["192.0.2.1".into()],
        failed: Some(("NodeAffinity".into(), String::new())),
        ..Known::default()
    };
    let status = generate(
        &pod(json!({"containers": [{"name": "c"}]})),
        &Seen::default(),
        &known,
        at(9),
    );
    assert_eq!((status.host_ip, status.host_ips), (None, None));
}

#[test]
fn termination_message_outlives_its_file() {
    let mut pod = pod(json!({"restartPolicy": "Never", "containers": [{"name": "c"}]}));
    let mut ended = container("c", 0, ContainerState::Exited, 0);
    let without_file = seen(vec![ended.clone()]);
    ended.message = "done".into();
    pod.status = Some(generate(&pod, &seen(vec![ended]), &Known::default(), at(9)));
    let status = json!(generate(&pod, &without_file, &Known::default(), at(10)));
    assert_eq!(
        status["containerStatuses"][0]["state"]["terminated"]["message"],
        "done"
    );
}

fn pod_with_totals() -> Pod {
    pod(
        json!({"overhead": {"cpu": "10m", "memory": "1Mi"}, "containers": [
            {"name": "a", "resources": {"requests": {"cpu": "1", "ephemeral-storage": "1Gi"},
                "limits": {"cpu": "2", "memory": "8Mi"}}},
            {"name": "b", "resources": {"requests": {"cpu": "500m", "memory": "4Mi"}, "limits": {"memory": "8Mi"}}},
        ]}),
    )
}

fn both_running() -> Seen {
    seen(
        ["a", "b"]
            .map(|name| container(name, 0, ContainerState::Running, 0))
            .into(),
    )
}

#[test]
fn pod_without_pod_level_resources_reports_its_totals() {
    let [pending, running] = [seen(vec![]), both_running()]
        .map(|seen| generate(&pod_with_totals(), &seen, &Known::default(), at(9)));
    let requests = json!({"cpu": "1510m", "memory": "5Mi", "ephemeral-storage": "1Gi"});
    assert_eq!(json!(running.allocated_resources), requests);
    assert_eq!(
        json!(pending.resources),
        json!({"requests": requests, "limits": {"cpu": "2010m", "memory": "17Mi"}})
    );
    let patch = crate::rules::status::patch::render("u", &pending, &running).unwrap();
    assert_eq!(
        patch["status"]["resources"],
        json!({"requests": {"cpu": "1510m", "memory": "5Mi", "ephemeral-storage": null},
            "limits": {"cpu": null, "memory": "17Mi"}})
    );
}

#[test]
fn totals_change_only_once_a_resize_is_applied() {
    let mut seen = both_running();
    let before = serde_json::from_value(json!({"requests": {"cpu": "100m"}})).unwrap();
    seen.applied.insert("a-0".into(), before);
    let status = json!(generate(&pod_with_totals(), &seen, &Known::default(), at(9)));
    assert_eq!(status["allocatedResources"]["cpu"], "1510m");
    assert_eq!(status["resources"]["requests"]["cpu"], "610m");
}

#[test]
fn restarted_kubelet_finds_the_pod_level_resources_in_the_totals() {
    let with_limits = |limits: Value| {
        let mut pod = pod_with_totals();
        pod.spec.as_mut().unwrap().resources = serde_json::from_value(json!({"limits": limits})).unwrap();
        pod
    };
    let given = with_limits(json!({"memory": "32Mi"}));
    let mut seen = both_running();
    seen.applied_to_pod.clone_from(&pod::spec(&given).resources);
    for mut wanted in [given.clone(), with_limits(json!({"memory": "33Mi", "cpu": "4"}))] {
        wanted.status = Some(generate(&given, &seen, &Known::default(), at(9)));
        assert_eq!(crate::rules::allocation::remembered(&wanted).spec, given.spec);
    }
}

#[test]
fn removed_init_container_succeeded_without_an_earlier_status() {
    let pod = pod(json!({"initContainers": [{"name": "i"}], "containers": [{"name": "c"}]}));
    let seen = seen(vec![container("c", 0, ContainerState::Running, 0)]);
    let status = json!(generate(&pod, &seen, &Known::default(), at(9)));
    assert_eq!(status["phase"], "Running");
    assert_eq!(
        status["initContainerStatuses"][0]["state"]["terminated"]["reason"],
        "Completed"
    );
}

#[test]
fn clean_exit_succeeds_after_a_preemption_only() {
    for (reason, exit_code, expected) in [
        ("Preempting", 0, ("Succeeded", None)),
        ("Preempting", 143, ("Failed", Some("Preempting"))),
        ("Evicted", 0, ("Failed", Some("Evicted"))),
        ("DeadlineExceeded", 0, ("Failed", Some("DeadlineExceeded"))),
    ] {
        let pod = pod(json!({"containers": [{"name": "c"}]}));
        let known = Known {
            stopped: true,
            failed: Some((reason.into(), String::new())),
            ..Known::default()
        };
        let seen = seen(vec![container("c", 0, ContainerState::Exited, exit_code)]);
        let status = generate(&pod, &seen, &known, at(9));
        assert_eq!(
            (status.phase.as_deref().unwrap(), status.reason.as_deref()),
            expected
        );
    }
}

#[test]
fn disruption_is_reported_once_the_pod_has_stopped() {
    let pod = pod(json!({"containers": [{"name": "c"}]}));
    for (stopped, state) in [(false, ContainerState::Running), (true, ContainerState::Exited)] {
        let known = Known {
            failed: Some(("Preempting".into(), "no room".into())),
            disrupted: Some("no room".into()),
            stopped,
            ..Known::default()
        };
        let status = generate(&pod, &seen(vec![container("c", 0, state, 137)]), &known, at(9));
        let mut conditions = status.conditions.iter().flatten();
        assert_eq!(conditions.any(|one| one.type_ == "DisruptionTarget"), stopped);
    }
}
