//! The preflight checks of the kernel and its security modules, as a function of observed facts.

use super::preflight::{Failure, Finding};
use crate::host::system::{Absence, Distribution, Facts, version_in};
use crate::model::cluster::Cluster;

/// Upstream's name for its checks of the kernel.
const CHECK: &str = "SystemVerification";
/// What upstream's nftables proxy requires.
const KERNEL_MIN: [u32; 3] = [5, 13, 0];
const NFT_MIN: [u32; 3] = [1, 0, 1];

/// `labels_containers` is the runtime's SELinux setting, if it reports one.
pub(crate) fn check(cluster: &Cluster, labels_containers: Option<bool>) -> Vec<Failure> {
    let facts = Facts::observe(modules(cluster).into_iter().map(|(name, ..)| name));
    Finding::failures(judge(cluster, &facts, labels_containers))
}

/// Each module with what needs it, and whether no node works without that.
fn modules(cluster: &Cluster) -> Vec<(&'static str, &'static str, bool)> {
    let mut all = vec![("overlay", "the runtime's default snapshotter", false)];
    if uses_nftables(cluster) {
        all.extend(["nf_tables", "nf_conntrack", "nf_nat"].map(|name| (name, "address translation", true)));
    }
    if !cluster.keelson.network.disabled {
        all.extend(["veth", "bridge", "br_netfilter"].map(|name| (name, "the pod network", true)));
        all.push(("vxlan", "the tunnel between nodes", false));
    }
    all
}

fn uses_nftables(cluster: &Cluster) -> bool {
    !cluster.config.proxy.disabled || !cluster.keelson.network.disabled
}

fn judge(cluster: &Cluster, facts: &Facts, labels_containers: Option<bool>) -> Vec<Finding> {
    let finding = |is_fatal, why| {
        if is_fatal {
            Finding::Refuse(CHECK, why)
        } else {
            Finding::Warn(why)
        }
    };
    let mut findings = Vec::new();
    for (name, found, needed) in [("Linux", &facts.kernel, KERNEL_MIN), ("nft", &facts.nft, NFT_MIN)] {
        if let Some(found) = version_in(found).filter(|found| *found < needed && uses_nftables(cluster)) {
            let [found, needed] =
                [found, needed].map(|version| version.map(|part| part.to_string()).join("."));
            findings.push(finding(
                true,
                format!("{name} {found} is too old for Services: upgrade to {needed} or later"),
            ));
        }
    }
    for name in &facts.missing_controllers {
        let why = format!(
            "the {name} cgroup controller is off: {}",
            enable_controller(facts, name)
        );
        findings.push(finding(["cpu", "memory"].contains(name), why));
    }
    for (name, user, is_fatal) in modules(cluster) {
        if let Some(absence) = facts.missing_modules.get(name) {
            let remedy = provide_module(facts, name, *absence);
            findings.push(if name == "br_netfilter" && facts.has_bridge_rules {
                Finding::Warn(format!(
                    "without the kernel module {name}, multicast and broadcast between pods are dropped: {remedy}"
                ))
            } else {
                finding(is_fatal, format!("{user} needs the kernel module {name}: {remedy}"))
            });
        }
    }
    findings.extend(security_modules(facts, labels_containers));
    findings
}

fn enable_controller(facts: &Facts, name: &str) -> String {
    match facts.command_line_file {
        Some(file) => format!("run 'sed -i \"1s/$/ cgroup_enable={name}/\" {file}' and reboot"),
        None if facts.distribution == Distribution::RedHat => {
            "run 'grubby --update-kernel=ALL --remove-args=cgroup_disable' and reboot".to_owned()
        }
        None => format!(
            "put cgroup_enable={name} in place of any cgroup_disable={name} on the kernel's command line and reboot; \
             in a container, have its host delegate the controller"
        ),
    }
}

fn provide_module(facts: &Facts, name: &str, absence: Absence) -> String {
    let (distribution, kernel) = (facts.distribution, &facts.kernel);
    match (absence, distribution) {
        (Absence::Disabled, _) => {
            "remove the line that disables it, which 'grep -r ^install /etc/modprobe.d' shows".to_owned()
        }
        (Absence::NoModules, _) => format!(
            "/lib/modules/{kernel} is missing, so reboot into an installed kernel; for a container, run \
             'modprobe {name}' on its host"
        ),
        (Absence::NotInstalled, Distribution::Ubuntu | Distribution::RedHat) => distribution.install(
            &format!("linux-modules-extra-{kernel}"),
            &format!("kernel-modules-extra-{kernel}"),
        ),
        (Absence::NotInstalled, _) => "boot a kernel that has it, such as the distribution's own".to_owned(),
    }
}

fn security_modules(facts: &Facts, labels_containers: Option<bool>) -> Vec<Finding> {
    let (mut findings, distribution) = (Vec::new(), facts.distribution);
    if facts.lacks_apparmor_parser {
        let remedy = distribution.install("apparmor", "apparmor-parser");
        findings.push(Finding::Warn(format!(
            "the runtime cannot load its AppArmor profile: {remedy}"
        )));
    }
    let Some(selinux) = &facts.selinux else {
        return findings;
    };
    if !selinux.has_restorecon {
        let remedy = distribution.install("policycoreutils", "policycoreutils");
        findings.push(Finding::Refuse(
            "SELinux",
            format!("restorecon must label the programs: {remedy}"),
        ));
    }
    let get_policy = match distribution {
        Distribution::Debian => "use the policy of Debian 13 or later".to_owned(),
        _ => distribution.install("selinux-policy-default", "container-selinux"),
    };
    let setting = "enable_selinux in /etc/containerd/config.toml and restart containerd";
    let unseparated = "SELinux is enforcing, but does not separate containers";
    findings.extend(match (labels_containers, selinux.has_container_policy) {
        (Some(false), true) => Some(Finding::Warn(format!("{unseparated}: set {setting}"))),
        (Some(false), false) => Some(Finding::Warn(format!(
            "{unseparated}: {get_policy}, then set {setting}"
        ))),
        (Some(true), false) => Some(Finding::Refuse(
            "SELinux",
            format!("the SELinux policy has no types for containers: turn off {setting}, or {get_policy}"),
        )),
        _ => None,
    });
    findings
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::selinux::Enforcing;

    fn rhel() -> Facts {
        Facts {
            distribution: Distribution::RedHat,
            kernel: "5.14.0-1.el9".to_owned(),
            nft: "nftables v1.0.4 (Lester Gooch #3)".to_owned(),
            ..Facts::default()
        }
    }

    fn without(module: &'static str) -> Facts {
        Facts {
            missing_modules: [(module, Absence::NotInstalled)].into(),
            ..rhel()
        }
    }

    fn without_container_policy() -> Facts {
        Facts {
            selinux: Some(Enforcing {
                has_restorecon: true,
                has_container_policy: false,
            }),
            ..rhel()
        }
    }

    #[test]
    fn each_refusal_names_its_remedy() {
        let pi = Facts {
            missing_controllers: vec!["memory"],
            command_line_file: Some("/boot/cmdline.txt"),
            ..rhel()
        };
        assert_eq!(judge(&Cluster::default(), &rhel(), None), []);
        for (facts, remedy) in [
            (pi, "cgroup_enable=memory/\" /boot/cmdline.txt"),
            (
                without("br_netfilter"),
                "dnf install kernel-modules-extra-5.14.0-1.el9",
            ),
            (
                Facts {
                    kernel: "5.4.0-9".to_owned(),
                    ..rhel()
                },
                "5.13.0 or later",
            ),
            (
                Facts {
                    nft: "nftables v0.9.8".to_owned(),
                    ..rhel()
                },
                "1.0.1 or later",
            ),
            (without("bridge"), "module bridge"),
            (without_container_policy(), "dnf install container-selinux"),
        ] {
            let found = judge(&Cluster::default(), &facts, Some(true));
            assert!(
                matches!(&found[..], [Finding::Refuse(_, why)] if why.contains(remedy)),
                "{found:?}"
            );
        }
    }

    #[test]
    fn gives_advice_that_debian_12_can_follow() {
        let facts = Facts {
            distribution: Distribution::Debian,
            ..without_container_policy()
        };
        let found = [true, false].map(|labels| security_modules(&facts, Some(labels)).remove(0));
        assert!(
            matches!(&found, [Finding::Refuse(_, refusal), Finding::Warn(warning)]
                if refusal.contains("turn off enable_selinux") && warning.contains("Debian 13")),
            "{found:?}"
        );
    }

    #[test]
    fn refuses_nothing_that_the_node_can_do_without() {
        let mut cluster = Cluster::default();
        let routed = Facts {
            has_bridge_rules: true,
            ..without("br_netfilter")
        };
        for facts in [without("vxlan"), routed, without_container_policy()] {
            assert!(matches!(
                judge(&cluster, &facts, Some(false))[..],
                [Finding::Warn(_)]
            ));
        }
        cluster.keelson.network.disabled = true;
        assert_eq!(judge(&cluster, &without("br_netfilter"), None), []);
    }
}
