//! The units that run on every node.

use super::{Sandbox, Unit, text, unit};
use crate::model::addons::{self, Addon};
use crate::model::configuration::{Arg, flag_value, with_extra_args};
use crate::model::settings::Settings;
use crate::render::wildcard;

/// The private containerd of a `--state-dir` node.
pub fn containerd(settings: &Settings) -> Unit {
    let program = crate::io::process::find("containerd").unwrap_or_else(|| "/usr/bin/containerd".into());
    let config = settings.layout.containerd().join("config.toml");
    Unit {
        name: "containerd",
        description: "containerd container runtime",
        command: vec![text(&program), "--config".to_owned(), text(&config)],
        leaves_children: true,
        oom_score: -999,
        ..Unit::default()
    }
}

pub fn kubelet(settings: &Settings) -> Unit {
    let (layout, node) = (&settings.layout, &settings.node);
    let mut flags = vec![
        format!("--kubeconfig={}", text(&layout.conf("kubelet"))),
        format!("--config={}", text(&layout.kubelet_config())),
        format!("--hostname-override={}", node.name),
        format!(
            "--node-ip={}{}",
            node.address,
            node.second_address
                .map(|second| format!(",{second}"))
                .unwrap_or_default()
        ),
        format!("--root-dir={}", text(&layout.kubelet())),
        format!("--cert-dir={}", text(&layout.kubelet().join("pki"))),
        format!("--container-runtime-endpoint={}", node.cri_socket),
    ];
    if !node.control_plane {
        flags.push(format!(
            "--bootstrap-kubeconfig={}",
            text(&layout.conf("bootstrap-kubelet"))
        ));
    }
    let taints: Vec<String> = node
        .taints
        .iter()
        .flatten()
        .map(|taint| {
            format!(
                "{}={}:{}",
                taint.key,
                taint.value.as_deref().unwrap_or_default(),
                taint.effect
            )
        })
        .collect();
    if !taints.is_empty() {
        flags.push(format!("--register-with-taints={}", taints.join(",")));
    }
    Unit {
        after: vec!["containerd", "crio", addons::NETWORK.unit, super::BALANCER],
        environment: Vec::from_iter((!layout.is_local()).then(unit_pods)),
        leaves_children: true,
        oom_score: -999,
        extra_args_from: (!layout.is_local()).then_some((super::KUBELET_FLAG_FILES[1], "KUBELET_EXTRA_ARGS")),
        ..unit(
            settings,
            "kubelet",
            "Kubernetes node agent",
            with_extra_args(flags, &node.kubelet_extra_args),
        )
    }
}

/// Has the kubelet show those of these units as pods that the node has. Other kubelets ignore the variable.
fn unit_pods() -> Arg {
    let names = [
        &super::CONTROL_PLANE[..],
        &[addons::PROXY.unit, addons::DNS.unit][..],
    ]
    .concat();
    Arg::new("KEELSON_UNIT_PODS", names.join(","))
}

pub fn addon(settings: &Settings, addon: Addon) -> Unit {
    let (layout, node, cluster) = (&settings.layout, &settings.node, &settings.cluster);
    let conf = text(&settings.addon_conf(addon));
    let mut flags = vec![
        format!("--kubeconfig={conf}"),
        format!("--cluster-cidr={}", cluster.pod_cidr()),
    ];
    let mut sandbox = Sandbox {
        capabilities: vec!["CAP_NET_ADMIN", "CAP_NET_RAW", "CAP_SYS_MODULE"],
        ..Sandbox::default()
    };
    let (description, extra) = match addon {
        addons::PROXY => {
            flags.push(format!("--hostname-override={}", node.name));
            flags.push(match cluster.proxy {
                Some(_) => format!("--config={}", text(&layout.proxy_config())),
                None => "--proxy-mode=nftables".to_owned(),
            });
            if cluster.proxy.is_none() {
                wildcard::widen_flag(
                    settings,
                    &mut flags,
                    "healthz-bind-address",
                    wildcard::PROXY_HEALTH,
                );
            }
            (
                "Kubernetes service proxy (nftables)",
                &cluster.keelson.proxy.extra_args,
            )
        }
        addons::DNS => {
            flags.push(format!("--node-name={}", node.name));
            flags.push(format!("--node-ip={}", node.address));
            flags.extend(
                settings
                    .service_address(10)
                    .map(|address| format!("--cluster-dns={address}")),
            );
            flags.push(format!("--cluster-domain={}", cluster.dns_domain()));
            flags.extend(kubelet_resolvers(settings).map(|file| format!("--resolv-conf={file}")));
            sandbox = Sandbox {
                capabilities: vec!["CAP_NET_BIND_SERVICE"],
                ..Sandbox::user("keelson-dns", vec![conf])
            };
            ("Cluster DNS", &cluster.keelson.dns.extra_args)
        }
        _ => {
            flags.push(format!("--node-name={}", node.name));
            flags.push(format!("--cni-conf-dir={}", text(&layout.cni_conf())));
            flags.extend(
                cluster
                    .keelson
                    .network_policy
                    .disabled
                    .then(|| "--network-policy=false".to_owned()),
            );
            if cluster.keelson.network.encryption().is_some() {
                flags.push(format!("--node-kubeconfig={}", text(&layout.conf("kubelet"))));
            }
            ("Pod network between nodes", &cluster.keelson.network.extra_args)
        }
    };
    sandbox.hides = vec![text(&layout.pki())];
    Unit {
        after: vec![super::BALANCER],
        sandbox: (!cluster.agentless).then_some(sandbox),
        ..unit(settings, addon.unit, description, with_extra_args(flags, extra))
    }
}

/// The file of resolvers that the kubelet was given. Upstream's DNS pods inherit it.
fn kubelet_resolvers(settings: &Settings) -> Option<String> {
    let flag = flag_value(&settings.node.kubelet_extra_args, "resolv-conf");
    let file = flag.map(str::to_owned).or_else(|| {
        let kubelet = crate::render::objects::node_kubelet_configuration(settings).ok()?;
        kubelet["resolvConf"].as_str().map(str::to_owned)
    });
    file.filter(|file| file.starts_with('/') && file != "/etc/resolv.conf")
}

pub fn balancer(settings: &Settings) -> Unit {
    let mut flags = vec![
        "balancer".to_owned(),
        format!("--servers-file={}", text(&settings.layout.api_servers())),
        format!("--ca-file={}", text(&settings.layout.pki_file("ca.crt"))),
    ];
    flags.extend(
        settings
            .node
            .control_plane
            .then(|| format!("--prefer={}", settings.api_address())),
    );
    Unit {
        name: super::BALANCER,
        oom_score: -999,
        sandbox: Some(Sandbox::user("keelson-balancer", Vec::new())),
        ..unit(
            settings,
            "kubeadm",
            "Keelson node-local API server balancer",
            flags,
        )
    }
}

pub fn agent(settings: &Settings) -> Unit {
    let mut flags = vec!["agent".to_owned()];
    flags.extend(
        settings
            .layout
            .state_dir()
            .map(|dir| format!("--state-dir={}", text(dir))),
    );
    // The status checks need CAP_SYS_ADMIN for their network namespaces.
    let capabilities = vec![
        "CAP_CHOWN",
        "CAP_DAC_OVERRIDE",
        "CAP_FOWNER",
        "CAP_NET_ADMIN",
        "CAP_NET_RAW",
        "CAP_SYS_ADMIN",
    ];
    // The sandbox makes these read-only.
    let backups = settings.backup_dir();
    let is_protected = ["/home", "/root", "/usr"]
        .iter()
        .any(|dir| backups.starts_with(dir));
    let writes = (is_protected && settings.node.control_plane).then(|| text(&backups));
    Unit {
        name: super::AGENT,
        oom_score: -900,
        sandbox: Some(Sandbox {
            capabilities,
            writes: writes.into_iter().collect(),
            ..Sandbox::default()
        }),
        ..unit(
            settings,
            "kubeadm",
            "Keelson certificate renewal, backups and status",
            flags,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_dns_uses_the_kubelets_resolvers_unless_it_has_its_own() {
        let files = |settings: &Settings| {
            let mut command = addon(settings, addons::DNS).command;
            command.retain(|word| word.starts_with("--resolv-conf"));
            command
        };
        let mut settings = crate::testing::sample();
        assert!(files(&settings).is_empty());
        settings.cluster.kubelet = Some(serde_json::json!({"resolvConf": "/a"}));
        assert_eq!(files(&settings), ["--resolv-conf=/a"]);
        settings.cluster.keelson.dns.extra_args =
            crate::model::configuration::parse_flags(["--resolv-conf=/b"]);
        assert_eq!(files(&settings), ["--resolv-conf=/b"]);
    }
}
