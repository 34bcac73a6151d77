//! The paths of a node's files: upstream's locations, or all below `--state-dir`.

use std::path::{Path, PathBuf};

/// Where `deploy/up.sh` may have put a cluster: its link to the one that started last, and its default directory.
pub const LOCAL_CLUSTERS: [&str; 2] = ["/run/keelson-local", "/var/lib/keelson/local"];

/// The paths of one node.
#[derive(Clone, Debug, Default, serde::Deserialize, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Layout {
    state_dir: Option<PathBuf>,
    cert_dir: Option<PathBuf>,
}

impl Layout {
    /// `state_dir`: all below it; `cert_dir` moves the certificates alone.
    pub fn new(state_dir: Option<PathBuf>, cert_dir: Option<PathBuf>) -> Self {
        let absolute = |dir: PathBuf| std::path::absolute(&dir).unwrap_or(dir);
        Self {
            state_dir: state_dir.map(absolute),
            cert_dir: cert_dir.map(absolute),
        }
    }

    /// The first of `dirs` that holds a node, if this layout has no trace of one.
    #[doc(hidden)]
    pub fn or_local_cluster(self, dirs: &[&Path]) -> Self {
        let traces = [self.record(), self.conf("kubelet"), self.pki_file("ca.crt")];
        if traces.iter().any(|file| file.exists()) {
            return self;
        }
        let mut local = dirs.iter().map(|dir| Self::new(Some(dir.into()), None));
        local.find(|layout| layout.record().exists()).unwrap_or(self)
    }

    fn pick(&self, local: &str, system: &str) -> PathBuf {
        self.state_dir
            .as_ref()
            .map_or_else(|| PathBuf::from(system), |dir| dir.join(local))
    }

    /// Whether the node uses `--state-dir`.
    pub fn is_local(&self) -> bool {
        self.state_dir.is_some()
    }

    /// Certificates and keys.
    pub fn pki(&self) -> PathBuf {
        self.cert_dir
            .clone()
            .unwrap_or_else(|| self.pick("pki", "/etc/kubernetes/pki"))
    }

    /// A file of the certificates' directory.
    pub fn pki_file(&self, name: &str) -> PathBuf {
        self.pki().join(name)
    }

    /// The kubeconfig directory.
    pub fn conf_dir(&self) -> PathBuf {
        self.pick("", "/etc/kubernetes")
    }

    /// `admin` gives `admin.conf`.
    pub fn conf(&self, name: &str) -> PathBuf {
        self.conf_dir().join(format!("{name}.conf"))
    }

    /// The store's data.
    pub fn store(&self) -> PathBuf {
        self.pick("store", "/var/lib/etcd")
    }

    /// The kubelet's root directory.
    pub fn kubelet(&self) -> PathBuf {
        self.pick("kubelet", "/var/lib/kubelet")
    }

    pub fn state_dir(&self) -> Option<&Path> {
        self.state_dir.as_deref()
    }

    pub fn kubelet_config(&self) -> PathBuf {
        self.kubelet().join("config.yaml")
    }

    pub fn proxy_config(&self) -> PathBuf {
        self.conf_dir().join("kube-proxy.yaml")
    }

    /// The settings this node was set up with.
    pub fn record(&self) -> PathBuf {
        self.conf_dir().join("keelson-node.json")
    }

    /// The balancer's list of API servers.
    pub fn api_servers(&self) -> PathBuf {
        self.conf_dir().join("api-servers")
    }

    /// The previous files, while an upgrade is in progress.
    pub fn rollback(&self) -> PathBuf {
        self.conf_dir().join("keelson-rollback.json")
    }

    /// One directory of binaries per release.
    pub fn releases(&self) -> PathBuf {
        self.pick("releases", "/opt/keelson/releases")
    }

    /// The node's ticket and current order.
    #[doc(hidden)]
    pub fn orders(&self) -> PathBuf {
        self.kubelet().join("keelson-orders")
    }

    /// The packages that a control node serves, named by their SHA-256.
    #[doc(hidden)]
    pub fn packages(&self) -> PathBuf {
        self.kubelet().join("keelson-packages")
    }

    /// The data of an optional add-on.
    pub fn addon_data(&self, name: &str) -> PathBuf {
        self.pick("", "/var/lib/keelson").join(name)
    }

    /// Image archives that the agent imports.
    #[doc(hidden)]
    pub fn image_archives(&self) -> PathBuf {
        self.addon_data("image-archives")
    }

    /// The images of those archives, one per line. The kubelet keeps them from garbage collection.
    #[doc(hidden)]
    pub fn kept_images(&self) -> PathBuf {
        self.kubelet().join("keelson-kept-images")
    }

    /// The private files that give the runtime the cluster's registry setting.
    #[doc(hidden)]
    pub fn registries(&self) -> PathBuf {
        self.conf_dir().join("registries")
    }

    /// The default directory for backups.
    pub fn backups(&self) -> PathBuf {
        self.pick("backups", "/var/backups/keelson")
    }

    /// Excludes other commands that change this node until the result is dropped.
    pub fn lock(&self) -> anyhow::Result<std::fs::File> {
        use anyhow::Context;
        let dir = self.pick("", "/run/kubeadm");
        let file = std::fs::create_dir_all(&dir)
            .and_then(|()| std::fs::File::open(&dir))
            .with_context(|| format!("lock {} (this command needs root)", dir.display()))?;
        file.try_lock()
            .context("another kubeadm command is changing this node")?;
        Ok(file)
    }

    /// Logs of pods.
    pub fn pod_logs(&self) -> PathBuf {
        self.pick("log/pods", "/var/log/pods")
    }

    /// Static pods' manifests.
    pub fn manifests(&self) -> PathBuf {
        self.pick("manifests", "/etc/kubernetes/manifests")
    }

    /// Manifests that a control node's agent applies to the cluster.
    #[doc(hidden)]
    pub fn cluster_manifests(&self) -> PathBuf {
        self.conf_dir().join("cluster-manifests")
    }

    /// The checksum of the record of applied manifests that this node wrote last.
    #[doc(hidden)]
    pub fn manifests_checksum(&self) -> PathBuf {
        self.kubelet().join("keelson-manifests.sha256")
    }

    /// The last signed version of the registry setting that this node has seen. Every release's `reset` removes it.
    #[doc(hidden)]
    pub fn registries_version(&self) -> PathBuf {
        self.kubelet().join("keelson-registries.json")
    }

    /// Unit files.
    pub fn units(&self) -> PathBuf {
        self.pick("units", "/etc/systemd/system")
    }

    #[doc(hidden)]
    pub fn kubelet_drop_ins(&self) -> PathBuf {
        self.units().join("kubelet.service.d")
    }

    /// Process ids and sockets.
    pub fn run(&self) -> PathBuf {
        self.pick("run", "/run/keelson")
    }

    /// Where a unit's program says why it failed.
    #[doc(hidden)]
    pub fn fatal_file(&self, unit: &str) -> PathBuf {
        self.pick("run", "/run")
            .join(format!("keelson-fatal-{unit}/cause.json"))
    }

    /// Component logs under the supervisor.
    pub fn log(&self) -> PathBuf {
        self.pick("log", "/var/log/keelson")
    }

    /// CNI configuration.
    pub fn cni_conf(&self) -> PathBuf {
        self.pick("cni/net.d", "/etc/cni/net.d")
    }

    /// The runtime's socket when none was named.
    pub fn runtime_socket(&self) -> PathBuf {
        self.pick(
            "run/containerd/containerd.sock",
            "/run/containerd/containerd.sock",
        )
    }

    /// The private containerd's directory (local form only).
    pub fn containerd(&self) -> PathBuf {
        self.pick("containerd", "/var/lib/containerd")
    }
}

/// The directory of this kubeadm, which also holds the other binaries.
pub fn bin_dir() -> std::io::Result<PathBuf> {
    let own = std::env::current_exe()?;
    Ok(own
        .parent()
        .map_or_else(|| PathBuf::from("/usr/bin"), Path::to_path_buf))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_cluster_is_found_only_on_a_machine_that_is_no_node() {
        let [system, stale, local] = [(); 3].map(|()| tempfile::tempdir().unwrap());
        let layout = |dir: &tempfile::TempDir| Layout::new(Some(dir.path().into()), None);
        let found = || layout(&system).or_local_cluster(&[stale.path(), local.path()]);
        assert_eq!(found().state_dir(), Some(system.path()));
        std::fs::write(layout(&local).record(), "{}").unwrap();
        assert_eq!(found().state_dir(), Some(local.path()));
        std::fs::write(layout(&system).conf("kubelet"), "").unwrap();
        assert_eq!(found().state_dir(), Some(system.path()));
    }

    #[test]
    fn state_directory_replaces_system_paths() {
        assert_eq!(
            Layout::default().conf("admin"),
            Path::new("/etc/kubernetes/admin.conf")
        );
        let local = Layout::new(Some("/x".into()), None);
        assert_eq!(local.conf("admin"), Path::new("/x/admin.conf"));
        assert_eq!(local.pki_file("ca.crt"), Path::new("/x/pki/ca.crt"));
    }
}
