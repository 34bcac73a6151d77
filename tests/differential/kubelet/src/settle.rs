//! Tells whether the kubelet still owes a pod something, however quiet the node is.

use serde_json::Value;

use crate::journal::Entry;
use crate::life::{is_plain_init, items, text};

pub fn is_pending(entry: &Entry) -> bool {
    let (pod, status) = (&entry.pod, &entry.pod["status"]);
    if pod.is_null() {
        return !entry.running_containers().is_empty();
    }
    if matches!(text(&status["phase"]), "Succeeded" | "Failed") {
        let is_held = !items(&pod["metadata"]["finalizers"]).is_empty();
        return pod["metadata"].get("deletionTimestamp").is_some() && !is_held;
    }
    if pod["metadata"].get("deletionTimestamp").is_some() || status.get("containerStatuses").is_none() {
        return true;
    }
    if pod["spec"]["activeDeadlineSeconds"] == 1 {
        return true;
    }
    // The driver has yet to end these.
    if entry.running_containers().iter().any(|name| is_plain_init(name)) {
        return true;
    }
    let lists = [
        ("initContainers", "initContainerStatuses"),
        ("containers", "containerStatuses"),
        ("ephemeralContainers", "ephemeralContainerStatuses"),
    ];
    lists.into_iter().any(|(list, statuses)| {
        items(&pod["spec"][list]).iter().any(|container| {
            let status = items(&status[statuses])
                .iter()
                .find(|it| it["name"] == container["name"]);
            let Some(status) = status else {
                return !entry.blocked;
            };
            let state = &status["state"];
            if let Some(waiting) = state.get("waiting") {
                // Upstream shows the reason for a failed start only at the next attempt.
                let is_unexplained =
                    matches!(text(&waiting["reason"]), "ContainerCreating" | "PodInitializing")
                        && has_failed(entry, list, text(&container["name"]));
                return !entry.blocked || is_unexplained || waiting["reason"] == "CrashLoopBackOff";
            }
            let latest = entry.instances.iter().rfind(|it| container["name"] == *it.name);
            let is_current = latest.is_some_and(|it| {
                text(&status["containerID"]).ends_with(&it.id) && it.running == state.get("running").is_some()
            });
            let exit_code = state["terminated"].get("exitCode");
            !is_current || exit_code.is_some_and(|code| restarts(pod, list, container, code))
        })
    })
}

fn has_failed(entry: &Entry, list: &str, name: &str) -> bool {
    let path = format!("spec.{list}{{{name}}}");
    let mut events = entry.events.values();
    events.any(|event| event["reason"] == "Failed" && event["involvedObject"]["fieldPath"] == *path)
}

fn restarts(pod: &Value, list: &str, container: &Value, code: &Value) -> bool {
    let matches_rule = items(&container["restartPolicyRules"]).iter().any(|rule| {
        items(&rule["exitCodes"]["values"]).contains(code) == (rule["exitCodes"]["operator"] == "In")
    });
    let own = container.get("restartPolicy");
    match text(own.unwrap_or(&pod["spec"]["restartPolicy"])) {
        _ if list == "ephemeralContainers" => false,
        _ if matches_rule => true,
        "Never" => false,
        "Always" if list == "containers" || own.is_some() => true,
        _ => code != 0,
    }
}
