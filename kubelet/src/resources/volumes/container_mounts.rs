//! The mounts of one container: its volume mounts, `/etc/hosts`, the termination log.

use super::{beneath, host_path, mount, pod_dir};
use super::{layout, mount_points, selinux};
use crate::rules::budget::Budget;
use crate::rules::pod;
use crate::rules::runtime::expansion::{by_name, expand_within};
use crate::settings::limits;
use k8s_openapi::api::core::v1::{Container, Pod, Volume, VolumeMount};
use keelson_base::untrusted;
use keelson_proto::cri::v1::{Device, ImageSpec, Mount, MountPropagation};
use prost::Message;
use std::collections::HashMap;
use std::fs::{self, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Component, Path, PathBuf};

/// What a container's mounts are made from.
pub struct MountInputs<'a> {
    pub root: &'a Path,
    pub env: &'a [(String, String)],
    /// Text of `/etc/hosts`; none when the container mounts its own.
    pub hosts: Option<String>,
    pub restart_count: u32,
    /// Whether the runtime handler supports recursive read-only mounts.
    pub recursive_read_only: bool,
}

/// The message of a `CreateContainerConfigError`.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot find volume {volume:?} to mount into container {container:?}")]
    NoVolume { volume: String, container: String },
    #[error("missing value for {0}")]
    EmptyVariables(String),
    #[error("subPath {0:?} must be a relative path without '..'")]
    InvalidSubPath(String),
    #[error("failed to prepare subPath for volumeMount {volume:?} of container {container:?}: {source}")]
    SubPath {
        volume: String,
        container: String,
        source: io::Error,
    },
    #[error(
        "failed to resolve recursive read-only mode: volume {0:?} requested recursive read-only mode, but \
         it is not supported by the runtime"
    )]
    RecursiveReadOnly(String),
    #[error("cannot access {0}: {1}")]
    File(String, io::Error),
}

/// Creates the files that the mounts need. The result starts with the container's `volumeMounts`, in order.
pub fn prepare(pod: &Pod, container: &Container, inputs: &MountInputs<'_>) -> Result<Vec<Mount>, Error> {
    complete(pod, container, inputs, prepare_volumes(pod, container, inputs)?)
}

/// The first half of `prepare`: the mounts of volumes and of `/etc/hosts`.
pub(crate) fn prepare_volumes(
    pod: &Pod,
    container: &Container,
    inputs: &MountInputs<'_>,
) -> Result<Vec<Mount>, Error> {
    let mut mounts = Vec::new();
    let list = container.volume_mounts.as_deref().unwrap_or_default();
    let (volumes, env) = (pod::volumes_by_name(pod), by_name(inputs.env));
    // Each mount of an image repeats the pod's annotations.
    let budget = Budget::new("the container's mounts", limits::CRI_MESSAGE_BYTES_MAX);
    for (index, m) in list.iter().enumerate() {
        let located = locate(inputs.root, pod, &volumes, container, &m.name)?;
        let sub = resolve_sub_path(container, m, &env)?;
        let mount = volume_mount(pod, container, (m, index), located, sub, inputs)?;
        let charged = budget.charge(mount.encoded_len());
        charged.map_err(|error| Error::File(format!("volume {:?}", m.name), io::Error::other(error)))?;
        mounts.push(mount);
    }
    if let Some(text) = &inputs.hosts
        && !list.iter().any(|m| m.mount_path == "/etc/hosts")
    {
        let path = hosts_file(inputs.root, pod);
        write_hosts(&path, text).map_err(|e| Error::File(path.display().to_string(), e))?;
        mounts.push(plain("/etc/hosts", &path, false));
    }
    layout::create_private(&container_dir(inputs.root, pod, container))
        .map_err(|e| Error::File("the termination log".into(), e))?;
    Ok(mounts)
}

/// The second half of `prepare`: the termination log and the mount points inside volumes.
pub(crate) fn complete(
    pod: &Pod,
    container: &Container,
    inputs: &MountInputs<'_>,
    mut mounts: Vec<Mount>,
) -> Result<Vec<Mount>, Error> {
    let list = container.volume_mounts.as_deref().unwrap_or_default();
    if let Some(target) = termination_log_target(container) {
        let path = termination_log(inputs.root, pod, container, inputs.restart_count)
            .map_err(|e| Error::File("the termination log".into(), e))?;
        mounts.push(plain(target, &path, false));
    }
    if !selinux::is_enabled() {
        mounts.iter_mut().for_each(|mount| mount.selinux_relabel = false);
    }
    let volumes = pod::volumes_by_name(pod);
    // The mount points of the other containers were charged when the volumes were set up.
    let mut is_checked = pod::ephemeral_containers(pod)
        .iter()
        .all(|one| one.name != container.name);
    for nested in mount_points::nested(mounts.iter().map(|mount| mount.container_path.as_str())) {
        let outer = list
            .get(nested.outer)
            .and_then(|wanted| volumes.get(wanted.name.as_str()));
        if let Some(volume) = outer.filter(|volume| is_projection(volume)) {
            let failed = |e| Error::File(format!("the mount points in volume {:?}", volume.name), e);
            if !std::mem::replace(&mut is_checked, true) {
                mount_points::check(pod).map_err(failed)?;
            }
            nested.create(&mounts).map_err(failed)?;
        }
    }
    Ok(mounts)
}

/// Where the container has its termination log, if it has one.
pub(super) fn termination_log_target(container: &Container) -> Option<&str> {
    let target = container.termination_message_path.as_deref();
    Some(target.unwrap_or("/dev/termination-log")).filter(|target| !target.is_empty())
}

/// The raw block devices of the container.
pub fn block_devices(root: &Path, pod: &Pod, container: &Container) -> Result<Vec<Device>, Error> {
    let volumes = pod::volumes_by_name(pod);
    container
        .volume_devices
        .iter()
        .flatten()
        .map(|device| {
            let (volume, link) = locate(root, pod, &volumes, container, &device.name)?;
            let path = link
                .canonicalize()
                .map_err(|e| Error::File(link.display().to_string(), e))?;
            let permissions = if is_read_only(volume) { "r" } else { "mrw" };
            Ok(Device {
                container_path: device.device_path.clone(),
                host_path: path.display().to_string(),
                permissions: permissions.into(),
            })
        })
        .collect()
}

/// Reads the existing files that the container's `fileKeyRef` variables name, by volume name and path.
pub fn env_files(
    root: &Path,
    pod: &Pod,
    container: &Container,
) -> Result<HashMap<(String, String), String>, Error> {
    let (mut files, mut bytes) = (HashMap::new(), 0);
    let volumes = pod::volumes_by_name(pod);
    for file in container
        .env
        .iter()
        .flatten()
        .filter_map(|var| var.value_from.as_ref()?.file_key_ref.as_ref())
    {
        let key = (file.volume_name.clone(), file.path.clone());
        if files.contains_key(&key) {
            continue;
        }
        let (_, base) = locate(root, pod, &volumes, container, &file.volume_name)?;
        match beneath::read(&base, file.path.as_ref(), limits::ENV_FILE_BYTES_MAX) {
            Ok(text) => {
                bytes += text.len();
                if bytes > limits::ENV_FILES_BYTES_MAX {
                    let limit = limits::ENV_FILES_BYTES_MAX;
                    let why = format!("the container's environment files exceed {limit} bytes in all");
                    return Err(Error::File(file.path.clone(), io::Error::other(why)));
                }
                files.insert(key, text);
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(Error::File(file.path.clone(), error)),
        }
    }
    Ok(files)
}

fn locate<'a>(
    root: &Path,
    pod: &Pod,
    volumes: &HashMap<&str, &'a Volume>,
    container: &Container,
    name: &str,
) -> Result<(&'a Volume, PathBuf), Error> {
    let found = volumes
        .get(name)
        .and_then(|&volume| Some((volume, host_path(root, pod, volume)?)));
    found.ok_or_else(|| Error::NoVolume {
        volume: name.into(),
        container: container.name.clone(),
    })
}

/// The mount's validated subPath; empty for the whole volume.
fn resolve_sub_path(
    container: &Container,
    mount: &VolumeMount,
    env: &HashMap<&str, &str>,
) -> Result<String, Error> {
    let mut missing = std::collections::BTreeSet::new();
    let path = match mount.sub_path_expr.as_deref().unwrap_or_default() {
        "" => mount.sub_path.clone().unwrap_or_default(),
        expression => {
            let lookup = |name: &str| {
                let found = env.get(name).copied().filter(|value| !value.is_empty());
                if found.is_none() {
                    missing.insert(name.to_owned());
                }
                found
            };
            let budget = Budget::new("subPathExpr", limits::SUB_PATH_BYTES_MAX);
            expand_within(expression, &budget, lookup).map_err(|error| Error::SubPath {
                volume: mount.name.clone(),
                container: container.name.clone(),
                source: io::Error::other(error),
            })?
        }
    };
    if !missing.is_empty() {
        return Err(Error::EmptyVariables(Vec::from_iter(missing).join(", ")));
    }
    if Path::new(&path)
        .components()
        .any(|c| matches!(c, Component::ParentDir | Component::RootDir))
    {
        return Err(Error::InvalidSubPath(path));
    }
    Ok(path)
}

/// The kubelet rewrites these volumes and follows the links in them, so containers must not write to them.
pub(super) fn is_projection(volume: &Volume) -> bool {
    volume.config_map.is_some()
        || volume.secret.is_some()
        || volume.downward_api.is_some()
        || volume.projected.is_some()
}

fn is_read_only(volume: &Volume) -> bool {
    let declared = volume
        .persistent_volume_claim
        .as_ref()
        .and_then(|claim| claim.read_only)
        .or_else(|| volume.csi.as_ref()?.read_only)
        .or_else(|| volume.nfs.as_ref()?.read_only)
        .or_else(|| volume.iscsi.as_ref()?.read_only);
    declared == Some(true) || is_projection(volume)
}

fn volume_mount(
    pod: &Pod,
    container: &Container,
    (m, index): (&VolumeMount, usize),
    (volume, base): (&Volume, PathBuf),
    sub: String,
    inputs: &MountInputs<'_>,
) -> Result<Mount, Error> {
    let target = if m.mount_path.starts_with('/') {
        m.mount_path.clone()
    } else {
        format!("/{}", m.mount_path)
    };
    if let Some(source) = &volume.image {
        let image = ImageSpec {
            user_specified_image: source.reference.clone().unwrap_or_default(),
            annotations: crate::rules::runtime::labels::sandbox_annotations(pod),
            ..ImageSpec::default()
        };
        return Ok(Mount {
            container_path: target,
            readonly: true,
            image: Some(image),
            image_sub_path: sub,
            ..Mount::default()
        });
    }
    let recursive_read_only = match m.recursive_read_only.as_deref() {
        Some("Enabled") if !inputs.recursive_read_only => {
            return Err(Error::RecursiveReadOnly(m.name.clone()));
        }
        Some("Enabled" | "IfPossible") => inputs.recursive_read_only,
        _ => false,
    };
    let selinux_relabel = is_projection(volume)
        || volume.empty_dir.is_some()
        || volume.host_path.is_none()
            && !is_read_only(volume)
            && selinux::may_relabel(&pod_dir(inputs.root, pod::uid(pod)), &base);
    let source = match sub.as_str() {
        "" => base,
        sub => sub_path(pod, container, &base, sub, (&m.name, index), inputs.root)?,
    };
    let read_only = m.read_only == Some(true) || is_read_only(volume);
    Ok(Mount {
        selinux_relabel,
        propagation: match m.mount_propagation.as_deref() {
            Some("HostToContainer") => MountPropagation::PropagationHostToContainer as i32,
            Some("Bidirectional") => MountPropagation::PropagationBidirectional as i32,
            _ => MountPropagation::PropagationPrivate as i32,
        },
        recursive_read_only,
        ..plain(&target, &source, read_only)
    })
}

fn plain(target: &str, source: &Path, readonly: bool) -> Mount {
    Mount {
        container_path: target.into(),
        host_path: source.to_string_lossy().into_owned(),
        readonly,
        selinux_relabel: true,
        ..Mount::default()
    }
}

/// A subPath is bind-mounted to a place of the kubelet's, so that a link swapped later leads nowhere new.
fn sub_path(
    pod: &Pod,
    container: &Container,
    base: &Path,
    sub: &str,
    volume: (&str, usize),
    root: &Path,
) -> Result<PathBuf, Error> {
    let relative = Path::new(sub);
    let prepare = || -> io::Result<PathBuf> {
        let mode = fs::metadata(base)?.permissions().mode() & 0o7777;
        let place = beneath::open_or_make(base, relative, mode)?;
        // The open place itself is mounted: its path may mean another one by now.
        let real = PathBuf::from(format!("/proc/self/fd/{}", place.as_raw_fd()));
        // `volumes/PLUGIN/NAME` has the PersistentVolume's name, under which upstream's kubelet unmounts subPaths.
        let dir = pod_dir(root, pod::uid(pod));
        let name = base
            .strip_prefix(dir.join("volumes"))
            .ok()
            .and_then(|rest| rest.iter().nth(1));
        let target = dir
            .join("volume-subpaths")
            .join(name.unwrap_or(volume.0.as_ref()))
            .join(&container.name)
            .join(volume.1.to_string());
        let identity = |path: &Path| fs::metadata(path).map(|file| (file.dev(), file.ino()));
        if identity(&target).ok() == Some(identity(&real)?) {
            return Ok(target);
        }
        // Reading the mount table for each of many new subPaths would be quadratic.
        if !matches!(target.try_exists(), Ok(false)) {
            mount::unmount_below(&target)?;
        }
        if real.is_dir() {
            layout::create_private(&target)?;
        } else {
            if let Some(parent) = target.parent() {
                layout::create_private(parent)?;
            }
            OpenOptions::new()
                .create(true)
                .append(true)
                .mode(0o640)
                .open(&target)?;
        }
        mount::bind(&real, &target)?;
        Ok(target)
    };
    prepare().map_err(|source| Error::SubPath {
        volume: volume.0.into(),
        container: container.name.clone(),
        source,
    })
}

fn write_hosts(path: &Path, text: &str) -> io::Result<()> {
    if untrusted::read_tail(path, text.len() + 1).is_ok_and(|old| old == text.as_bytes()) {
        return Ok(());
    }
    if let Some(parent) = path.parent() {
        fs::create_dir_all(parent)?;
    }
    fs::write(path, text)?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o644))
}

fn hosts_file(root: &Path, pod: &Pod) -> PathBuf {
    pod_dir(root, pod::uid(pod)).join("etc-hosts")
}

/// The files outside volumes that the pod's containers can write: `/etc/hosts` and the termination logs.
pub(crate) fn writable_files(root: &Path, pod: &Pod) -> Vec<PathBuf> {
    let directories = pod::members(pod).map(|member| container_dir(root, pod, &member.container));
    let logs = directories.flat_map(|directory| fs::read_dir(directory).into_iter().flatten().flatten());
    logs.map(|log| log.path())
        .chain([hosts_file(root, pod)])
        .collect()
}

fn container_dir(root: &Path, pod: &Pod, container: &Container) -> PathBuf {
    pod_dir(root, pod::uid(pod))
        .join("containers")
        .join(&container.name)
}

/// A file per attempt: an old message is never taken for a new one.
fn termination_log(root: &Path, pod: &Pod, container: &Container, restart_count: u32) -> io::Result<PathBuf> {
    let path = container_dir(root, pod, container).join(format!("{restart_count:08x}"));
    fs::File::create(&path)?;
    // World-writable, because the container's user is not known here.
    fs::set_permissions(&path, fs::Permissions::from_mode(0o666))?;
    Ok(path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn what_the_kubelet_writes_containers_only_read() {
        let used = ["map", "secret", "downward", "projected", "empty"];
        let used = used.map(|name| json!({"name": name, "mountPath": name}));
        let pod: Pod = serde_json::from_value(json!({
            "metadata": {"name": "p", "namespace": "n", "uid": "u"},
            "spec": {
                "containers": [{"name": "c", "terminationMessagePath": "", "volumeMounts": used}],
                "volumes": [
                    {"name": "map", "configMap": {"name": "a"}},
                    {"name": "secret", "secret": {"secretName": "a"}},
                    {"name": "downward", "downwardAPI": {}},
                    {"name": "projected", "projected": {}},
                    {"name": "empty", "emptyDir": {}},
                ],
            },
        }))
        .unwrap();
        let inputs = MountInputs {
            root: Path::new("/var/lib/kubelet"),
            env: &[],
            hosts: None,
            recursive_read_only: false,
            restart_count: 0,
        };
        let mounts = prepare(&pod, &pod::containers(&pod)[0], &inputs).unwrap();
        let read_only: Vec<bool> = mounts.iter().map(|mount| mount.readonly).collect();
        assert_eq!(read_only, [true, true, true, true, false]);
    }

    fn mount_with(mut mount: serde_json::Value, recursive_read_only: bool) -> Result<Mount, Error> {
        mount["name"] = "v".into();
        let pod = serde_json::from_value(json!({"spec": {"volumes": [{"name": "v"}]}})).unwrap();
        let env = [
            ("EMPTY".to_owned(), String::new()),
            ("LONG".to_owned(), "x".repeat(3000)),
        ];
        let root = tempfile::tempdir().unwrap();
        let inputs = MountInputs {
            root: root.path(),
            env: &env,
            hosts: None,
            restart_count: 0,
            recursive_read_only,
        };
        let container = serde_json::from_value(json!({"name": "c", "volumeMounts": [mount]})).unwrap();
        Ok(prepare_volumes(&pod, &container, &inputs)?.remove(0))
    }

    #[test]
    fn sub_path_expression_is_bounded_by_the_longest_path() {
        let error = mount_with(json!({"subPathExpr": "$(LONG)$(LONG)"}), false)
            .unwrap_err()
            .to_string();
        assert!(
            error.ends_with("subPathExpr would exceed the limit of 4096 bytes"),
            "{error}"
        );
    }

    #[test]
    fn annotations_repeated_in_image_mounts_are_bounded() {
        let pod: Pod = serde_json::from_value(json!({
            "metadata": {"annotations": {"a": "x".repeat(250_000)}},
            "spec": {
                "containers": [{"name": "c", "volumeMounts": vec![json!({"name": "v"}); 100]}],
                "volumes": [{"name": "v", "image": {}}],
            },
        }))
        .unwrap();
        let root = tempfile::tempdir().unwrap();
        let inputs = MountInputs {
            root: root.path(),
            env: &[],
            hosts: None,
            restart_count: 0,
            recursive_read_only: false,
        };
        let error = prepare(&pod, &pod::containers(&pod)[0], &inputs)
            .map(drop)
            .unwrap_err();
        assert!(
            error.to_string().ends_with("the limit of 16777216 bytes"),
            "{error}"
        );
    }

    #[test]
    fn sub_path_expression_rejects_empty_and_unset_variables() {
        let error = mount_with(json!({"subPathExpr": "tenants/$(UNSET)$(EMPTY)"}), false).unwrap_err();
        assert_eq!(error.to_string(), "missing value for EMPTY, UNSET");
    }

    #[test]
    fn recursive_read_only_depends_on_the_runtime() {
        let recursive = |mode, supported| {
            mount_with(json!({"recursiveReadOnly": mode}), supported)
                .ok()
                .map(|m| m.recursive_read_only)
        };
        assert_eq!(
            [recursive("Enabled", true), recursive("Enabled", false)],
            [Some(true), None]
        );
        assert_eq!(
            [recursive("IfPossible", true), recursive("IfPossible", false)],
            [Some(true), Some(false)]
        );
    }

    #[test]
    fn environment_files_have_a_common_limit() {
        let root = tempfile::tempdir().unwrap();
        let most = limits::ENV_FILES_BYTES_MAX / limits::ENV_FILE_BYTES_MAX as usize;
        for (count, is_read) in [(most, true), (most + 1, false)] {
            // Each file is named twice, and counts once.
            let variable = |at: usize| {
                let file = json!({"volumeName": "v", "path": (at / 2).to_string(), "key": "a"});
                json!({"name": format!("v{at}"), "valueFrom": {"fileKeyRef": file}})
            };
            let pod: Pod = serde_json::from_value(json!({"metadata": {"uid": "u"}, "spec": {
                "containers": [{"name": "c", "env": Vec::from_iter((0..2 * count).map(variable))}],
                "volumes": [{"name": "v", "emptyDir": {}}],
            }}))
            .unwrap();
            let container = &pod::spec(&pod).containers[0];
            let (_, volume) = locate(root.path(), &pod, &pod::volumes_by_name(&pod), container, "v").unwrap();
            fs::create_dir_all(&volume).unwrap();
            for name in 0..count {
                let file = fs::File::create(volume.join(name.to_string())).unwrap();
                file.set_len(limits::ENV_FILE_BYTES_MAX).unwrap();
            }
            assert_eq!(env_files(root.path(), &pod, container).is_ok(), is_read);
        }
    }

    #[test]
    fn sub_path_mounts_nothing_outside_while_it_is_swapped_with_a_link() {
        use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};
        let root = tempfile::tempdir().unwrap();
        let [volume, outside] = ["volume", "outside"].map(|name| root.path().join(name));
        let [part, link] = ["part", "link"].map(|name| volume.join(name));
        fs::create_dir_all(&part).unwrap();
        fs::create_dir_all(outside.join("private")).unwrap();
        std::os::unix::fs::symlink(&outside, &link).unwrap();
        let pod: Pod = serde_json::from_value(json!({"metadata": {"uid": "u"}})).unwrap();
        let (mut mounts, mut escapes) = (0, 0);
        let is_done = std::sync::atomic::AtomicBool::new(false);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                while !is_done.load(std::sync::atomic::Ordering::Relaxed) {
                    renameat2(AT_FDCWD, &part, AT_FDCWD, &link, RenameFlags::RENAME_EXCHANGE).unwrap();
                }
            });
            for _ in 0..100_000 {
                if let Ok(target) = sub_path(
                    &pod,
                    &Container::default(),
                    &volume,
                    "part",
                    ("v", 0),
                    root.path(),
                ) {
                    mounts += 1;
                    escapes += usize::from(target.join("private").exists());
                    _ = mount::unmount_below(&target);
                }
                if mounts == 300 {
                    break;
                }
            }
            is_done.store(true, std::sync::atomic::Ordering::Relaxed);
        });
        assert_eq!((mounts, escapes), (300, 0));
    }
}
