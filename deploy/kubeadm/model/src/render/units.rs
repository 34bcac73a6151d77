//! The systemd units of a node, as a function of its settings.
//!
//! Components with an upstream name get upstream's flags only, so upstream's binaries can replace them.

pub mod access;
mod control_plane;
mod node;
pub mod optional;
pub mod patched;
mod render;

use std::path::Path;

use super::wildcard;
use crate::model::addons;
use crate::model::configuration::{Arg, Volume};
use crate::model::settings::Settings;

pub use render::{HEADER, argument, render};
pub use render::{RESTART_SIGNAL, render_trial};

pub const AGENT: &str = "keelson-agent";
pub const BALANCER: &str = "keelson-balancer";
/// Where RHEL and Debian keep `KUBELET_EXTRA_ARGS`. The second wins.
pub const KUBELET_FLAG_FILES: [&str; 2] = ["/etc/sysconfig/kubelet", "/etc/default/kubelet"];
pub const CONTROL_PLANE: [&str; 4] = [
    "kube-store",
    "kube-apiserver",
    "kube-controller-manager",
    "kube-scheduler",
];

/// Every unit a node can have, except the container runtime, in stop order.
pub const ALL: &[&str] = &[
    AGENT,
    addons::optional::DASHBOARD.unit,
    addons::optional::INGRESS.unit,
    addons::optional::INGRESS_CONTROLLER,
    addons::optional::LOAD_BALANCER.unit,
    addons::optional::LOCAL_STORAGE.unit,
    addons::optional::METRICS.unit,
    addons::optional::LOGS.unit,
    "kubelet",
    "cluster-dns",
    "kube-scheduler",
    "kube-controller-manager",
    "kube-proxy",
    "keelson-network",
    BALANCER,
    "kube-apiserver",
    "kube-store",
];

/// One service.
#[derive(Clone, Debug, Default)]
pub struct Unit {
    pub name: &'static str,
    pub description: &'static str,
    pub after: Vec<&'static str>,
    pub command: Vec<String>,
    pub environment: Vec<Arg>,
    /// An optional environment file, and the variable in it that holds further arguments.
    pub extra_args_from: Option<(&'static str, &'static str)>,
    /// Whether child processes outlive the service.
    pub leaves_children: bool,
    pub watchdog: bool,
    pub oom_score: i16,
    pub sandbox: Option<Sandbox>,
}

/// What a confined service may access.
#[derive(Clone, Debug, Default)]
pub struct Sandbox {
    /// Unset: root, limited to `capabilities`.
    pub user: Option<&'static str>,
    pub capabilities: Vec<&'static str>,
    /// Private files and directories, handed to the user before each start.
    pub owns: Vec<String>,
    pub writes: Vec<String>,
    pub hides: Vec<String>,
    pub volumes: Vec<Volume>,
}

impl Sandbox {
    fn user(user: &'static str, owns: Vec<String>) -> Self {
        Self {
            user: Some(user),
            owns,
            ..Self::default()
        }
    }
}

/// The node's units in start order, without the optional add-ons, which the agent installs.
pub fn of(settings: &Settings) -> anyhow::Result<Vec<Unit>> {
    let mut units = Vec::new();
    units.extend(settings.layout.is_local().then(|| node::containerd(settings)));
    for mut unit in control_plane::units(settings) {
        patched::apply_to_unit(&settings.node.patches, &mut unit)?;
        if unit.name == "kube-store" {
            wildcard::widen_flag(settings, &mut unit.command, "listen-metrics-urls", "");
        } else {
            wildcard::widen_flag(settings, &mut unit.command, "bind-address", wildcard::ANY);
        }
        control_plane::allow_named_files(settings, &mut unit);
        units.push(unit);
    }
    units.extend(settings.uses_balancer().then(|| node::balancer(settings)));
    units.push(node::kubelet(settings));
    units.extend(
        addons::enabled(&settings.cluster)
            .into_iter()
            .map(|addon| node::addon(settings, addon)),
    );
    if let Some(proxy) = units.iter_mut().find(|unit| unit.name == addons::PROXY.unit) {
        wildcard::widen_flag(settings, &mut proxy.command, "metrics-bind-address", "");
    }
    units.extend((!settings.cluster.agentless).then(|| node::agent(settings)));
    if settings.layout.is_local() {
        // Other users may not be able to reach the state directory.
        for unit in &mut units {
            unit.sandbox = None;
        }
    }
    Ok(units
        .into_iter()
        .map(|unit| with_fatal_file(settings, unit))
        .collect())
}

/// The variable is an extension that upstream's binaries and releases before 0.4 ignore.
fn with_fatal_file(settings: &Settings, mut unit: Unit) -> Unit {
    unit.environment.extend(ALL.contains(&unit.name).then(|| {
        Arg::new(
            keelson_base::fatal::FILE_VARIABLE,
            text(&settings.layout.fatal_file(unit.name)),
        )
    }));
    unit
}

/// Fails on patches that do not apply, and warns about settings that the units cannot honour.
pub fn check(settings: &Settings) -> anyhow::Result<()> {
    let sandboxed = settings.manager != crate::model::service_manager::ServiceManager::Supervisor
        && !settings.layout.is_local();
    for mut unit in control_plane::units(settings) {
        if !patched::apply_to_unit(&settings.node.patches, &mut unit)? {
            crate::io::output::warn(format!(
                "patches for {} affect only command, args and env",
                unit.name
            ));
        }
        let mut volumes = unit.sandbox.iter().flat_map(|sandbox| &sandbox.volumes);
        if !sandboxed && volumes.any(|volume| volume.host_path != volume.mount_path) {
            crate::io::output::warn(format!(
                "extraVolumes of {} are mounted only under systemd",
                unit.name
            ));
        }
    }
    crate::render::objects::node_kubelet_configuration(settings).map(drop)
}

/// For programs that use mimalloc. It takes huge pages before `main` can refuse them, and they stay resident.
fn no_huge_pages() -> Arg {
    Arg::new("MIMALLOC_ALLOW_THP", "0")
}

fn text(path: &Path) -> String {
    path.display().to_string()
}

fn unit(settings: &Settings, name: &'static str, description: &'static str, flags: Vec<String>) -> Unit {
    let mut command = vec![text(&settings.bin_dir.join(name))];
    command.extend(flags);
    // -997 is the score of upstream's node-critical pods.
    Unit {
        name,
        description,
        command,
        watchdog: true,
        oom_score: -997,
        ..Unit::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn control_plane(settings: &Settings) -> Vec<Unit> {
        of(settings).unwrap()
    }

    fn worker(settings: &Settings) -> Vec<Unit> {
        let mut settings = settings.clone();
        settings.node.control_plane = false;
        of(&settings).unwrap()
    }

    /// Run with `UPDATE_UNITS=1` to rewrite the files.
    #[test]
    fn published_units_are_current() {
        let mut settings = crate::testing::sample();
        settings.layout = crate::model::layout::Layout::default();
        settings.bin_dir = "/opt/keelson/releases/VERSION".into();
        settings.node.cri_socket = "unix:///run/containerd/containerd.sock".into();
        let optional = addons::optional::ALL
            .iter()
            .flat_map(|addon| optional::units(&settings, addon));
        for unit in control_plane(&settings).into_iter().chain(optional) {
            let path = format!(
                "{}/../../systemd/{}.service",
                env!("CARGO_MANIFEST_DIR"),
                unit.name
            );
            if std::env::var_os("UPDATE_UNITS").is_some() {
                crate::io::files::write_public(path.as_ref(), &render(&unit)).unwrap();
            }
            assert_eq!(std::fs::read_to_string(&path).unwrap(), render(&unit), "{path}");
        }
    }

    #[test]
    fn agent_can_write_backups_below_a_home_directory() {
        let mut settings = crate::testing::sample();
        settings.layout = crate::model::layout::Layout::default();
        settings.cluster.keelson.backup.directory = Some("/root/backups".into());
        assert!(render(&node::agent(&settings)).contains("ReadWritePaths=-/root/backups\n"));
    }

    #[test]
    fn ipv6_store_urls_have_brackets() {
        let mut settings = crate::testing::sample();
        settings.node.address = "fd00::7".parse().unwrap();
        assert!(
            render(&control_plane(&settings)[1]).contains("--initial-cluster=one=https://[fd00::7]:2380")
        );
    }

    #[test]
    fn a_control_plane_node_runs_the_six_components() {
        let units = control_plane(&crate::testing::sample());
        let names: Vec<&str> = units.iter().map(|unit| unit.name).collect();
        for name in [
            "kube-store",
            "kube-apiserver",
            "kube-controller-manager",
            "kube-scheduler",
            "kubelet",
            "kube-proxy",
        ] {
            assert!(names.contains(&name), "{name} is missing in {names:?}");
        }
    }

    #[test]
    fn a_workers_kubelet_bootstraps() {
        let units = worker(&crate::testing::sample());
        let kubelet = units.iter().find(|unit| unit.name == "kubelet").unwrap();
        assert!(render(kubelet).contains("--bootstrap-kubeconfig=/x/bootstrap-kubelet.conf"));
        assert!(render(kubelet).contains("KillMode=process"));
    }

    #[test]
    fn kubelet_extra_args_come_last() {
        let mut settings = crate::testing::sample();
        settings.layout = crate::model::layout::Layout::new(None, None);
        let units = worker(&settings);
        let text = render(units.iter().find(|unit| unit.name == "kubelet").unwrap());
        assert!(
            text.contains("=-/etc/sysconfig/kubelet\nEnvironmentFile=-/etc/default/kubelet\nExecStart="),
            "{text}"
        );
        assert!(text.contains("\\\n    $KUBELET_EXTRA_ARGS\nRestart="), "{text}");
    }

    #[test]
    fn units_notify_restart_and_are_ordered() {
        for unit in control_plane(&crate::testing::sample()) {
            let text = render(&unit);
            for line in [
                "Type=notify",
                "Restart=always",
                "StartLimitIntervalSec=0",
                "WantedBy=multi-user.target",
            ] {
                assert!(text.lines().any(|one| one == line), "{}: no {line}", unit.name);
            }
            let after = text.lines().find(|line| line.starts_with("After=")).unwrap();
            let needed = match unit.name {
                "kube-apiserver" => "kube-store.service",
                "kubelet" => "containerd.service",
                "kube-controller-manager" | "kube-scheduler" => "kube-apiserver.service",
                _ => "network-online.target",
            };
            assert!(after.contains(needed), "{}: {after}", unit.name);
        }
    }

    #[test]
    fn an_operators_flags_win() {
        let mut settings = crate::testing::sample();
        settings.cluster.config.scheduler.extra_args =
            vec![crate::model::configuration::Arg::new("leader-elect", "false")];
        let units = control_plane(&settings);
        let scheduler = units.iter().find(|unit| unit.name == "kube-scheduler").unwrap();
        let elect: Vec<_> = scheduler
            .command
            .iter()
            .filter(|flag| flag.starts_with("--leader-elect"))
            .collect();
        assert_eq!(elect, ["--leader-elect=false"]);
    }
}
