//! The invariant of all lives: no container starts with something that a running container of another pod has.
//!
//! The scripted runtime evaluates it at each start.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use keelson_proto::cri::v1 as cri;
use serde_json::Value;

/// Where lives put their `ReadWriteOnce` claims.
const CLAIM_PATHS: [&str; 2] = ["/data", "/disk"];
/// Containers that ask for less than one CPU have the shared pool.
const SHARES_PER_CPU: i64 = 1024;

/// What a container has that only one pod may have.
#[derive(Clone, Debug, Default)]
pub struct Holder {
    uid: String,
    /// `NAMESPACE/NAME`, which is exclusive too.
    name: String,
    pub things: BTreeSet<String>,
}

impl Holder {
    pub fn of(config: &cri::ContainerConfig, sandbox: &cri::PodSandboxConfig) -> Self {
        let mut things = BTreeSet::new();
        for mount in &config.mounts {
            if CLAIM_PATHS.contains(&mount.container_path.as_str()) {
                things.extend(identity(&mount.host_path).map(|id| format!("the volume {id}")));
            }
        }
        for device in &config.devices {
            things.extend(identity(&device.host_path).map(|id| format!("the device {id}")));
        }
        for device in &config.cdi_devices {
            things.insert(format!("the device {}", device.name));
        }
        for port in sandbox.port_mappings.iter().filter(|port| port.host_port > 0) {
            let (address, number, protocol) = (&port.host_ip, port.host_port, port.protocol());
            things.insert(format!("the host port {address}:{number}/{protocol:?}"));
        }
        let resources = config.linux.as_ref().and_then(|linux| linux.resources.as_ref());
        if let Some(own) =
            resources.filter(|own| own.cpu_shares >= SHARES_PER_CPU && !own.cpuset_cpus.is_empty())
        {
            things.insert(format!("the CPU {}", own.cpuset_cpus));
        }
        let pod = sandbox.metadata.clone().unwrap_or_default();
        Self {
            name: format!("{}/{}", pod.namespace, pod.name),
            uid: pod.uid,
            things,
        }
    }

    /// Describes what is wrong if this container starts while `old` runs.
    pub fn violations(&self, old: &Self) -> Vec<String> {
        if self.uid == old.uid {
            return Vec::new();
        }
        let shared = self.things.intersection(&old.things).map(String::as_str);
        let name = (self.name == old.name).then_some("its name");
        let describe = |thing: &str| {
            format!(
                "{} got {thing} while {} ({}) still had it",
                self.name, old.name, old.uid
            )
        };
        shared.chain(name).map(describe).collect()
    }
}

/// The handle of a published CSI volume, of which the mock drivers give each pod a copy; otherwise the inode.
fn identity(host_path: &str) -> Option<String> {
    let saved = std::fs::read(Path::new(host_path).with_file_name("vol_data.json")).unwrap_or_default();
    let saved: Value = serde_json::from_slice(&saved).unwrap_or_default();
    if let Some(handle) = saved["volumeHandle"].as_str() {
        return Some(handle.to_owned());
    }
    let file = std::fs::metadata(host_path).ok()?;
    Some(format!("{}:{}", file.dev(), file.ino()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holder(uid: &str, name: &str, host_port: i32) -> Holder {
        let sandbox = cri::PodSandboxConfig {
            metadata: Some(cri::PodSandboxMetadata {
                uid: uid.into(),
                name: name.into(),
                ..Default::default()
            }),
            port_mappings: vec![cri::PortMapping {
                host_port,
                ..Default::default()
            }],
            ..Default::default()
        };
        Holder::of(&cri::ContainerConfig::default(), &sandbox)
    }

    #[test]
    fn reports_what_two_pods_have_at_once() {
        let old = holder("old", "a", 80);
        for (new, count) in [
            (holder("new", "b", 80), 1),
            (holder("new", "a", 81), 1),
            (holder("new", "b", 81), 0),
            (holder("old", "a", 80), 0),
        ] {
            assert_eq!(new.violations(&old).len(), count, "{new:?}");
        }
    }
}
