//! The cgroup driver: which one the container runtime uses, and how it names cgroups.

use crate::resources::cri::Cri;
use crate::settings::values::Driver;
use keelson_proto::cri::v1::CgroupDriver;
use serde_json::Value;

impl Driver {
    /// The runtime's driver. `configured` applies only if the runtime does not tell.
    pub async fn detect(cri: &Cri, configured: Option<Self>) -> Result<Self, tonic::Status> {
        // Always asked, because a metric reports runtimes that lack the call.
        let answer = cri.cgroup_driver().await;
        // containerd's configuration comes first. Before 2.0 it has no RuntimeConfig call, and since then that call
        // guesses systemd for a handler without options, although runc then uses cgroupfs.
        let reported = match Self::of_containerd(&cri.verbose_config().await?) {
            Some(driver) => Some(driver),
            None => answer?.map(|driver| match driver {
                CgroupDriver::Systemd => Self::Systemd,
                CgroupDriver::Cgroupfs => Self::Cgroupfs,
            }),
        };
        let driver = reported.or(configured).unwrap_or_default();
        if configured.is_some_and(|configured| configured != driver) {
            tracing::warn!(
                "cgroupDriver has no effect here: the container runtime uses {}",
                driver.as_str()
            );
        }
        Ok(driver)
    }

    fn of_containerd(config: &Value) -> Option<Self> {
        let default = config.pointer("/containerd/defaultRuntimeName")?.as_str()?;
        let handler = config.pointer("/containerd/runtimes")?.get(default)?;
        let switches = [
            handler.pointer("/options/SystemdCgroup"),
            config.pointer("/systemdCgroup"),
        ];
        if switches.contains(&Some(&Value::Bool(true))) {
            return Some(Self::Systemd);
        }
        handler
            .pointer("/runtimeType")?
            .as_str()?
            .starts_with("io.containerd.runc.")
            .then_some(Self::Cgroupfs)
    }

    /// The value of `cgroupDriver`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Cgroupfs => "cgroupfs",
            Self::Systemd => "systemd",
        }
    }

    /// The path of the cgroup `name` below `parent`. A slice's name repeats its ancestors', joined by dashes.
    pub(super) fn child(self, parent: &str, name: &str) -> String {
        if self == Self::Cgroupfs || name.ends_with(".slice") {
            return format!("{parent}/{name}");
        }
        let name = name.replace('-', "_");
        match leaf(parent).strip_suffix(".slice") {
            Some(ancestors) => format!("{parent}/{ancestors}-{name}.slice"),
            None => format!("{parent}/{name}.slice"),
        }
    }

    /// The pod uid in the name of a cgroup directory.
    pub(super) fn pod_uid(self, directory: &str) -> Option<String> {
        match self {
            Self::Cgroupfs => directory.strip_prefix("pod").map(str::to_owned),
            Self::Systemd => Some(
                directory
                    .strip_suffix(".slice")?
                    .rsplit('-')
                    .next()?
                    .strip_prefix("pod")?
                    .replace('_', "-"),
            ),
        }
    }
}

/// The last component of a cgroup path.
pub(super) fn leaf(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    use serde_json::json;

    #[test]
    fn systemd_slices_have_upstream_names() {
        let path = ["kubepods", "burstable", "pod1-2"]
            .iter()
            .fold(String::new(), |parent, name| Driver::Systemd.child(&parent, name));
        assert_eq!(
            path,
            "/kubepods.slice/kubepods-burstable.slice/kubepods-burstable-pod1_2.slice"
        );
        assert_eq!(Driver::Systemd.pod_uid(leaf(&path)).as_deref(), Some("1-2"));
        assert_eq!(Driver::Systemd.pod_uid("kubepods-burstable.slice"), None);
    }

    #[test]
    fn reads_the_driver_of_containerds_default_handler() {
        for (options, driver) in [
            (json!({"SystemdCgroup": true}), Driver::Systemd),
            (json!({"SystemdCgroup": false}), Driver::Cgroupfs),
            (Value::Null, Driver::Cgroupfs),
        ] {
            let handler = json!({"runtimeType": "io.containerd.runc.v2", "options": options});
            let config = json!({"containerd": {"defaultRuntimeName": "crun", "runtimes": {"crun": handler}}});
            assert_eq!(Driver::of_containerd(&config), Some(driver));
        }
        assert_eq!(Driver::of_containerd(&json!({"sandboxImage": "pause"})), None);
    }
}
