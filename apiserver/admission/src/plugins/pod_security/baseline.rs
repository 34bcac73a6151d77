//! The checks of the baseline level, which prevents known privilege escalations.

use std::collections::HashSet;

use keelson_auth::pod_references::containers;
use serde_json::Value;

use super::checks::{Violation, violation};
use super::names::{containers_named, containers_where, plural, quoted, setters, unique};
use crate::value::{items, str_of};

const APP_ARMOR_PREFIX: &str = "container.apparmor.security.beta.kubernetes.io/";

pub fn app_armor(metadata: &Value, spec: &Value) -> Option<Violation> {
    let field = |holder: &Value| str_of(&holder["securityContext"]["appArmorProfile"]["type"]).to_owned();
    let bad = |profile: &str| !matches!(profile, "" | "RuntimeDefault" | "Localhost");
    let pod = bad(&field(spec));
    let names = containers_where(spec, |container| bad(&field(container)));
    let mut values = unique(
        containers(spec)
            .chain([spec])
            .map(field)
            .filter(|value| bad(value))
            .collect(),
    );
    let annotations = forbidden_annotations(metadata, |key| key.starts_with(APP_ARMOR_PREFIX), "");
    let mut who = vec![setters(pod, &names)];
    if !annotations.is_empty() {
        who.push(plural("annotation", "annotations", annotations.len()).to_owned());
    }
    who.retain(|setter| !setter.is_empty());
    values.extend(annotations);
    if values.is_empty() {
        return None;
    }
    let reason = plural(
        "forbidden AppArmor profile",
        "forbidden AppArmor profiles",
        values.len(),
    );
    violation(
        reason,
        format!(
            "{} must not set AppArmor profile type to {}",
            who.join(" and "),
            quoted(&values)
        ),
    )
}

/// `key="value"` for each selected annotation that names neither the default profile nor a local one.
fn forbidden_annotations(
    metadata: &Value,
    selects: impl Fn(&str) -> bool,
    default_alias: &str,
) -> Vec<String> {
    let allowed =
        |value: &str| value == default_alias || value == "runtime/default" || value.starts_with("localhost/");
    let annotations = metadata["annotations"].as_object().into_iter().flatten();
    let forbidden = annotations.filter(|(key, value)| selects(key) && !allowed(str_of(value)));
    unique(forbidden.map(|(key, value)| format!("{key}={value}")).collect())
}

/// Before v1.19 seccomp profiles were set by annotation.
pub fn seccomp_annotations(metadata: &Value, spec: &Value) -> Option<Violation> {
    let names: HashSet<&str> = containers(spec)
        .map(|container| str_of(&container["name"]))
        .collect();
    let selects = |key: &str| match key.strip_prefix("container.seccomp.security.alpha.kubernetes.io/") {
        Some(name) => names.contains(name),
        None => key == "seccomp.security.alpha.kubernetes.io/pod",
    };
    let found = forbidden_annotations(metadata, selects, "docker/default");
    if found.is_empty() {
        return None;
    }
    let noun = plural("annotation", "annotations", found.len());
    violation("seccompProfile", format!("forbidden {noun} {}", found.join(", ")))
}

pub fn host_namespaces(spec: &Value) -> Option<Violation> {
    let fields = ["hostNetwork", "hostPID", "hostIPC"].into_iter();
    let set: Vec<String> = fields
        .filter(|field| spec[field] == true)
        .map(|field| format!("{field}=true"))
        .collect();
    if set.is_empty() {
        None
    } else {
        violation("host namespaces", set.join(", "))
    }
}

pub fn host_path_volumes(spec: &Value) -> Option<Violation> {
    let volumes = items(&spec["volumes"]).filter(|volume| volume["hostPath"].is_object());
    let names: Vec<String> = volumes.map(|volume| str_of(&volume["name"]).to_owned()).collect();
    if names.is_empty() {
        return None;
    }
    let noun = plural("volume", "volumes", names.len());
    violation("hostPath volumes", format!("{noun} {}", quoted(&names)))
}

pub fn host_ports(spec: &Value) -> Option<Violation> {
    let of = |container: &Value| -> Vec<i64> {
        let ports = items(&container["ports"]).filter_map(|port| port["hostPort"].as_i64());
        ports.filter(|port| *port != 0).collect()
    };
    let names = containers_where(spec, |container| !of(container).is_empty());
    if names.is_empty() {
        return None;
    }
    let shown = unique(
        containers(spec)
            .flat_map(of)
            .map(|port| port.to_string())
            .collect(),
    );
    let verb = plural("uses", "use", names.len());
    let noun = plural("hostPort", "hostPorts", shown.len());
    violation(
        "hostPort",
        format!("{} {verb} {noun} {}", containers_named(&names), shown.join(", ")),
    )
}

pub fn host_probes(spec: &Value) -> Option<Violation> {
    let of = |container: &Value| -> Vec<String> {
        let probes = ["livenessProbe", "readinessProbe", "startupProbe"].map(|probe| &container[probe]);
        let hooks = ["postStart", "preStop"].map(|hook| &container["lifecycle"][hook]);
        let handlers = probes.into_iter().chain(hooks);
        let hosts = handlers.flat_map(|handler| [&handler["httpGet"]["host"], &handler["tcpSocket"]["host"]]);
        hosts
            .map(str_of)
            .filter(|host| !host.is_empty())
            .map(str::to_owned)
            .collect()
    };
    let names = containers_where(spec, |container| !of(container).is_empty());
    if names.is_empty() {
        return None;
    }
    let hosts = unique(containers(spec).flat_map(of).collect());
    let verb = plural("uses", "use", names.len());
    let noun = plural("host", "hosts", hosts.len());
    // Unlike the other checks, upstream sorts the names here.
    let who = containers_named(&unique(names));
    violation(
        "probe or lifecycle host",
        format!("{who} {verb} probe or lifecycle {noun} {}", quoted(&hosts)),
    )
}

pub fn privileged(spec: &Value) -> Option<Violation> {
    let names = containers_where(spec, |container| {
        container["securityContext"]["privileged"] == true
    });
    if names.is_empty() {
        return None;
    }
    let who = containers_named(&names);
    violation(
        "privileged",
        format!("{who} must not set securityContext.privileged=true"),
    )
}

pub fn proc_mount(spec: &Value) -> Option<Violation> {
    let of = |container: &Value| str_of(&container["securityContext"]["procMount"]).to_owned();
    let bad = |mount: &String| !matches!(mount.as_str(), "" | "Default");
    let names = containers_where(spec, |container| bad(&of(container)));
    if names.is_empty() {
        return None;
    }
    let values = quoted(&unique(containers(spec).map(of).filter(bad).collect()));
    let who = containers_named(&names);
    violation(
        "procMount",
        format!("{who} must not set securityContext.procMount to {values}"),
    )
}

pub fn se_linux(spec: &Value, minor: u32) -> Option<Violation> {
    let allowed = |name: &str| match name {
        "" | "container_t" | "container_init_t" | "container_kvm_t" => true,
        "container_engine_t" => minor >= 31,
        _ => false,
    };
    let options = |holder: &Value| holder["securityContext"]["seLinuxOptions"].clone();
    let bad = |options: &Value| {
        !allowed(str_of(&options["type"]))
            || !str_of(&options["user"]).is_empty()
            || !str_of(&options["role"]).is_empty()
    };
    let pod = bad(&options(spec));
    let names = containers_where(spec, |container| bad(&options(container)));
    if !pod && names.is_empty() {
        return None;
    }
    let all: Vec<Value> = std::iter::once(spec)
        .chain(containers(spec))
        .map(options)
        .collect();
    let types = all
        .iter()
        .map(|options| str_of(&options["type"]))
        .filter(|own| !allowed(own));
    let types = unique(types.map(str::to_owned).collect());
    let mut data = Vec::new();
    if !types.is_empty() {
        data.push(format!(
            "{} {}",
            plural("type", "types", types.len()),
            quoted(&types)
        ));
    }
    for field in ["user", "role"] {
        if all.iter().any(|options| !str_of(&options[field]).is_empty()) {
            data.push(format!("{field} may not be set"));
        }
    }
    let who = setters(pod, &names);
    violation(
        "seLinuxOptions",
        format!(
            "{who} set forbidden securityContext.seLinuxOptions: {}",
            data.join("; ")
        ),
    )
}

/// With the minor version since which each is allowed.
const SAFE_SYSCTLS: &[(&str, u32)] = &[
    ("kernel.shm_rmid_forced", 0),
    ("net.ipv4.ip_local_port_range", 0),
    ("net.ipv4.tcp_syncookies", 0),
    ("net.ipv4.ping_group_range", 0),
    ("net.ipv4.ip_unprivileged_port_start", 0),
    ("net.ipv4.ip_local_reserved_ports", 27),
    ("net.ipv4.tcp_keepalive_time", 29),
    ("net.ipv4.tcp_fin_timeout", 29),
    ("net.ipv4.tcp_keepalive_intvl", 29),
    ("net.ipv4.tcp_keepalive_probes", 29),
    ("net.ipv4.tcp_rmem", 32),
    ("net.ipv4.tcp_wmem", 32),
    ("net.ipv4.tcp_slow_start_after_idle", 37),
    ("net.ipv4.tcp_notsent_lowat", 37),
];

pub fn sysctls(spec: &Value, minor: u32) -> Option<Violation> {
    let named = items(&spec["securityContext"]["sysctls"]).map(|sysctl| str_of(&sysctl["name"]));
    let bad: Vec<&str> = named
        .filter(|name| {
            !SAFE_SYSCTLS
                .iter()
                .any(|(safe, since)| safe == name && minor >= *since)
        })
        .collect();
    if bad.is_empty() {
        None
    } else {
        violation("forbidden sysctls", bad.join(", "))
    }
}

pub fn host_process(spec: &Value) -> Option<Violation> {
    let bad = |holder: &Value| holder["securityContext"]["windowsOptions"]["hostProcess"] == true;
    let names = containers_where(spec, bad);
    let who = setters(bad(spec), &names);
    if who.is_empty() {
        return None;
    }
    violation(
        "hostProcess",
        format!("{who} must not set securityContext.windowsOptions.hostProcess=true"),
    )
}

const DEFAULT_CAPABILITIES: [&str; 13] = [
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "MKNOD",
    "NET_BIND_SERVICE",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];

pub fn capabilities(spec: &Value) -> Option<Violation> {
    let bad = |container: &Value| -> Vec<String> {
        let added = items(&container["securityContext"]["capabilities"]["add"]).map(str_of);
        let bad = added.filter(|name| !DEFAULT_CAPABILITIES.contains(name));
        bad.map(str::to_owned).collect()
    };
    let names = containers_where(spec, |container| !bad(container).is_empty());
    if names.is_empty() {
        return None;
    }
    let values = quoted(&unique(containers(spec).flat_map(bad).collect()));
    let who = containers_named(&names);
    violation(
        "non-default capabilities",
        format!("{who} must not include {values} in securityContext.capabilities.add"),
    )
}

pub fn seccomp(spec: &Value) -> Option<Violation> {
    let bad = |holder: &Value| holder["securityContext"]["seccompProfile"]["type"] == "Unconfined";
    let names = containers_where(spec, bad);
    let who = setters(bad(spec), &names);
    if who.is_empty() {
        return None;
    }
    violation(
        "seccompProfile",
        format!("{who} must not set securityContext.seccompProfile.type to \"Unconfined\""),
    )
}
