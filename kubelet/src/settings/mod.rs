//! The validated settings. Flags override configuration files, which override the defaults.

pub(crate) mod cpu_policy;
pub(crate) mod credential_providers;
mod doubtful;
pub(crate) mod field_flags;
pub(crate) mod file;
pub mod flags;
pub(crate) mod limits;
pub(crate) mod numa;
pub(crate) mod pools;
mod sections;
pub(crate) mod shutdown_stages;
mod sources;
pub(crate) mod thresholds;
pub(crate) mod unsafe_sysctls;
pub(crate) mod values;

pub use sections::{ImageConfig, RuntimeConfig, ServerConfig};

use crate::system::numa::{Layout, SYSFS};
use crate::system::{machine, resolver, topology};
use cpu_policy::Policy;
use file::{Error, KubeletConfiguration, invalid};
use flags::Flags;
use k8s_openapi::api::core::v1::Taint;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use numa::Numa;
use serde_json::Value;
use shutdown_stages::Stage;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;
use thresholds::Thresholds;
use values::{Bounds, ClusterDns, KernelConfig, Marks};

const DEFAULT_LOG_BYTES: i64 = 10 << 20;
/// What `systemReserved` and `kubeReserved` may name, beside huge pages.
const RESERVABLE: [&str; 4] = ["cpu", "memory", "ephemeral-storage", "pid"];

/// Everything, typed.
#[derive(Clone, Debug)]
pub struct Config {
    pub node_name: String,
    pub hostname: String,
    pub node_ips: Vec<String>,
    pub kubeconfig: Option<PathBuf>,
    pub bootstrap_kubeconfig: Option<PathBuf>,
    pub runtime: RuntimeConfig,
    pub images: ImageConfig,
    pub kernel: KernelConfig,
    pub restart_bounds: Bounds,
    pub resolv_conf: Option<String>,
    /// `localStorageCapacityIsolation`.
    pub isolates_storage: bool,
    /// `--cloud-provider=external`.
    pub external_cloud: bool,
    pub annotations: BTreeMap<String, String>,
    /// The merged files and flags, for `/configz`.
    pub document: Value,
    pub root_dir: PathBuf,
    pub cert_dir: PathBuf,
    pub pod_logs_dir: String,
    pub static_pods: Option<PathBuf>,
    pub register: bool,
    pub taints: Vec<Taint>,
    pub labels: BTreeMap<String, String>,
    pub provider_id: Option<String>,
    pub server: ServerConfig,
    pub dns: ClusterDns,
    pub cgroup_root: String,
    pub cgroups_per_qos: bool,
    pub fail_cgroup_v1: bool,
    pub cpu_cfs_quota: bool,
    pub seccomp_default: bool,
    pub unsafe_sysctls: Vec<String>,
    pub max_pods: usize,
    /// Most processes of one pod.
    pub pod_pids_max: Option<i64>,
    pub pod_cidr: String,
    pub reserved: BTreeMap<String, Quantity>,
    /// Whether cgroup limits enforce the reservations.
    pub enforce_allocatable: bool,
    pub status_look_every: Duration,
    pub status_report_every: Duration,
    pub status_images_max: usize,
    pub lease_duration_s: i32,
    pub log_bytes_max: i64,
    pub log_files_max: usize,
    pub rotate_certificates: bool,
    pub image_marks: Marks,
    pub credential_providers: Vec<credential_providers::Provider>,
    pub thresholds: Thresholds,
    /// Set for `cpuManagerPolicy: static`.
    pub cpu_policy: Option<Policy>,
    pub shutdown_stages: Vec<Stage>,
    /// `syncFrequency`.
    pub sync_period: Duration,
}

impl Config {
    /// `makeIPTablesUtilChains`.
    pub(crate) fn guards_loopback(&self) -> bool {
        self.file().make_iptables_util_chains != Some(false)
    }

    /// The typed form of the document, which `try_from` has checked.
    pub(crate) fn file(&self) -> KubeletConfiguration {
        file::decode(self.document.clone()).unwrap_or_default()
    }

    /// `cpuCFSQuotaPeriod`, if it is set.
    pub(crate) fn cpu_period(&self) -> Result<Option<Duration>, Error> {
        const FIELD: &str = "cpuCFSQuotaPeriod";
        match file::duration(FIELD, self.file().cpu_cfs_quota_period.as_deref())? {
            Some(period) if !(1_000..=1_000_000).contains(&period.as_micros()) => {
                Err(invalid(FIELD, "must be from 1ms to 1s"))
            }
            period => Ok(period),
        }
    }

    /// The settings of the topology and memory managers, checked against the machine.
    pub(crate) fn numa(&self) -> Result<Numa, Error> {
        let withheld = |name: &str| {
            let reserved = self.reserved.get(name).map_or(0, crate::quantity::value);
            let threshold = || {
                self.thresholds
                    .memory_kept(machine::meminfo("MemTotal").unsigned_abs())
            };
            reserved.unsigned_abs() + if name == "memory" { threshold() } else { 0 }
        };
        Numa::new(&self.file(), read_layout, withheld)
    }

    /// Checks the fields that are read from [`Self::file`].
    fn checked(self) -> Result<Self, Error> {
        self.cpu_period()?;
        self.file().memory_qos()?;
        for field in self.numa()?.ineffective(&self.file()) {
            tracing::warn!("{field} has no effect while its manager's policy is none");
        }
        Ok(self)
    }
}

impl TryFrom<&Flags> for Config {
    type Error = Error;

    fn try_from(flags: &Flags) -> Result<Self, Error> {
        let document = sources::merged(flags)?;
        let (file, warnings) = file::typed(document.clone())?;
        warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
        doubtful::warnings(&file, &document).for_each(|warning| tracing::warn!("{warning}"));
        unsafe_sysctls::check_patterns(&file.allowed_unsafe_sysctls)?;
        let node_name = node_name(flags)?;
        let config = Config {
            hostname: node_name.clone(),
            node_name,
            node_ips: node_ips(flags.node_ip.as_deref())?,
            kubeconfig: flags.kubeconfig.clone(),
            bootstrap_kubeconfig: flags.bootstrap_kubeconfig.clone(),
            runtime: sections::runtime(&file)?,
            images: sections::images(&file)?,
            kernel: sections::kernel(&file)?,
            restart_bounds: sections::restart_bounds(&file)?,
            resolv_conf: file.resolv_conf.clone(),
            isolates_storage: file.local_storage_capacity_isolation.unwrap_or(true),
            external_cloud: has_external_cloud(flags),
            annotations: annotations(flags),
            document,
            root_dir: flags.root_dir.clone(),
            cert_dir: flags.cert_dir.clone(),
            pod_logs_dir: given(&file.pod_logs_dir).unwrap_or_else(|| "/var/log/pods".into()),
            static_pods: given(&file.static_pod_path).map(PathBuf::from),
            register: file.register_node.unwrap_or(true),
            taints: taints(flags, &file),
            labels: labels(flags.node_labels.as_deref().unwrap_or_default())?,
            provider_id: given(&file.provider_id),
            server: sections::server(&file)?,
            dns: cluster_dns(&file)?,
            cgroup_root: given(&file.cgroup_root).unwrap_or_else(|| "/".into()),
            cgroups_per_qos: file.cgroups_per_qos.unwrap_or(true),
            fail_cgroup_v1: file.fail_cgroup_v1.unwrap_or(false),
            cpu_cfs_quota: file.cpu_cfs_quota.unwrap_or(true),
            seccomp_default: file.seccomp_default.unwrap_or(false),
            unsafe_sysctls: file.allowed_unsafe_sysctls.clone(),
            max_pods: max_pods(&file, machine::cpus()),
            pod_pids_max: file.pod_pids_limit.filter(|limit| *limit > 0),
            pod_cidr: file.pod_cidr.clone().unwrap_or_default(),
            reserved: reserved(&file)?,
            enforce_allocatable: enforces_allocatable(&file),
            status_look_every: period(
                "nodeStatusUpdateFrequency",
                &file.node_status_update_frequency,
                10,
            )?,
            status_report_every: period(
                "nodeStatusReportFrequency",
                &file.node_status_report_frequency,
                300,
            )?,
            status_images_max: match file.node_status_max_images {
                None => limits::NODE_STATUS_IMAGES_MAX,
                Some(most) => usize::try_from(most).unwrap_or(usize::MAX),
            },
            lease_duration_s: file.node_lease_duration_seconds.filter(|s| *s > 0).unwrap_or(40),
            log_bytes_max: log_bytes_max(&file),
            image_marks: image_marks(&file)?,
            credential_providers: credential_providers(flags)?,
            cpu_policy: cpu_policy(&file)?,
            shutdown_stages: shutdown_stages::from_file(&file)?,
            sync_period: period("syncFrequency", &file.sync_frequency, 60)?,
            thresholds: Thresholds::from_file(&file)?,
            log_files_max: file.container_log_max_files.filter(|f| *f > 1).unwrap_or(5),
            rotate_certificates: file.rotate_certificates.unwrap_or(true),
        };
        config.checked()
    }
}

fn read_layout() -> Result<Layout, Error> {
    Layout::read(SYSFS.as_ref()).map_err(|error| invalid(SYSFS, error))
}

fn credential_providers(flags: &Flags) -> Result<Vec<credential_providers::Provider>, Error> {
    let config = flags.image_credential_provider_config.as_deref();
    let Some((config, programs)) = config.zip(flags.image_credential_provider_bin_dir.as_deref()) else {
        return Ok(Vec::new());
    };
    credential_providers::load(config, programs)
        .map_err(|why| invalid("--image-credential-provider-config", why))
}

fn node_name(flags: &Flags) -> Result<String, Error> {
    let name = flags.hostname_override.clone().unwrap_or_else(machine::hostname);
    match name.trim() {
        "" => Err(invalid(
            "--hostname-override",
            "required, because the host has no name",
        )),
        name => Ok(name.to_lowercase()),
    }
}

fn given(text: &Option<String>) -> Option<String> {
    text.clone().filter(|text| !text.is_empty())
}

fn period(field: &str, text: &Option<String>, default_s: u64) -> Result<Duration, Error> {
    Ok(file::duration(field, text.as_deref())?.unwrap_or(Duration::from_secs(default_s)))
}

fn has_external_cloud(flags: &Flags) -> bool {
    flags.cloud_provider.as_deref() == Some("external")
}

/// The annotation that passes `--node-ip` to a cloud controller manager.
pub(crate) const PROVIDED_NODE_IP: &str = "alpha.kubernetes.io/provided-node-ip";

fn annotations(flags: &Flags) -> BTreeMap<String, String> {
    let mut out = BTreeMap::from([(
        "volumes.kubernetes.io/controller-managed-attach-detach".into(),
        "true".into(),
    )]);
    if has_external_cloud(flags)
        && let Some(ips) = given(&flags.node_ip).filter(|ips| ips != "::" && ips != "0.0.0.0")
    {
        out.insert(PROVIDED_NODE_IP.into(), ips);
    }
    out
}

fn cluster_dns(file: &KubeletConfiguration) -> Result<ClusterDns, Error> {
    let servers = file.cluster_dns.clone().unwrap_or_default();
    for server in &servers {
        server
            .parse::<IpAddr>()
            .map_err(|_| invalid("clusterDNS", format!("{server:?} is not an IP address")))?;
    }

    Ok(ClusterDns {
        servers,
        domain: file.cluster_domain.clone().unwrap_or_default(),
        host: resolver::read_at_start(file.resolv_conf.as_deref())
            .map_err(|error| invalid("resolvConf", error))?,
    })
}

/// `maxPods`, or less where `podsPerCore` says so.
fn max_pods(file: &KubeletConfiguration, cpus: usize) -> usize {
    let most = file.max_pods.filter(|most| *most > 0).unwrap_or(110);
    match file.pods_per_core {
        None | Some(0) => most,
        Some(each) => most.min(each * cpus),
    }
}

/// The sum of `systemReserved` and `kubeReserved`.
fn reserved(file: &KubeletConfiguration) -> Result<BTreeMap<String, Quantity>, Error> {
    let mut milli: BTreeMap<String, i64> = BTreeMap::new();
    for (field, list) in [
        ("systemReserved", &file.system_reserved),
        ("kubeReserved", &file.kube_reserved),
    ] {
        for (name, amount) in list {
            if !RESERVABLE.contains(&name.as_str()) && !name.starts_with("hugepages-") {
                return Err(invalid(field, format!("cannot reserve {name:?} resource")));
            }
            let parsed = keelson_machinery::quantity::Quantity::parse(amount)
                .map_err(|why| invalid(field, format!("{name}: {why}")))?;
            if parsed.sign() < 0 {
                return Err(invalid(field, format!("{name}: {amount} is negative")));
            }
            *milli.entry(name.clone()).or_default() += parsed.milli_value();
        }
    }
    if !file.reserved_system_cpus.is_empty() {
        // Named CPUs count instead of amounts.
        milli.insert("cpu".into(), 1000 * cpus_listed(&file.reserved_system_cpus)?);
    }
    Ok(milli
        .into_iter()
        .map(|(name, milli)| (name, Quantity(format!("{milli}m"))))
        .collect())
}

/// `enforceNodeAllocatable`; the cgroups of the system and of Kubernetes are theirs to limit.
fn enforces_allocatable(file: &KubeletConfiguration) -> bool {
    let Some(levels) = &file.enforce_node_allocatable else {
        return true;
    };
    for level in levels
        .iter()
        .filter(|level| !matches!(level.as_str(), "pods" | "none"))
    {
        tracing::warn!(level, "enforceNodeAllocatable: this kubelet limits pods only");
    }
    levels.iter().any(|level| level == "pods")
}

/// How many CPUs a list like `0-3,8` names.
fn cpus_listed(list: &str) -> Result<i64, Error> {
    let reason = || format!("{list:?} is not a list of CPUs such as 0-3,8");
    Ok(topology::parse(list)
        .ok_or_else(|| invalid("reservedSystemCPUs", reason()))?
        .len() as i64)
}

fn cpu_policy(file: &KubeletConfiguration) -> Result<Option<Policy>, Error> {
    match file.cpu_manager_policy.as_str() {
        "" | "none" | "None" => {
            if !file.cpu_manager_policy_options.is_empty() {
                tracing::warn!("cpuManagerPolicyOptions has no effect without cpuManagerPolicy: static");
            }
            Ok(None)
        }
        "static" => {
            let reserved_milli = reserved(file)?.get("cpu").map_or(0, crate::quantity::milli);
            Policy::on(file, reserved_milli, read_layout()?).map(Some)
        }
        _ => Err(invalid("cpuManagerPolicy", "must be none or static")),
    }
}

/// As upstream, a negative size turns rotation off.
fn log_bytes_max(file: &KubeletConfiguration) -> i64 {
    let size = file.container_log_max_size.clone().map(Quantity);
    match size.as_ref().map_or(0, crate::quantity::value) {
        ..0 => i64::MAX,
        0 => DEFAULT_LOG_BYTES,
        bytes => bytes,
    }
}

/// `0.0.0.0` and `::` choose the family of the default route's address.
fn node_ips(flag: Option<&str>) -> Result<Vec<String>, Error> {
    let parse = |ip: &str| {
        ip.trim()
            .parse::<IpAddr>()
            .map_err(|_| invalid("--node-ip", format!("{ip:?} is not an IP address")))
    };
    let ips: Vec<IpAddr> = flag
        .filter(|text| !text.is_empty())
        .unwrap_or("0.0.0.0")
        .split(',')
        .map(parse)
        .collect::<Result<_, _>>()?;
    let resolve = |ip: IpAddr| {
        if ip.is_unspecified() {
            machine::default_address(ip.is_ipv6())
        } else {
            Some(ip)
        }
    };
    Ok(ips
        .into_iter()
        .filter_map(resolve)
        .map(|ip| ip.to_string())
        .collect())
}

fn labels(text: &str) -> Result<BTreeMap<String, String>, Error> {
    text.split(',')
        .filter(|p| !p.is_empty())
        .map(|pair| {
            let (key, value) = pair
                .split_once('=')
                .ok_or_else(|| invalid("--node-labels", format!("{pair:?} is not key=value")))?;
            Ok((key.to_owned(), value.to_owned()))
        })
        .collect()
}

fn image_marks(file: &KubeletConfiguration) -> Result<Marks, Error> {
    let percent =
        |value: Option<i32>, default| u64::try_from(value.unwrap_or(default)).ok().filter(|p| *p <= 100);
    let high = percent(file.image_gc_high_threshold_percent, 85);
    let low = percent(file.image_gc_low_threshold_percent, 80);
    match (high, low) {
        (Some(high_percent), Some(low_percent)) if low_percent < high_percent => Ok(Marks {
            high_percent,
            low_percent,
        }),
        _ => Err(invalid(
            "imageGCLowThresholdPercent",
            "must be less than imageGCHighThresholdPercent, both from 0 to 100",
        )),
    }
}

/// The taints the node registers with.
fn taints(flags: &Flags, file: &KubeletConfiguration) -> Vec<Taint> {
    let mut taints = file.register_with_taints.clone().unwrap_or_default();
    if has_external_cloud(flags) {
        // Until the cloud's controller has looked at the node.
        taints.push(Taint {
            key: "node.cloudprovider.kubernetes.io/uninitialized".into(),
            value: Some("true".into()),
            effect: "NoSchedule".into(),
            time_added: None,
        });
    }
    taints
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    fn config(flags: &[&str]) -> anyhow::Result<Config> {
        let always = [
            "kubelet",
            "--hostname-override=N1",
            "--node-ip=10.0.0.1",
            "--resolv-conf=",
        ];
        Config::try_from(&Flags::try_parse_from([&always, flags].concat()).unwrap()).map_err(Into::into)
    }

    #[test]
    fn flags_become_settings() {
        let config = config(&[
            "--node-labels=a=b,c=",
            "--register-with-taints=k=v:NoSchedule,x:NoExecute",
            "--cloud-provider=external",
            "--cluster-dns=10.96.0.10",
            "--feature-gates=NodeSwap=true",
            "--kube-api-qps=100",
        ])
        .unwrap();
        assert_eq!(config.node_name, "n1");
        assert_eq!(config.labels["a"], "b");
        let taints: Vec<&str> = config.taints.iter().map(|taint| taint.key.as_str()).collect();
        assert_eq!(
            taints,
            ["k", "x", "node.cloudprovider.kubernetes.io/uninitialized"]
        );
        assert_eq!((config.server.port, config.max_pods), (10250, 110));
    }

    #[test]
    fn what_is_reserved_adds_up() {
        let reserved = |flags: &[&str]| anyhow::Ok(config(flags)?.reserved);
        let both = reserved(&[
            "--system-reserved=cpu=200m,memory=1Gi",
            "--kube-reserved=cpu=1,pid=100",
        ])
        .unwrap();
        assert_eq!(crate::quantity::milli(&both["cpu"]), 1200);
        assert_eq!(crate::quantity::value(&both["memory"]), 1 << 30);
        let named = reserved(&["--system-reserved=cpu=200m", "--reserved-cpus=0-1,5"]).unwrap();
        assert_eq!(crate::quantity::milli(&named["cpu"]), 3000);
        for (flag, why) in [
            ("--kube-reserved=gpu=1", "cannot reserve \"gpu\" resource"),
            ("--kube-reserved=cpu=much", "kubeReserved: cpu:"),
            ("--reserved-cpus=3-1", "not a list of CPUs"),
        ] {
            let error = reserved(&[flag]).unwrap_err().to_string();
            assert!(error.contains(why), "{error}");
        }
    }

    #[test]
    fn settings_that_would_be_silently_wrong_are_refused() {
        for (flag, why) in [
            ("--cluster-dns=nope", "not an IP address"),
            ("--cgroup-driver=other", "must be cgroupfs or systemd"),
            ("--cpu-manager-policy=static", "requires reservedSystemCPUs"),
            (
                "--memory-manager-policy=Static",
                "reservedMemory: memory adds up to 0",
            ),
            ("--cpu-cfs-quota-period=2s", "from 1ms to 1s"),
            ("--runonce", "runs until it is stopped"),
            ("--tls-min-version=TLS1", "tlsMinVersion"),
        ] {
            let error = config(&[flag]).unwrap_err().to_string();
            assert!(error.contains(why), "{flag}: {error}");
        }
    }

    #[test]
    fn files_lie_over_each_other_and_flags_over_them() {
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, fields: &str| {
            let head = "apiVersion: kubelet.config.k8s.io/v1beta1\nkind: KubeletConfiguration\n";
            std::fs::write(dir.path().join(name), format!("{head}{fields}\n")).unwrap();
        };
        write(
            "main",
            "maxPods: 1\nport: 1\nevictionHard: {memory.available: 1Gi, nodefs.available: 1%}",
        );
        write(
            "10.conf",
            "maxPods: 2\nport: 2\nevictionHard: {memory.available: 2Gi}",
        );
        write("20.conf", "maxPods: 3");
        write("other", "nonsense: 1");
        let (main, parts) = (dir.path().join("main"), dir.path());
        let files = [
            format!("--config={}", main.display()),
            format!("--config-dir={}", parts.display()),
        ];
        let files: Vec<&str> = files.iter().map(String::as_str).collect();
        let read = config(&[&files[..], &["--max-pods=4"]].concat()).unwrap();
        assert_eq!((read.max_pods, read.server.port), (4, 2));
        assert_eq!(
            (read.thresholds.memory_kept(0), read.thresholds.disk_kept(100)),
            (2 << 30, 1)
        );
        write("30.conf", "nonsense: 1");
        let error = config(&files).unwrap_err().to_string();
        assert!(error.contains("30.conf: nonsense: unknown field"), "{error}");
    }

    #[test]
    fn switches_that_restrict_access_take_effect() {
        let server = config(&[
            "--enable-server=false",
            "--enable-debugging-handlers=false",
            "--authorization-webhook-cache-authorized-ttl=1s",
        ])
        .unwrap()
        .server;
        assert!(!server.enabled && !server.debugging_handlers);
        assert_eq!(server.cache_lifetimes.allowed, Duration::from_secs(1));
    }

    #[test]
    fn empty_and_negative_values_switch_features_off() {
        let off = config(&["--enforce-node-allocatable=", "--container-log-max-size=-1"]).unwrap();
        assert_eq!((off.enforce_allocatable, off.log_bytes_max), (false, i64::MAX));
    }

    #[test]
    fn loopback_guard_is_on_unless_disabled() {
        assert!(config(&[]).unwrap().guards_loopback());
        assert!(
            !config(&["--make-iptables-util-chains=false"])
                .unwrap()
                .guards_loopback()
        );
        assert!(file::decode(serde_json::json!({"makeIPTablesUtilChains": "no"})).is_err());
    }
}
