//! Warnings for values that are not used as they are written.
//!
//! Upstream refuses them. They are not errors here, because earlier releases started with them.

use std::collections::HashSet;
use std::path::Path;

use k8s_openapi::api::core::v1::Taint;
use keelson_machinery::names;
use keelson_machinery::quantity::Quantity;
use serde_json::Value;

use super::file::{self, KubeletConfiguration};

/// `file` is the typed form of `document`.
pub(super) fn warnings(file: &KubeletConfiguration, document: &Value) -> impl Iterator<Item = &'static str> {
    let checks = ineffective(file).into_iter().chain(malformed(file, document));
    checks.filter_map(|(holds, warning)| holds.then_some(warning))
}

fn ineffective(file: &KubeletConfiguration) -> Vec<(bool, &'static str)> {
    let age = |text: &Option<String>| file::duration("", text.as_deref()).ok().flatten();
    let ages = age(&file.image_minimum_gc_age).zip(age(&file.image_maximum_gc_age));
    let log_size = super::given(&file.container_log_max_size);
    let enforces = |level| is_enforced(file, level);
    vec![
        (
            !matches!(
                file.authorization.mode.as_deref(),
                None | Some("" | "Webhook" | "AlwaysAllow")
            ),
            "authorization.mode is neither Webhook nor AlwaysAllow; using Webhook",
        ),
        (
            file.container_log_max_files.is_some_and(|files| files < 2),
            "containerLogMaxFiles is less than 2; using the default",
        ),
        (
            log_size.is_some_and(|size| Quantity::parse(&size).is_err()),
            "containerLogMaxSize is not a quantity such as 50Mi; using the default",
        ),
        (
            file.enable_system_log_query && file.enable_system_log_handler == Some(false),
            "enableSystemLogQuery has no effect without enableSystemLogHandler",
        ),
        (
            enforces("none") && enforces("pods"),
            "enforceNodeAllocatable: none has no effect beside pods",
        ),
        (
            file.cgroups_per_qos == Some(false) && enforces("pods"),
            "enforceNodeAllocatable has no effect without cgroupsPerQOS",
        ),
        (
            ages.is_some_and(|(min, max)| max <= min),
            "imageMaximumGCAge should be greater than imageMinimumGCAge",
        ),
        (
            file.serialize_image_pulls && file.max_parallel_image_pulls > Some(1),
            "maxParallelImagePulls has no effect with serializeImagePulls",
        ),
        (
            file.max_parallel_image_pulls == Some(0),
            "maxParallelImagePulls is 0; using the default",
        ),
        (
            file.node_status_max_images.is_some_and(|most| most < -1),
            "nodeStatusMaxImages is less than -1; reporting all images",
        ),
        (
            file.node_lease_duration_seconds.is_some_and(i32::is_negative),
            "nodeLeaseDurationSeconds is negative; using the default",
        ),
        (
            file.oom_score_adj
                .is_some_and(|score| !(-1000..=1000).contains(&score)),
            "oomScoreAdj has no effect outside -1000 to 1000",
        ),
        (
            !file.preloaded_images_verification_allowlist.is_empty()
                && file.image_pull_credentials_verification_policy != "NeverVerifyAllowlistedImages",
            "preloadedImagesVerificationAllowlist has no effect without the policy NeverVerifyAllowlistedImages",
        ),
    ]
}

fn malformed(file: &KubeletConfiguration, document: &Value) -> Vec<(bool, &'static str)> {
    let (mut levels, mut seen) = (file.enforce_node_allocatable.iter().flatten(), HashSet::new());
    let mut taints = file.register_with_taints.iter().flatten();
    let restart_period = super::given(&file.crash_loop_back_off.max_container_restart_period)
        .and_then(|text| file::duration("", Some(&text)).ok());
    vec![
        (
            restart_period == Some(None),
            "crashLoopBackOff.maxContainerRestartPeriod is 0; using the default",
        ),
        (
            restart_period
                .flatten()
                .is_some_and(|period| period.as_millis() > 300_000),
            "crashLoopBackOff.maxContainerRestartPeriod should be at most 5m",
        ),
        (
            levels.any(|level| !seen.insert(level)),
            "enforceNodeAllocatable repeats a level",
        ),
        (
            document["memoryThrottlingFactor"].as_f64() == Some(0.0),
            "memoryThrottlingFactor is 0, which counts as unset",
        ),
        (
            super::given(&file.pod_logs_dir).is_some_and(|path| !is_plain_path(&path)),
            "podLogsDir should be an absolute path of ASCII characters, without '..' and needless separators",
        ),
        (
            !file
                .preloaded_images_verification_allowlist
                .iter()
                .all(|one| is_repository_pattern(one)),
            "preloadedImagesVerificationAllowlist should hold repositories without a tag, or prefixes that end in /*",
        ),
        (
            taints.clone().any(|taint| taint.time_added.is_some()),
            "registerWithTaints should not set timeAdded",
        ),
        (
            !taints.all(is_valid_taint),
            "registerWithTaints has an invalid key, value or effect, so the API server will refuse the Node",
        ),
    ]
}

fn is_plain_path(path: &str) -> bool {
    let mut segments = path.split('/').skip(1);
    path == "/"
        || path.is_ascii()
            && Path::new(path).is_absolute()
            && !segments.any(|one| matches!(one, "" | "." | ".."))
}

fn is_repository_pattern(pattern: &str) -> bool {
    let prefix = pattern.strip_suffix("/*");
    // A colon before a slash belongs to the registry's port.
    let has_tag = prefix.is_none() && pattern.rsplit('/').next().is_some_and(|last| last.contains(':'));
    let name = prefix.unwrap_or(pattern);
    !has_tag
        && !name.is_empty()
        && name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "._-/:[]".contains(c))
}

fn is_valid_taint(taint: &Taint) -> bool {
    matches!(
        taint.effect.as_str(),
        "NoSchedule" | "PreferNoSchedule" | "NoExecute"
    ) && names::is_qualified_name(&taint.key).is_empty()
        && names::is_valid_label_value(taint.value.as_deref().unwrap_or_default()).is_empty()
}

fn is_enforced(file: &KubeletConfiguration, level: &str) -> bool {
    let mut levels = file.enforce_node_allocatable.iter().flatten();
    levels.any(|one| one == level)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn of(document: Value) -> Vec<&'static str> {
        warnings(&file::decode(document.clone()).unwrap(), &document).collect()
    }

    #[test]
    fn each_warning_names_its_field() {
        assert_eq!(
            of(json!({"containerLogMaxSize": "", "imageMaximumGCAge": "0s"})),
            [""; 0]
        );
        for (field, document) in [
            ("authorization", json!({"authorization": {"mode": "RBAC"}})),
            ("containerLogMaxFiles", json!({"containerLogMaxFiles": 1})),
            ("containerLogMaxSize", json!({"containerLogMaxSize": "50MB"})),
            (
                "enableSystemLogQuery",
                json!({"enableSystemLogQuery": true, "enableSystemLogHandler": false}),
            ),
            (
                "enforceNodeAllocatable",
                json!({"enforceNodeAllocatable": ["pods"], "cgroupsPerQOS": false}),
            ),
            (
                "imageMaximumGCAge",
                json!({"imageMaximumGCAge": "1h", "imageMinimumGCAge": "2h"}),
            ),
            (
                "maxParallelImagePulls",
                json!({"maxParallelImagePulls": 3, "serializeImagePulls": true}),
            ),
            (
                "nodeLeaseDurationSeconds",
                json!({"nodeLeaseDurationSeconds": -1}),
            ),
            (
                "enforceNodeAllocatable",
                json!({"enforceNodeAllocatable": ["none", "pods"]}),
            ),
            ("maxParallelImagePulls", json!({"maxParallelImagePulls": 0})),
            ("nodeStatusMaxImages", json!({"nodeStatusMaxImages": -5})),
            ("oomScoreAdj", json!({"oomScoreAdj": -2000})),
            (
                "preloadedImages",
                json!({"preloadedImagesVerificationAllowlist": ["a.test/*"]}),
            ),
        ] {
            let found = of(document);
            assert!(
                matches!(found[..], [only] if only.starts_with(field)),
                "{field}: {found:?}"
            );
        }
    }

    #[test]
    fn malformed_values_warn_and_their_sound_forms_do_not() {
        let taint = |key: &str, effect: &str| json!([{"key": key, "effect": effect}]);
        let period = |text: &str| json!({"maxContainerRestartPeriod": text});
        let dated = json!([{"key": "a", "effect": "NoExecute", "timeAdded": "2026-01-01T00:00:00Z"}]);
        let images = "preloadedImagesVerificationAllowlist";
        for (field, sound, malformed) in [
            ("crashLoopBackOff", period("9s"), period("0s")),
            ("crashLoopBackOff", period("5m"), period("300.5s")),
            ("enforceNodeAllocatable", json!(["pods"]), json!(["pods", "pods"])),
            ("memoryThrottlingFactor", json!(0.5), json!(0)),
            ("podLogsDir", json!("/a/b"), json!("/a/../b")),
            ("podLogsDir", json!("/a"), json!("a")),
            (images, json!(["r.test:5000/*"]), json!(["r.test/a*"])),
            (images, json!(["r.test:5000/a"]), json!(["r.test/a:1"])),
            ("registerWithTaints", taint("a", "NoExecute"), taint("a", "Never")),
            (
                "registerWithTaints",
                taint("a.test/b", "NoSchedule"),
                taint("a b", "NoSchedule"),
            ),
            ("registerWithTaints", json!([]), dated),
        ] {
            let policy = "NeverVerifyAllowlistedImages";
            let with = |value| of(json!({"imagePullCredentialsVerificationPolicy": policy, field: value}));
            assert_eq!(with(sound), [""; 0]);
            let found = with(malformed);
            assert!(
                matches!(found[..], [only] if only.starts_with(field)),
                "{field}: {found:?}"
            );
        }
    }
}
