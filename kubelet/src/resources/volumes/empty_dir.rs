//! emptyDir volumes on disk, in memory or in huge pages.

use super::mount;
use crate::quantity;
use crate::rules::runtime::resources;
use k8s_openapi::api::core::v1::{EmptyDirVolumeSource, Pod};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use std::collections::BTreeSet;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::Path;
use std::{fs, io};

/// What backs an emptyDir.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Medium {
    Disk,
    Memory { size_bytes: Option<i64> },
    HugePages { page_bytes: i64 },
}

/// The sizes that follow from a pod's resources.
pub(super) struct Sizes {
    /// The size of a tmpfs: the lower of the node's memory and the pod's limit.
    pub memory_bytes: Option<i64>,
    huge_page_bytes: BTreeSet<i64>,
}

impl Sizes {
    pub(super) fn of(pod: &Pod, node_memory: Option<&Quantity>) -> Self {
        let totals = resources::totals(pod);
        let huge_page_bytes = totals
            .limits()
            .keys()
            .filter_map(|name| resources::huge_page_bytes(name))
            .collect();
        Self {
            memory_bytes: lower(node_memory, resources::of_pod(pod).memory_bytes),
            huge_page_bytes,
        }
    }
}

fn lower(limit: Option<&Quantity>, bytes: Option<i64>) -> Option<i64> {
    let both = limit.map(quantity::value).into_iter().chain(bytes);
    both.filter(|bytes| *bytes > 0).min()
}

impl Medium {
    pub(super) fn of(source: &EmptyDirVolumeSource, sizes: &Sizes) -> io::Result<Self> {
        let medium = source.medium.as_deref().unwrap_or_default();
        if medium.is_empty() {
            return Ok(Self::Disk);
        }
        if medium == "Memory" {
            let size_bytes = lower(source.size_limit.as_ref(), sizes.memory_bytes);
            return Ok(Self::Memory { size_bytes });
        }
        let Some(suffix) = medium.strip_prefix("HugePages") else {
            return Err(io::Error::other(format!("unknown storage medium {medium:?}")));
        };
        let pages = &sizes.huge_page_bytes;
        let found = match suffix {
            "" => pages.first().filter(|_| pages.len() == 1),
            _ => resources::huge_page_bytes(&format!("hugepages{suffix}")).and_then(|size| pages.get(&size)),
        };
        match found {
            Some(&page_bytes) => Ok(Self::HugePages { page_bytes }),
            None => Err(io::Error::other(format!(
                "medium {medium} must match exactly one huge page size that the pod requests"
            ))),
        }
    }

    /// Creates the volume, or completes an interrupted creation. `is_ready` says that it is marked as prepared.
    pub(super) fn create(&self, dir: &Path, group: Option<u32>, is_ready: bool) -> io::Result<()> {
        let exists = dir.exists() && (*self == Self::Disk || mount::is_mount_point(dir));
        // Early releases set no mark, and a pod may have changed the mode of a volume that it uses.
        if exists && (is_ready || fs::read_dir(dir)?.next().is_some()) {
            return Ok(());
        }
        fs::create_dir_all(dir)?;
        let mut mode = if group.is_some() { 0o2777 } else { 0o777 };
        match *self {
            Self::Disk => {}
            Self::Memory { size_bytes } => {
                mount::tmpfs(dir, size_bytes)?;
                mode |= libc::S_ISVTX;
            }
            Self::HugePages { .. } if exists => {}
            Self::HugePages { page_bytes } => {
                mount::virtual_filesystem("hugetlbfs", dir, &format!("pagesize={page_bytes}"))?
            }
        }
        chown(dir, None, group)?;
        fs::set_permissions(dir, fs::Permissions::from_mode(mode))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn medium_follows_the_pod_resources() {
        use serde_json::{from_value, json};
        let resources = json!({"limits": {"memory": "8Mi", "hugepages-2Mi": "4Mi"}});
        let pod = from_value(json!({"spec": {"containers": [{"resources": resources}]}})).unwrap();
        let medium = |source| Medium::of(&from_value(source).unwrap(), &Sizes::of(&pod, None)).ok();
        let memory = |bytes| {
            Some(Medium::Memory {
                size_bytes: Some(bytes),
            })
        };
        assert_eq!(medium(json!({"medium": "Memory"})), memory(8 << 20));
        assert_eq!(
            medium(json!({"medium": "Memory", "sizeLimit": "1Mi"})),
            memory(1 << 20)
        );
        assert_eq!(
            medium(json!({"medium": "HugePages"})),
            Some(Medium::HugePages { page_bytes: 2 << 20 })
        );
        assert_eq!(medium(json!({"medium": "HugePages-1Gi"})), None);
        assert_eq!(medium(json!({"medium": "Tape"})), None);
    }

    #[test]
    fn completes_an_interrupted_creation_only() {
        for (is_ready, has_files, mode) in [(false, false, 0o777), (true, false, 0o700), (false, true, 0o700)]
        {
            let dir = tempfile::tempdir().unwrap();
            fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o700)).unwrap();
            if has_files {
                fs::write(dir.path().join("data"), "").unwrap();
            }
            Medium::Disk.create(dir.path(), None, is_ready).unwrap();
            assert_eq!(
                fs::metadata(dir.path()).unwrap().permissions().mode() & 0o777,
                mode
            );
        }
    }
}
