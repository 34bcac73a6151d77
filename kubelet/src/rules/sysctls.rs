//! Checks a pod's sysctls against the safe list and `allowedUnsafeSysctls`. Pure; messages are upstream's.

use crate::rules::pod;
use crate::settings::unsafe_sysctls::namespace;
pub use crate::settings::unsafe_sysctls::normalized;
use k8s_openapi::api::core::v1::Pod;

/// Upstream's list; Pod Security's baseline allows the same.
const SAFE: [&str; 14] = [
    "kernel.shm_rmid_forced",
    "net.ipv4.ip_local_port_range",
    "net.ipv4.ip_local_reserved_ports",
    "net.ipv4.ip_unprivileged_port_start",
    "net.ipv4.ping_group_range",
    "net.ipv4.tcp_fin_timeout",
    "net.ipv4.tcp_keepalive_intvl",
    "net.ipv4.tcp_keepalive_probes",
    "net.ipv4.tcp_keepalive_time",
    "net.ipv4.tcp_notsent_lowat",
    "net.ipv4.tcp_rmem",
    "net.ipv4.tcp_slow_start_after_idle",
    "net.ipv4.tcp_syncookies",
    "net.ipv4.tcp_wmem",
];

/// Why a pod may not run with the settings it names.
pub fn forbidden(pod: &Pod, unsafe_patterns: &[String]) -> Option<String> {
    let spec = pod::spec(pod);
    let asked = spec.security_context.as_ref()?.sysctls.as_ref()?;
    asked.iter().find_map(|sysctl| {
        let name = normalized(&sysctl.name);
        let allowed =
            SAFE.contains(&name.as_str()) || unsafe_patterns.iter().any(|p| matches(&normalized(p), &name));
        match namespace(&name) {
            Some(space) if allowed => {
                let shared = if space == "IPC" {
                    spec.host_ipc
                } else {
                    spec.host_network
                };
                (shared == Some(true))
                    .then(|| format!("forbidden sysctl: {name:?} not allowed with host {space} enabled"))
            }
            _ => Some(format!("forbidden sysctl: {name:?} not allowlisted")),
        }
    })
}

fn matches(pattern: &str, name: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(beginning) => name.starts_with(beginning),
        None => pattern == name,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::unsafe_sysctls::check_patterns;
    use serde_json::json;

    fn refused(name: &str, host_network: bool, patterns: &[&str]) -> Option<String> {
        let sysctls = json!([{"name": name, "value": "1"}]);
        let pod = json!({"spec": {"containers": [], "hostNetwork": host_network,
            "securityContext": {"sysctls": sysctls}}});
        let patterns: Vec<String> = patterns.iter().map(|p| (*p).to_owned()).collect();
        forbidden(&serde_json::from_value(pod).unwrap(), &patterns)
    }

    #[test]
    fn unsafe_settings_need_the_operator() {
        assert_eq!(refused("net.ipv4.tcp_syncookies", false, &[]), None);
        assert_eq!(refused("kernel/shm_rmid_forced", true, &[]), None);
        assert_eq!(refused("kernel.msgmax", false, &["kernel.msg*"]), None);
        for (name, host_network, patterns, why) in [
            (
                "kernel.msgmax",
                false,
                &["kernel.sem"][..],
                "\"kernel.msgmax\" not allowlisted",
            ),
            (
                "vm.swappiness",
                false,
                &["vm.*"],
                "\"vm.swappiness\" not allowlisted",
            ),
            (
                "net.ipv4.tcp_rmem",
                true,
                &[],
                "\"net.ipv4.tcp_rmem\" not allowed with host Net enabled",
            ),
        ] {
            let expected = format!("forbidden sysctl: {why}");
            assert_eq!(refused(name, host_network, patterns), Some(expected));
        }
        assert!(check_patterns(&["net.*".into()]).is_ok() && check_patterns(&["vm.*".into()]).is_err());
    }

    #[test]
    fn patterns_may_be_written_with_slashes() {
        assert!(check_patterns(&["net/core/*".into()]).is_ok());
        assert_eq!(refused("net.core.somaxconn", false, &["net/core/*"]), None);
    }
}
