//! `kubeadm reset`: undoes `init` and `join` on this machine.
//!
//! Pods go first, then kernel state, then files. A failed step is reported and the others still run.

pub(crate) mod host;
pub(crate) mod kept;
pub mod membership;
mod mounts;
mod neighbours;
pub(crate) mod plan;
pub(crate) mod procedure;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::bail;
use mounts::unmount_below;

use self::host::ResetHost;
use crate::engine::{Engine, Host};
use crate::host::{cri, plugin_link, precious, services};
use crate::io::files::remove_file;
use crate::io::process;
use crate::model::addons::optional;
use crate::model::adoption;
use crate::model::layout::Layout;
use crate::model::service_manager::ServiceManager;
use crate::model::settings::Settings;
use crate::operations::firewall;
use crate::operations::machine::Machine;
use crate::render::units::ALL as UNITS;

pub use mounts::remove_dir;

/// A node's kubeconfigs, without extension.
const CONFS: [&str; 10] = [
    "admin",
    "super-admin",
    "kubelet",
    "bootstrap-kubelet",
    "controller-manager",
    "scheduler",
    "kube-proxy",
    "cluster-dns",
    "network",
    crate::certificates::kubeconfig::AGENT_CONF,
];

/// How long killed processes may take to leave their cgroups.
const CGROUP_LIMIT: Duration = Duration::from_secs(10);

/// The inputs of a reset.
pub struct Reset<'a> {
    pub manager: ServiceManager,
    pub layout: &'a Layout,
    pub cri_socket: &'a str,
    pub bin_dir: &'a Path,
    /// `/sys/fs/cgroup`.
    pub cgroup_root: &'a Path,
    /// Keep certificates, administrators' kubeconfigs, settings and the store: the next `init` finds the same cluster.
    pub keep_data: bool,
    /// The data directory of this node's store member, if it has one.
    pub store_dir: Option<PathBuf>,
}

impl Reset<'_> {
    /// The directories to delete.
    pub fn directories(&self) -> Vec<PathBuf> {
        let layout = self.layout;
        let mut dirs = vec![
            layout.manifests(),
            layout.kubelet(),
            layout.pod_logs(),
            layout.releases(),
            layout.addon_data(optional::LOGS.name),
        ];
        if !layout.is_local() {
            dirs.extend([layout.run(), layout.log()]);
        }
        if !self.keep_data {
            dirs.extend(self.store_dir.clone().into_iter().chain([layout.pki()]));
        }
        dirs
    }
}

/// The data directory of this node's store member, if it has one.
pub(crate) fn store_dir(host: &impl Host, layout: &Layout, recorded: Option<&Settings>) -> Option<PathBuf> {
    match recorded {
        Some(settings) => settings.has_store().then(|| settings.store_dir()),
        // Without any sign of a stacked member, the directory may belong to an external etcd.
        None => {
            (layout.is_local() || host.exists(&layout.pki_file("etcd/server.crt"))).then(|| layout.store())
        }
    }
}

/// The kubelet's directories outside its standard root directory.
fn moved_kubelet_directories(layout: &Layout, settings: Option<&Settings>) -> Vec<PathBuf> {
    let roots = crate::phase::paths::other_kubelet_roots(layout, settings);
    let absolute = roots.iter().filter(|root| root.is_absolute());
    absolute.flat_map(|root| mounts::of_kubelet(root)).collect()
}

/// Stops the node's services and removes its pods, rules and files; every failure at the end.
pub async fn run(reset: &Reset<'_>) -> anyhow::Result<()> {
    let settings = Settings::load(reset.layout).ok().flatten();
    let mut procedure = procedure::Resetting::new(reset, settings.as_ref());
    Engine::without_lock(&Machine, reset.layout, false)
        .run(&mut procedure)
        .await
}

/// Names the directories with users' data, and removes those that are empty.
fn report_kept_data(host: &impl ResetHost, layout: &Layout) {
    for (what, dir) in [
        (
            "persistent volumes",
            layout.addon_data(optional::LOCAL_STORAGE.name),
        ),
        ("image archives", layout.image_archives()),
        ("manifests", layout.cluster_manifests()),
    ] {
        host.remove_if_empty(&dir);
        if host.exists(&dir) {
            host.say("reset", format!("Keeping the {what} in {}", dir.display()));
        }
    }
}

/// Returns the removed pods' UIDs.
async fn remove_pods(reset: &Reset<'_>) -> anyhow::Result<Vec<String>> {
    if reset.layout.is_local() {
        if reset.manager != ServiceManager::Supervisor || !services::supervises_runtime(reset.layout) {
            return Ok(Vec::new());
        }
        cri::wait_for(reset.cri_socket).await?;
    }
    cri::remove_pods(reset.cri_socket).await
}

/// Has an add-on remove the rules, routes and files that it created.
pub fn clean_up_after(unit: &str, bin_dir: &Path, layout: &Layout) -> anyhow::Result<()> {
    if unit == crate::render::units::AGENT {
        return crate::host::probe::guard::remove_all();
    }
    let binary = bin_dir.join(unit);
    if !matches!(unit, "kube-proxy" | "keelson-network") || !binary.exists() {
        return Ok(());
    }
    let mut command = Command::new(binary);
    command.arg("--cleanup");
    if unit == "keelson-network" {
        command.arg("--cni-conf-dir").arg(layout.cni_conf());
        if neighbours::share_cni_state(layout) {
            // There is nothing to remove at this path.
            command.arg("--cni-state-dir").arg(layout.run().join("cni"));
        }
    }
    process::output(&mut command).map(drop)
}

/// Removes the pod cgroups. It waits for this node's pods to exit and leaves those of other nodes on the host.
fn remove_cgroups(root: &Path, our_pods: &[String]) -> anyhow::Result<()> {
    let mut trees = vec![root.join("kubepods")];
    let entries = std::fs::read_dir(root).into_iter().flatten().flatten();
    trees.extend(entries.map(|entry| entry.path().join("kubepods")));
    let began = Instant::now();
    for tree in &trees {
        remove_empty(&tree.with_extension("slice"));
        loop {
            remove_empty(tree);
            let Some(left) = our_pods.iter().find_map(|uid| cgroup_of(tree, uid)) else {
                break;
            };
            if began.elapsed() > CGROUP_LIMIT {
                bail!("processes are still running in the cgroup {}", left.display());
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }
    Ok(())
}

/// A pod's cgroup below `kubepods`, whichever class it has.
fn cgroup_of(tree: &Path, uid: &str) -> Option<PathBuf> {
    let classes = ["", "burstable", "besteffort"];
    let mut candidates = classes
        .iter()
        .map(|class| tree.join(class).join(format!("pod{uid}")));
    candidates.find(|dir| dir.exists())
}

/// Removes the empty cgroups in a tree.
fn remove_empty(dir: &Path) {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    for child in entries.map(|entry| entry.path()).filter(|path| path.is_dir()) {
        remove_empty(&child);
    }
    // The caller checks what is left.
    _ = std::fs::remove_dir(dir);
}

fn remove_files(host: &impl ResetHost, reset: &Reset<'_>) -> anyhow::Result<()> {
    let layout = reset.layout;
    host.remove_leftovers(layout)?;
    if reset.keep_data {
        host.keep_settings(layout)?;
    } else {
        host.remove(&kept::path(layout))?;
    }
    remove_configuration(
        host,
        layout,
        if reset.keep_data {
            &["kubelet", "bootstrap-kubelet"]
        } else {
            &CONFS
        },
    )
}

/// The record goes last, so that a repeated reset still knows the node's directories.
fn remove_configuration(host: &impl ResetHost, layout: &Layout, kubeconfigs: &[&str]) -> anyhow::Result<()> {
    host.remove_dir_except(&adoption::directory(layout), &[])?;
    for file in host.entries(&layout.kubelet_drop_ins()) {
        if host.read(&file).is_ok_and(|text| text == adoption::DROP_IN_MASK) {
            host.remove(&file)?;
        }
    }
    // These belong to the cluster, like the administrator's kubeconfig.
    let addons = optional::ALL
        .iter()
        .map(|addon| addon.unit)
        .chain([optional::INGRESS_PROXY.conf])
        .filter(|_| kubeconfigs.contains(&"admin"))
        .map(|name| layout.conf(name));
    // A kept member needs to find the others.
    let servers = (!host.exists(&kept::path(layout))).then(|| layout.api_servers());
    let others = [
        layout.proxy_config(),
        layout.conf_dir().join("kube-proxy-host-ports"),
        layout.rollback(),
        crate::model::local_settings::path(layout),
        layout.record(),
    ];
    kubeconfigs
        .iter()
        .map(|name| layout.conf(name))
        .chain(addons)
        .chain(servers)
        .chain(crate::engine::journal::paths(host, layout))
        .chain(others)
        .try_for_each(|file| host.remove(&file))?;
    host.forget_firewall_peers(layout)?;
    host.remove_if_empty(&crate::model::holds::directory(layout));
    if !layout.is_local() {
        host.remove_if_empty(&layout.conf_dir());
    }
    Ok(())
}

/// The links of `/var/log/containers` that point to this node's logs.
fn remove_container_logs(pod_logs: &Path) -> anyhow::Result<()> {
    let links = Path::new("/var/log/containers");
    let Ok(entries) = std::fs::read_dir(links) else {
        return Ok(());
    };
    for entry in entries.flatten() {
        if std::fs::read_link(entry.path()).is_ok_and(|target| target.starts_with(pod_logs)) {
            remove_file(&entry.path())?;
        }
    }
    remove_if_empty(links);
    Ok(())
}

/// Removes what a failed join has written, including the directories in `created`.
pub fn remove_node(manager: ServiceManager, layout: &Layout, created: &[PathBuf]) -> anyhow::Result<()> {
    services::remove(manager, layout, UNITS)?;
    plugin_link::remove(layout)?;
    unmount_below(&layout.kubelet())?;
    let moved = moved_kubelet_directories(layout, Settings::load(layout).ok().flatten().as_ref());
    moved.iter().try_for_each(|dir| unmount_below(dir))?;
    created
        .iter()
        .chain(&moved)
        .chain(&[layout.kubelet(), layout.releases()])
        .try_for_each(|dir| mounts::remove_dir_except(dir, &precious::below(dir, layout, None)))?;
    let closed = firewall::is_managed(layout).then(|| firewall::close(layout, false));
    remove_configuration(&Machine, layout, &CONFS).and(closed.unwrap_or(Ok(())))
}

fn remove_if_empty(dir: &Path) {
    _ = std::fs::remove_dir(dir);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removes_empty_pod_cgroups() {
        let root = tempfile::tempdir().unwrap();
        for dir in [
            "cpu/kubepods/besteffort/pod1/c",
            "memory/kubepods",
            "kubepods/burstable",
            "cpu/others",
        ] {
            std::fs::create_dir_all(root.path().join(dir)).unwrap();
        }
        // Unlike the kernel's, a file keeps this one from being removed.
        let busy = root.path().join("pids/kubepods/pod2");
        std::fs::create_dir_all(&busy).unwrap();
        std::fs::write(busy.join("process"), "").unwrap();
        remove_cgroups(root.path(), &["1".to_owned()]).unwrap();
        let there = |dir: &str| root.path().join(dir).exists();
        assert!(
            there("cpu/others") && !there("cpu/kubepods") && !there("memory/kubepods") && !there("kubepods")
        );
        assert!(busy.exists(), "another node's pod");
        assert_eq!(cgroup_of(&root.path().join("pids/kubepods"), "2"), Some(busy));
    }

    #[tokio::test]
    async fn removes_only_the_kubelets_files_from_a_chosen_root_directory() {
        let (dir, mut settings) = crate::testing::control_node();
        let root = dir.path().join("disk");
        let flag = format!("--root-dir={}", root.display());
        settings.node.kubelet_extra_args = crate::model::configuration::parse_flags([flag]);
        settings.save().unwrap();
        for file in ["pods/1/token", "other"] {
            crate::io::files::write_public(&root.join(file), "x").unwrap();
        }
        let reset = Reset {
            manager: ServiceManager::None,
            layout: &settings.layout,
            cri_socket: "unix:///nowhere",
            bin_dir: Path::new("/nowhere"),
            cgroup_root: dir.path(),
            keep_data: false,
            store_dir: None,
        };
        run(&reset).await.unwrap();
        assert!(!root.join("pods").exists() && root.join("other").exists());
    }

    #[tokio::test]
    async fn resets_a_state_directory_with_and_without_its_data() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(Some(dir.path().to_owned()), None);
        let write = |path: PathBuf| {
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, "x").unwrap();
        };
        let files = || {
            write(layout.pki_file("ca.crt"));
            write(layout.store().join("member/log"));
            write(layout.kubelet().join("config.yaml"));
            ["admin", "kubelet"]
                .iter()
                .for_each(|name| write(layout.conf(name)));
        };
        let reset = |keep_data| Reset {
            manager: ServiceManager::None,
            layout: &layout,
            cri_socket: "unix:///nowhere",
            bin_dir: Path::new("/nowhere"),
            cgroup_root: dir.path(),
            keep_data,
            store_dir: Some(layout.store()),
        };
        files();
        run(&reset(true)).await.unwrap();
        let there = |path: PathBuf| path.exists();
        assert!(there(layout.pki_file("ca.crt")) && there(layout.store()) && there(layout.conf("admin")));
        assert!(!there(layout.kubelet()) && !there(layout.conf("kubelet")));
        files();
        run(&reset(false)).await.unwrap();
        run(&reset(false)).await.unwrap();
        assert!(!there(layout.pki()) && !there(layout.store()) && !there(layout.conf("admin")));

        write(layout.manifests().join("own.yaml"));
        run(&reset(false)).await.unwrap();
        assert!(there(layout.manifests()), "the directory holds no node");

        files();
        let kept = ["a.tar", "old/b.tar.gz.age", "linked/any"].map(|name| layout.store().join(name));
        kept.iter().cloned().for_each(write);
        std::os::unix::fs::symlink(layout.store().join("linked"), layout.backups()).unwrap();
        run(&reset(false)).await.unwrap();
        assert!(kept.into_iter().all(there) && !there(layout.store().join("member")));
    }
}
