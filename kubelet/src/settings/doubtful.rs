//! Warnings for values that are not used as they are written.
//!
//! Upstream refuses them. They are not errors here, because earlier releases started with them.

use keelson_machinery::quantity::Quantity;

use super::file::added::Added;
use super::file::{self, KubeletConfiguration};

pub(super) fn warnings(file: &KubeletConfiguration, added: &Added) -> impl Iterator<Item = &'static str> {
    let age = |text: &Option<String>| file::duration("", text.as_deref()).ok().flatten();
    let ages = age(&file.image_minimum_gc_age).zip(age(&file.image_maximum_gc_age));
    let log_size = super::given(&file.container_log_max_size);
    let enforces = |level| is_enforced(file, level);
    let checks = [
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
            added.enable_system_log_query && file.enable_system_log_handler == Some(false),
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
    ];
    checks
        .into_iter()
        .filter_map(|(holds, warning)| holds.then_some(warning))
}

fn is_enforced(file: &KubeletConfiguration, level: &str) -> bool {
    let mut levels = file.enforce_node_allocatable.iter().flatten();
    levels.any(|one| one == level)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn of(document: Value) -> Vec<&'static str> {
        let added = Added::of(&document).unwrap();
        warnings(&file::decode(document).unwrap(), &added).collect()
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
}
