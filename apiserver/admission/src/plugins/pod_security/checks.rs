//! The checks that make up each level and version of the Pod Security Standards.

use serde_json::Value;

use super::names::is_windows;
use super::policy::{Level, Standard};
use super::{baseline, restricted};

/// Something a pod does that a standard forbids.
pub struct Violation {
    pub reason: &'static str,
    detail: String,
}

pub fn violation(reason: &'static str, detail: String) -> Option<Violation> {
    Some(Violation { reason, detail })
}

/// The violations of a pod or pod template, in upstream's order.
pub fn violations(Standard { level, minor }: Standard, pod: &Value) -> Vec<Violation> {
    if level == Level::Privileged {
        return Vec::new();
    }
    let (metadata, spec) = (&pod["metadata"], &pod["spec"]);
    let restricted_since = |first: u32| level == Level::Restricted && minor >= first;
    let linux = minor < 25 || !is_windows(spec);
    let host_users = minor < 35 || spec["hostUsers"] != false;
    // A restricted check replaces the baseline check of the same field.
    let checks: &[(bool, &dyn Fn() -> Option<Violation>)] = &[
        (true, &|| baseline::app_armor(metadata, spec)),
        (!restricted_since(22), &|| baseline::capabilities(spec)),
        (true, &|| baseline::host_namespaces(spec)),
        (!restricted_since(0), &|| baseline::host_path_volumes(spec)),
        (true, &|| baseline::host_ports(spec)),
        (minor >= 34, &|| baseline::host_probes(spec)),
        (true, &|| baseline::privileged(spec)),
        (!restricted_since(35) && host_users, &|| {
            baseline::proc_mount(spec)
        }),
        (true, &|| baseline::se_linux(spec, minor)),
        (minor < 19, &|| baseline::seccomp_annotations(metadata, spec)),
        (minor >= 19 && !restricted_since(19), &|| baseline::seccomp(spec)),
        (true, &|| baseline::sysctls(spec, minor)),
        (true, &|| baseline::host_process(spec)),
        (restricted_since(8) && linux, &|| {
            restricted::allow_privilege_escalation(spec)
        }),
        (restricted_since(22) && linux, &|| restricted::capabilities(spec)),
        (restricted_since(35), &|| baseline::proc_mount(spec)),
        (restricted_since(0), &|| restricted::volumes(spec)),
        (restricted_since(0) && host_users, &|| {
            restricted::run_as_non_root(spec)
        }),
        (restricted_since(23) && host_users, &|| {
            restricted::run_as_user(spec)
        }),
        (restricted_since(19) && linux, &|| restricted::seccomp(spec)),
    ];
    checks
        .iter()
        .filter(|(applies, _)| *applies)
        .filter_map(|(_, check)| check())
        .collect()
}

/// `PodSecurity "LEVEL:VERSION": REASON (DETAIL), ...`, or `None` if the pod complies.
pub fn report(standard: Standard, pod: &Value) -> Option<String> {
    let found = violations(standard, pod).into_iter();
    let texts: Vec<String> = found
        .map(|Violation { reason, detail }| format!("{reason} ({detail})"))
        .collect();
    (!texts.is_empty()).then(|| format!("PodSecurity \"{standard}\": {}", texts.join(", ")))
}
