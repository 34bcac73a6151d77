//! Reads the manifests of static pods. A pod's uid is a hash of its manifest and the node, so a changed manifest is
//! another pod.
//!
//! A pod goes when its file or directory was removed. It stays if they cannot be read, or if a mount has hidden them.

use crate::rules::pod;
use crate::settings::limits;
use k8s_openapi::api::core::v1::{Container, Pod, Toleration};
use keelson_machinery::image::Reference;
use keelson_machinery::names::{is_dns1123_label, is_dns1123_subdomain};
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;
use std::collections::btree_map::{BTreeMap, Entry};
use std::ffi::OsString;
use std::fs;
use std::io::{self, ErrorKind, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

/// The manifests in a directory, or in one file.
pub(super) struct Manifests {
    path: PathBuf,
    root: PathBuf,
    node: String,
    files: BTreeMap<PathBuf, File>,
}

#[derive(Default)]
struct File {
    /// The hash of the content, which is parsed only when it changes.
    digest: Vec<u8>,
    /// The last valid version.
    pod: Option<Arc<Pod>>,
    invalid_since: Option<Instant>,
    /// The [`devices`] of the manifests' path when the file was last read.
    devices: Vec<Option<u64>>,
}

impl Manifests {
    pub(super) fn new(path: PathBuf, root: PathBuf, node: String) -> Self {
        let files = BTreeMap::new();
        Self {
            path,
            root,
            node,
            files,
        }
    }

    /// Returns the pods by uid, and whether every file could be read. Blocks.
    pub(super) fn read(&mut self, now: Instant) -> (BTreeMap<String, Arc<Pod>>, bool) {
        let mut is_complete = true;
        let mut report = |path: &Path, error: io::Error| {
            tracing::warn!(path = %path.display(), %error, "cannot read static pod manifests; keeping their pods");
            is_complete = false;
        };
        let listed = list(&self.path).map_err(|error| report(&self.path, error));
        if let Ok(mut paths) = listed {
            paths.extend(self.files.keys().cloned());
            for path in paths {
                if let Err(error) = self.update(&path, now) {
                    report(&path, error);
                }
            }
        }
        (self.pods(), is_complete)
    }

    /// Drops the files with these names, and returns the uids of the pods that remain without them.
    pub(super) fn forget(&mut self, names: &[OsString]) -> BTreeSet<String> {
        self.files
            .retain(|path, _| !names.iter().any(|name| path.ends_with(name)));
        self.pods().into_keys().collect()
    }

    fn update(&mut self, path: &Path, now: Instant) -> io::Result<()> {
        let (content, devices) = (read_file(path)?, devices(&self.path));
        let Some(content) = content else {
            let differs = |pair| matches!(pair, (&Some(old), &Some(new)) if old != new);
            if self
                .files
                .get(path)
                .is_some_and(|file| file.devices.iter().zip(&devices).any(differs))
            {
                return Err(io::Error::other("a file system was mounted or unmounted there"));
            }
            self.files.remove(path);
            return Ok(());
        };
        let file = self.files.entry(path.into()).or_default();
        let digest = Sha256::digest(&content).to_vec();
        if file.digest != digest {
            match load(&content, &self.root, &self.node) {
                Ok(pod) => (file.pod, file.invalid_since) = (Some(Arc::new(pod)), None),
                Err(error) => {
                    tracing::warn!(file = %path.display(), %error, "invalid static pod manifest");
                    file.invalid_since.get_or_insert(now);
                }
            }
        }
        if file
            .invalid_since
            .is_some_and(|since| now - since >= limits::INVALID_MANIFEST_GRACE)
        {
            file.pod = None;
        }
        (file.digest, file.devices) = (digest, devices);
        Ok(())
    }

    /// One pod for each name. A backup has another extension than its original, or a longer name.
    fn pods(&self) -> BTreeMap<String, Arc<Pod>> {
        let mut files = Vec::from_iter(
            self.files
                .iter()
                .filter_map(|(path, file)| Some((path, file.pod.as_ref()?))),
        );
        files.sort_by_key(|(path, _)| {
            let is_usual = path
                .extension()
                .is_some_and(|end| end == "yaml" || end == "yml" || end == "json");
            (!is_usual, path.as_os_str().len())
        });
        let mut by_name = BTreeMap::new();
        for (path, pod) in files {
            match by_name.entry((pod::namespace(pod), pod::name(pod))) {
                Entry::Vacant(entry) => _ = entry.insert((path, pod)),
                Entry::Occupied(entry) => {
                    tracing::warn!(file = %path.display(), used = %entry.get().0.display(),
                    "ignoring a second manifest of a static pod")
                }
            }
        }
        let by_uid = |(_, pod): (_, &Arc<Pod>)| (pod::uid(pod).to_owned(), pod.clone());
        by_name.into_values().map(by_uid).collect()
    }
}

/// The paths that may be manifests.
fn list(path: &Path) -> io::Result<BTreeSet<PathBuf>> {
    let mut paths = match fs::read_dir(path) {
        Err(error) if is_absent(&error) => BTreeSet::from([path.to_owned()]),
        entries => entries?
            .map(|entry| Ok(entry?.path()))
            .collect::<io::Result<_>>()?,
    };
    paths.retain(|path| {
        !path
            .file_name()
            .is_some_and(|name| name.as_bytes().starts_with(b"."))
    });
    Ok(paths)
}

fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

/// The content of a regular file, up to one byte beyond the limit.
fn read_file(path: &Path) -> io::Result<Option<Vec<u8>>> {
    let mut content = Vec::new();
    let read = fs::metadata(path).and_then(|meta| match meta.is_file() {
        true => fs::File::open(path)?
            .take(limits::MANIFEST_BYTES_MAX + 1)
            .read_to_end(&mut content),
        false => Err(ErrorKind::NotFound.into()),
    });
    match read {
        Err(error) if is_absent(&error) => Ok(None),
        read => read.map(|_| Some(content)),
    }
}

/// The file system of a path and of each of its ancestors, as far as they exist.
fn devices(path: &Path) -> Vec<Option<u64>> {
    let device = |path| fs::metadata(path).ok().map(|meta| meta.dev());
    path.ancestors().map(device).collect()
}

fn load(content: &[u8], root: &Path, node: &str) -> Result<Pod, ManifestError> {
    if content.len() as u64 > limits::MANIFEST_BYTES_MAX {
        return Err(ManifestError::TooLarge);
    }
    let text = std::str::from_utf8(content)?;
    Ok(with_adopted_uid(parse(text, node)?, root, text))
}

/// Gives a pod the UID under which upstream's kubelet started it, if `kubeadm adopt` has recorded one.
fn with_adopted_uid(mut pod: Pod, root: &Path, manifest: &str) -> Pod {
    let uid =
        std::fs::read_to_string(keelson_base::static_pods::uid_file(root, manifest)).unwrap_or_default();
    if is_dns1123_label(&uid).is_empty() {
        pod.metadata
            .annotations
            .get_or_insert_default()
            .insert(pod::CONFIG_HASH.into(), uid.clone());
        pod.metadata.uid = Some(uid);
    }
    pod
}

/// Why a file is not a static pod.
#[derive(Debug, thiserror::Error)]
pub(super) enum ManifestError {
    #[error("is larger than {} bytes", limits::MANIFEST_BYTES_MAX)]
    TooLarge,
    #[error(transparent)]
    Encoding(#[from] std::str::Utf8Error),
    #[error(transparent)]
    Syntax(#[from] keelson_machinery::yaml::Error),
    #[error("is {0} {1}, not a v1 Pod")]
    WrongKind(String, String),
    #[error("{0} is required")]
    Missing(&'static str),
    #[error("invalid {0} {1:?}: {2}")]
    InvalidName(&'static str, String, String),
    #[error("duplicate {0} {1:?}")]
    DuplicateName(&'static str, String),
}

/// Checks the names that become paths on the node. No API server has seen them.
fn check_names(pod: &Pod) -> Result<(), ManifestError> {
    let check = |what, name: &str, problems: Vec<String>| match problems.into_iter().next() {
        Some(problem) => Err(ManifestError::InvalidName(what, name.into(), problem)),
        None => Ok(()),
    };
    let (name, namespace) = (pod::name(pod), pod::namespace(pod));
    // The name ends in the node's, whose case does not matter.
    check("metadata.name", name, is_dns1123_subdomain(&name.to_lowercase()))?;
    check("metadata.namespace", namespace, is_dns1123_label(namespace))?;
    let containers = pod::members(pod).map(|member| ("container name", member.container.name.clone()));
    let volumes = pod::spec(pod).volumes.iter().flatten();
    let mut seen = BTreeSet::new();
    for (what, name) in containers.chain(volumes.map(|volume| ("volume name", volume.name.clone()))) {
        check(what, &name, is_dns1123_label(&name))?;
        if !seen.insert((what, name.clone())) {
            return Err(ManifestError::DuplicateName(what, name));
        }
    }
    Ok(())
}

/// A pod from a manifest, with the name, uid and annotations of a static one.
pub(super) fn parse(text: &str, node: &str) -> Result<Pod, ManifestError> {
    let value: serde_json::Value = keelson_machinery::yaml::from_str(text)?;
    if value["apiVersion"] != "v1" || value["kind"] != "Pod" {
        return Err(ManifestError::WrongKind(
            value["apiVersion"].to_string(),
            value["kind"].to_string(),
        ));
    }
    let mut pod: Pod = keelson_machinery::yaml::from_str(text)?;
    let digest = Sha256::digest(format!("{node}\n{text}"));
    let hash = hex::encode(&digest[..16]);
    let name = pod
        .metadata
        .name
        .take()
        .filter(|n| !n.is_empty())
        .ok_or(ManifestError::Missing("metadata.name"))?;
    pod.metadata.name = Some(format!("{name}-{node}"));
    let namespace = pod.metadata.namespace.take().filter(|name| !name.is_empty());
    pod.metadata.namespace = namespace.or_else(|| Some("default".into()));
    // The manifest may have been exported from the API.
    (pod.status, pod.metadata.resource_version) = (None, None);
    pod.metadata.uid = Some(hash.clone());
    let annotations = pod.metadata.annotations.get_or_insert_default();
    annotations.remove(pod::CONFIG_MIRROR);
    annotations.insert(pod::CONFIG_SOURCE.into(), "file".into());
    annotations.insert(pod::CONFIG_HASH.into(), hash);
    let spec = pod.spec.as_mut().ok_or(ManifestError::Missing("spec"))?;
    spec.node_name = Some(node.to_owned());
    spec.enable_service_links.get_or_insert(true);
    // A static pod stays whatever befalls the node.
    spec.tolerations.get_or_insert_default().push(Toleration {
        operator: Some("Exists".into()),
        effect: Some("NoExecute".into()),
        ..Toleration::default()
    });
    let is_on_host = spec.host_network == Some(true);
    for container in spec
        .init_containers
        .iter_mut()
        .flatten()
        .chain(&mut spec.containers)
    {
        default_container(container);
        // As the API server does for other pods.
        for port in container.ports.iter_mut().flatten() {
            if is_on_host && port.host_port.unwrap_or(0) == 0 {
                port.host_port = Some(port.container_port);
            }
        }
    }
    check_names(&pod)?;
    Ok(pod)
}

/// Applies the defaults that the API server gives to the containers of other pods.
pub(crate) fn default_container(container: &mut Container) {
    if container.image_pull_policy.as_deref().is_none_or(str::is_empty) {
        let image = Reference::parse(container.image.as_deref().unwrap_or_default());
        let is_latest = image.is_ok_and(|image| image.is_latest());
        container.image_pull_policy = Some(if is_latest { "Always" } else { "IfNotPresent" }.into());
    }
    container
        .termination_message_path
        .get_or_insert_with(|| "/dev/termination-log".into());
    if let Some(resources) = &mut container.resources {
        for (name, limit) in resources.limits.iter().flatten() {
            resources
                .requests
                .get_or_insert_default()
                .entry(name.clone())
                .or_insert_with(|| limit.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use std::os::unix::fs::symlink;

    const MANIFEST: &str =
        "apiVersion: v1\nkind: Pod\nmetadata: {name: web}\nspec: {containers: [{name: c, image: i}]}\n";

    /// A directory `manifests` with `app.yaml`, which has been read.
    fn started() -> (tempfile::TempDir, Manifests) {
        let root = tempfile::tempdir().unwrap();
        let mut manifests = Manifests::new(root.path().join("manifests"), root.path().into(), "n1".into());
        fs::create_dir(&manifests.path).unwrap();
        fs::write(manifests.path.join("app.yaml"), MANIFEST).unwrap();
        assert_eq!(images(&mut manifests, Instant::now()), ("i".into(), true));
        (root, manifests)
    }

    fn images(manifests: &mut Manifests, now: Instant) -> (String, bool) {
        let (pods, is_complete) = manifests.read(now);
        let images = pods
            .values()
            .filter_map(|pod| pod::containers(pod)[0].image.clone());
        (images.collect(), is_complete)
    }

    #[test]
    fn backups_do_not_run_beside_their_original() {
        let (_root, mut manifests) = started();
        for backup in ["app.yaml.bak", "app.bak", "app-old.yaml", "app.yaml~"] {
            fs::write(manifests.path.join(backup), MANIFEST).unwrap();
        }
        fs::write(
            manifests.path.join("app.yaml"),
            MANIFEST.replace("image: i", "image: j"),
        )
        .unwrap();
        assert_eq!(images(&mut manifests, Instant::now()), ("j".into(), true));
    }

    #[test]
    fn pod_goes_with_its_directory() {
        let (root, mut manifests) = started();
        keelson_base::durable::rename_unsynced(&manifests.path, root.path().join("off")).unwrap();
        assert_eq!(images(&mut manifests, Instant::now()), (String::new(), true));
    }

    #[test]
    fn pod_outlives_an_invalid_manifest_only_briefly() {
        let ((_root, mut manifests), now) = (started(), Instant::now());
        fs::write(manifests.path.join("app.yaml"), "").unwrap();
        assert_eq!(images(&mut manifests, now).0, "i");
        assert_eq!(images(&mut manifests, now + limits::INVALID_MANIFEST_GRACE).0, "");
    }

    /// Root can read every file, but not through a loop of links. A link also stands in for a mount.
    #[test]
    fn pod_stays_while_its_manifest_is_unreadable_or_unmounted() {
        for (name, target) in [
            ("manifests/app.yaml", "app.yaml"),
            ("manifests", "manifests"),
            ("manifests", "/proc/self/task"),
        ] {
            let (root, mut manifests) = started();
            keelson_base::durable::rename_unsynced(root.path().join(name), root.path().join("away")).unwrap();
            symlink(target, root.path().join(name)).unwrap();
            assert_eq!(
                images(&mut manifests, Instant::now()),
                ("i".into(), false),
                "{target}"
            );
        }
    }

    #[test]
    fn container_port_on_the_hosts_network_is_a_host_port() {
        for (is_on_host, count) in [(true, 1), (false, 0)] {
            let text = MANIFEST
                .replace("spec: {", &format!("spec: {{hostNetwork: {is_on_host}, "))
                .replace("image: i", "image: i, ports: [{containerPort: 80}]");
            let ports = crate::rules::admission::host_ports(&parse(&text, "n1").unwrap());
            assert_eq!(ports.iter().filter(|port| port.2 == 80).count(), count);
        }
    }

    #[test]
    fn keeps_an_adopted_uid_until_the_manifest_changes() {
        let root = tempfile::tempdir().unwrap();
        let (manifest, record) = (
            root.path().join("web.yaml"),
            keelson_base::static_pods::uid_file(root.path(), MANIFEST),
        );
        std::fs::create_dir(record.parent().unwrap()).unwrap();
        let is_kept = |text: &str, uid: &str| {
            std::fs::write(&manifest, text).unwrap();
            std::fs::write(&record, uid).unwrap();
            let mut manifests = Manifests::new(manifest.clone(), root.path().into(), "n1".into());
            manifests.read(Instant::now()).0.contains_key(uid)
        };
        assert!(is_kept(MANIFEST, "0a1b"));
        assert!(!is_kept(&MANIFEST.replace("image: i", "image: j"), "0a1b"));
        assert!(!is_kept(MANIFEST, "../other") && !is_kept(MANIFEST, ""));
    }

    #[test]
    fn manifests_are_read_like_kubectl_reads_them() {
        let text = "apiVersion: v1\nkind: Pod\nmetadata: {name: p}\n\
                    spec:\n  volumes: [{name: v, downwardAPI: {defaultMode: 0644}}]\n  \
                    containers: [{name: c, env: [{name: A, value: yes}], resources: {limits: {cpu: 1}}}]";
        let spec = json!(parse(text, "node").unwrap().spec);
        assert_eq!(spec["volumes"][0]["downwardAPI"]["defaultMode"], 0o644);
        assert_eq!(spec["containers"][0]["resources"]["requests"]["cpu"], "1");
    }

    #[test]
    fn ignores_the_state_of_an_exported_pod() {
        let metadata =
            "name: web, namespace: '', resourceVersion: '7', annotations: {kubernetes.io/config.mirror: a}";
        let text = MANIFEST.replace("name: web", metadata) + "status: {phase: Failed}\n";
        let pod = parse(&text, "n1").unwrap();
        assert_eq!((pod::namespace(&pod), pod::is_mirror(&pod)), ("default", false));
        assert_eq!((pod.status, pod.metadata.resource_version), (None, None));
    }

    #[test]
    fn refuses_names_that_are_unsafe_in_paths_or_repeated() {
        let valid = serde_json::json!({"apiVersion": "v1", "kind": "Pod",
            "metadata": {"name": "a.b", "namespace": "n"},
            "spec": {"initContainers": [{"name": "i"}], "containers": [{"name": "c"}],
                "volumes": [{"name": "v"}, {"name": "w"}]}});
        assert!(parse(&valid.to_string(), "Node").is_ok());
        for (pointer, name) in [
            ("/metadata/name", "../a"),
            ("/metadata/namespace", "a_b"),
            ("/spec/containers/0/name", "../../c"),
            ("/spec/containers/0/name", "i"),
            ("/spec/initContainers/0/name", ""),
            ("/spec/volumes/0/name", ".."),
            ("/spec/volumes/0/name", "w"),
        ] {
            let mut manifest = valid.clone();
            *manifest.pointer_mut(pointer).unwrap() = name.into();
            assert!(parse(&manifest.to_string(), "node").is_err(), "{pointer}: {name}");
        }
    }

    #[test]
    fn the_default_pull_policy_depends_on_the_tag() {
        for (image, expected) in [
            ("web", "Always"),
            ("web:latest, imagePullPolicy: ''", "Always"),
            ("web:2", "IfNotPresent"),
            ("web, imagePullPolicy: Never", "Never"),
        ] {
            let found = parse(&MANIFEST.replace("image: i", &format!("image: {image}")), "n1").unwrap();
            assert_eq!(
                pod::containers(&found)[0].image_pull_policy.as_deref(),
                Some(expected),
                "{image}"
            );
        }
    }
}
