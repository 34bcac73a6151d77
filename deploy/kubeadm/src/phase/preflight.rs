//! Checks that run before anything is written. Each failure names its cause and the fix.

use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::path::Path;

use super::{Run, runtime};
use crate::host::system::Distribution;
use crate::io::output::{say, warn};
use crate::io::{files, process};
use crate::model::addons::optional::INGRESS;
use crate::model::configuration::flag_value;
use crate::model::service_manager::ServiceManager;
use crate::model::settings::{Settings, is_assigned};
use crate::operations::live_cluster;
use crate::operations::status::pod_range::PodRange;

/// Runs the checks; those named in `--ignore-preflight-errors` only warn.
pub async fn run(run: &mut Run, phase: &str) -> anyhow::Result<()> {
    say(phase, "Running pre-flight checks");
    let mut failures = machine(run);
    failures.extend(components(run).await);
    if let Some(warning) = PodRange::of(&run.settings.cluster).and_then(PodRange::warning) {
        warn(warning);
    }
    if let Some(ip) = run
        .settings
        .cluster
        .keelson
        .virtual_ip
        .filter(|_| !run.options.resuming)
    {
        failures.extend(other_holder(ip).map(|why| Failure::new("VirtualIP", why.to_string())));
    }
    if !run.settings.has_store()
        && let Err(error) = crate::host::store_client::Store::of(&run.settings).members()
    {
        failures.push(Failure::new(
            "ExternalEtcd",
            format!("cannot use the external etcd: {error:#}"),
        ));
    }
    report(failures, &run.options.ignore_preflight_errors)
}

/// A check that failed.
pub struct Failure {
    name: String,
    pub(super) why: String,
}

impl Failure {
    /// `name` as `--ignore-preflight-errors` takes it.
    pub fn new(name: impl Into<String>, why: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            why: why.into(),
        }
    }
}

/// The result of a check that is a pure function.
#[derive(Debug, PartialEq)]
pub(super) enum Finding {
    /// With the check's name.
    Refuse(&'static str, String),
    Warn(String),
}

impl Finding {
    /// Prints the warnings and returns the rest.
    pub(super) fn failures(findings: Vec<Self>) -> Vec<Failure> {
        let mut failures = Vec::new();
        for finding in findings {
            match finding {
                Self::Refuse(name, why) => failures.push(Failure::new(name, why)),
                Self::Warn(why) => warn(why),
            }
        }
        failures
    }
}

/// `FileAvailable` and `/etc/kubernetes/kubelet.conf` give `FileAvailable--etc-kubernetes-kubelet.conf`.
fn path_name(check: &str, path: &Path) -> String {
    format!("{check}-{}", path.display().to_string().replace('/', "-"))
}

/// A file that must not be there.
pub fn file_available(path: &Path) -> Option<Failure> {
    let why = || format!("{} already exists", path.display());
    path.exists()
        .then(|| Failure::new(path_name("FileAvailable", path), why()))
}

/// The checks that do not depend on the cluster's configuration.
pub fn machine(run: &Run) -> Vec<Failure> {
    let (layout, node) = (&run.settings.layout, &run.settings.node);
    let mut failures = Vec::new();
    if !nix::unistd::geteuid().is_root() {
        failures.push(Failure::new("IsPrivilegedUser", "user is not running as root"));
    }
    failures.extend(missing_programs());
    if std::fs::read_to_string("/proc/sys/net/ipv4/ip_forward").is_ok_and(|value| value.trim() == "0") {
        let why =
            "/proc/sys/net/ipv4/ip_forward contents are not set to 1: run 'sysctl -w net.ipv4.ip_forward=1'";
        failures.push(Failure::new("FileContent--proc-sys-net-ipv4-ip_forward", why));
    }
    if run.settings.manager == ServiceManager::Systemd {
        for root in ["/etc", "/run", "/usr/lib", "/usr/local/lib"] {
            failures.extend(overriding_drop_in(
                &Path::new(root).join("systemd/system/kubelet.service.d"),
            ));
        }
    }
    if !run.options.resuming && !node.control_plane {
        let own = [
            layout.conf("kubelet"),
            layout.conf("bootstrap-kubelet"),
            layout.pki_file("ca.crt"),
        ];
        failures.extend(own.iter().filter_map(|file| file_available(file)));
    }
    failures
}

pub(crate) fn missing_programs() -> Vec<Failure> {
    let mut failures = Vec::new();
    for (program, deb, rpm) in [
        ("nft", "nftables", "nftables"),
        ("ip", "iproute2", "iproute"),
        ("mount", "mount", "util-linux"),
        ("conntrack", "conntrack", "conntrack-tools"),
    ] {
        if process::find(program).is_none() {
            failures.push(Failure::new(
                format!("FileExisting-{program}"),
                format!(
                    "{program} not found in system path: {}",
                    Distribution::observe().install(deb, rpm)
                ),
            ));
        }
    }
    failures
}

pub(crate) fn replaces_command(drop_in: &Path) -> bool {
    files::read(drop_in).is_ok_and(|text| {
        text.lines()
            .any(|line| line.trim_start().starts_with("ExecStart="))
    })
}

/// Upstream's packages ship a drop-in that would start their kubelet instead.
fn overriding_drop_in(dir: &Path) -> Option<Failure> {
    let file = files::entries(dir)
        .into_iter()
        .find(|file| files::name(file).ends_with(".conf") && replaces_command(file))?;
    Some(Failure::new(
        "KubeletDropIn",
        format!(
            "{} replaces the kubelet's command: remove it, or the package that owns it",
            file.display()
        ),
    ))
}

/// The checks for the components that this node will run.
pub async fn components(run: &Run) -> Vec<Failure> {
    let settings = &run.settings;
    let (address, store) = (settings.node.address, settings.store_dir());
    let mut failures = Vec::new();
    if !settings.layout.is_local() {
        failures.extend(runtime::check(settings).await);
    }
    if let Err(error) = crate::host::wireguard::require(&settings.cluster) {
        failures.push(Failure::new("WireGuard", error.to_string()));
    }
    if settings.has_store() && !is_assigned(address) {
        failures.push(Failure::new(
            "AdvertiseAddress",
            format!("{address} is not an address of this machine: set --apiserver-advertise-address"),
        ));
    }
    failures.extend(super::system::check(
        &settings.cluster,
        runtime::labels_containers(settings).await,
    ));
    failures.extend(super::ranges::check(settings));
    failures.extend(super::paths::check(settings));
    failures.extend(super::firewall::check(run));
    super::addons::warn_about_cloud_provider(run);
    if super::addons::expected(run).contains(&INGRESS) {
        warn_about_ingress_ports(run);
    }
    if run.options.resuming {
        say("preflight", "Resuming an earlier run");
        return failures;
    }
    failures.extend(ports(settings));
    let kept = crate::host::precious::below(&store, &settings.layout, Some(settings));
    if settings.has_store()
        && !settings.layout.is_local()
        && files::entries(&store)
            .iter()
            .any(|entry| !entry.ends_with("lost+found") && !kept.iter().any(|path| path.starts_with(entry)))
    {
        failures.push(Failure::new(
            path_name("DirAvailable", &store),
            format!("{} is not empty", store.display()),
        ));
    }
    if !settings.layout.is_local()
        && let Some(dir) = super::store_log::separate_directory_in_use(settings)
    {
        failures.push(Failure::new(
            path_name("DirAvailable", &dir),
            format!("{} holds the log of an earlier store member", dir.display()),
        ));
    }
    if let Some(ip) = settings.cluster.keelson.virtual_ip
        && is_assigned(ip.into())
    {
        failures.push(Failure::new(
            "VirtualIP",
            format!("{ip} is an address of this machine: choose a free one"),
        ));
    }
    failures
}

#[derive(Debug, thiserror::Error)]
#[error("another host answers at {0}: choose a free virtual IP")]
pub(crate) struct AddressTaken(Ipv4Addr);

/// Finds another host that answers at an address that is to become the virtual IP, also with a refusal.
pub(crate) fn other_holder(ip: Ipv4Addr) -> Option<AddressTaken> {
    live_cluster::is_held_elsewhere(ip).then_some(AddressTaken(ip))
}

fn ports(settings: &Settings) -> Vec<Failure> {
    let needed: [(bool, &[u16]); 4] = [
        (
            settings.node.control_plane,
            &[settings.node.bind_port, 10257, 10259],
        ),
        (settings.has_store(), &[2379, 2380]),
        (settings.uses_balancer(), &[crate::model::servers::ADDRESS.port()]),
        (true, &[10250]),
    ];
    let mut failures: Vec<_> = needed
        .iter()
        .filter(|(used, _)| *used)
        .flat_map(|(_, ports)| *ports)
        .filter_map(|port| port_free(*port))
        .collect();
    let dns = (settings.node.address, 53);
    let taken = [UdpSocket::bind(dns).err(), TcpListener::bind(dns).err()]
        .iter()
        .flatten()
        .any(|error| error.kind() == std::io::ErrorKind::AddrInUse);
    if taken && !settings.cluster.config.dns.disabled {
        failures.push(Failure::new(
            "Port-53",
            format!(
                "cluster DNS needs port 53 on {}: bind the other DNS server to loopback",
                dns.0
            ),
        ));
    }
    failures
}

/// The node works without the ingress, so this only warns.
fn warn_about_ingress_ports(run: &Run) {
    if run.options.resuming {
        return;
    }
    let addon = run.settings.cluster.keelson.addons.get(INGRESS.name);
    let flag = |name: &str| flag_value(&addon?.extra_args, name);
    let address = flag("bind-address").and_then(|ip| ip.parse().ok());
    let address: std::net::IpAddr = address.unwrap_or(Ipv4Addr::UNSPECIFIED.into());
    for (name, default) in [("http-port", 80), ("https-port", 443)] {
        let port: u16 = flag(name).and_then(|port| port.parse().ok()).unwrap_or(default);
        if TcpListener::bind((address, port))
            .is_err_and(|error| error.kind() == std::io::ErrorKind::AddrInUse)
        {
            warn(format!(
                "port {port} is in use, so this node will not be able to serve Ingresses: \
                 free it, or set {name} in addons.ingress.extraArgs"
            ));
        }
    }
}

/// Fails if something listens on the port.
pub fn port_free(port: u16) -> Option<Failure> {
    TcpListener::bind((Ipv4Addr::UNSPECIFIED, port))
        .err()
        .map(|_| Failure::new(format!("Port-{port}"), format!("Port {port} is in use")))
}

/// Checks failed and were not ignored.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Refused(pub(super) String);

impl Refused {
    /// Upstream's exit code.
    pub const EXIT_CODE: u8 = 2;
}

/// Fails with every error that is not ignored.
pub fn report(errors: Vec<Failure>, ignored: &[String]) -> anyhow::Result<()> {
    let is_ignored = |name: &str| {
        ignored
            .iter()
            .any(|one| one.eq_ignore_ascii_case(name) || one.eq_ignore_ascii_case("all"))
    };
    let (warnings, fatal): (Vec<_>, Vec<_>) = errors.into_iter().partition(|error| is_ignored(&error.name));
    for warning in warnings {
        eprintln!("\t[WARNING {}]: {}", warning.name, warning.why);
    }
    if fatal.is_empty() {
        return Ok(());
    }
    let lines: Vec<String> = fatal
        .iter()
        .map(|error| format!("\t[ERROR {}]: {}", error.name, error.why))
        .collect();
    Err(Refused(format!(
        "[preflight] Some fatal errors occurred:\n{}\n[preflight] If you know what you are doing, you can make a check \
         non-fatal with `--ignore-preflight-errors=...`",
        lines.join("\n")
    ))
    .into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ignored_failures_only_warn() {
        let failures = || {
            vec![
                Failure::new("Port-6443", "Port 6443 is in use"),
                Failure::new("CRI", "no runtime"),
            ]
        };
        assert!(report(failures(), &["all".to_owned()]).is_ok());
        let text = report(failures(), &["cri".to_owned()]).unwrap_err().to_string();
        assert!(
            text.contains("[ERROR Port-6443]: Port 6443 is in use") && !text.contains("CRI"),
            "{text}"
        );
    }

    #[test]
    fn finds_drop_ins_that_replace_the_command() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("proxy.conf"), "[Service]\nEnvironment=A=b\n").unwrap();
        assert!(overriding_drop_in(dir.path()).is_none());
        std::fs::write(
            dir.path().join("10-kubeadm.conf"),
            "[Service]\nExecStart=\nExecStart=/usr/bin/kubelet\n",
        )
        .unwrap();
        assert!(
            overriding_drop_in(dir.path())
                .unwrap()
                .why
                .contains("10-kubeadm.conf")
        );
    }
}
