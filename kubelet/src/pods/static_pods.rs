//! Static pods: manifests in a directory (or one file), run without the API server and mirrored to it.
//!
//! The directory is followed by inotify. A static pod's uid is a hash of its manifest and the node, so that a changed
//! manifest is another pod. Its mirror is created, and created anew when someone deletes it.

use crate::pods::Pods;
use crate::resources::authorizer_lag;
use crate::rules::pod;
use crate::settings::limits;
use crate::system::directories;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::core::v1::{Container, Pod, Toleration};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use keelson_base::error::chain;
use keelson_client::Informer;
use kube::api::{Api, DeleteParams, PostParams, Preconditions};
use nix::sys::inotify::AddWatchFlags;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::net::unix::pipe::Receiver;

const RETRY: std::time::Duration = std::time::Duration::from_secs(2);

/// What mirror pods need of the node.
#[derive(Clone)]
pub(crate) struct Inputs {
    pub client: kube::Client,
    pub node: Informer<Node>,
    pub node_name: String,
}

/// Runs the manifests at `path` and follows their changes.
pub(crate) async fn follow(path: PathBuf, root: PathBuf, inputs: Inputs, pods: Arc<Pods>) {
    let mut known: BTreeMap<String, Arc<Pod>> = BTreeMap::new();
    loop {
        let watch = watch(&path);
        let found = read(&path, &root, &inputs.node_name);
        for (uid, gone) in known.iter().filter(|(uid, _)| !found.contains_key(*uid)) {
            tracing::info!(uid, pod = %pod::full_name(gone), "static pod removed");
            pods.gone(gone);
            let (client, gone) = (inputs.client.clone(), gone.clone());
            tokio::spawn(async move { delete_mirror(client, &gone).await });
        }
        for (_, new) in found.iter().filter(|(uid, _)| !known.contains_key(*uid)) {
            pods.put(new);
        }
        known = found;
        // Nothing here waits for the API server, which may be one of these pods.
        let start = |pod: &Arc<Pod>| {
            tokio_util::task::AbortOnDropHandle::new(tokio::spawn(publish(
                inputs.clone(),
                pods.clone(),
                pod.clone(),
            )))
        };
        let _publishing: Vec<_> = known.values().map(start).collect();
        directories::changed(watch).await;
    }
}

/// Retries until the pod has a mirror, or no longer runs.
pub(crate) async fn publish(inputs: Inputs, pods: Arc<Pods>, pod: Arc<Pod>) {
    while pods
        .staying()
        .iter()
        .any(|running| pod::uid(running) == pod::uid(&pod))
    {
        match ensure_mirror(&inputs, &pod).await {
            // No watch event announces a mirror that existed before.
            Some(mirror) if pod::is_mirror(&mirror) => return pods.put(&Arc::new(mirror)),
            Some(_) => return,
            None => tokio::time::sleep(RETRY).await,
        }
    }
}

/// Makes the mirror of a static pod that has none; replaces one of another manifest. None when it has
/// to be tried again.
pub(crate) async fn ensure_mirror(inputs: &Inputs, pod: &Pod) -> Option<Pod> {
    let api: Api<Pod> = Api::namespaced(inputs.client.clone(), pod::namespace(pod));
    let mirror = mirror(
        pod,
        inputs
            .node
            .get("", &inputs.node_name)
            .and_then(|n| n.metadata.uid.clone()),
    );
    match api.create(&PostParams::default(), &mirror).await {
        Ok(made) => Some(made),
        Err(kube::Error::Api(status)) if status.code == 409 => {
            let hash = |p: &Pod| pod::annotation(p, pod::CONFIG_HASH).map(str::to_owned);
            let old = api.get_opt(pod::name(pod)).await.ok()??;
            if pod::is_mirror(&old) && hash(&old) != hash(&mirror) {
                delete_mirror(inputs.client.clone(), &old).await;
                return api.create(&PostParams::default(), &mirror).await.ok();
            }
            Some(old)
        }
        Err(error) => {
            tracing::warn!(pod = %pod::full_name(pod), error = %chain(&error),
                "failed to create a mirror pod; retrying");
            None
        }
    }
}

/// Deletes this mirror, or that of this version of a static pod. Retries while the API server is unavailable.
pub(crate) async fn delete_mirror(client: kube::Client, pod: &Pod) {
    let api: Api<Pod> = Api::namespaced(authorizer_lag::retrying_client(client), pod::namespace(pod));
    while let Err(error) = try_delete_mirror(&api, pod).await {
        if matches!(&error, kube::Error::Api(status) if matches!(status.code, 404 | 409)) {
            return;
        }
        tracing::warn!(pod = %pod::full_name(pod), error = %chain(&error), "failed to delete a mirror pod");
        if matches!(&error, kube::Error::Api(status) if status.code == 403) {
            return;
        }
        tokio::time::sleep(RETRY).await;
    }
}

async fn try_delete_mirror(api: &Api<Pod>, pod: &Pod) -> kube::Result<()> {
    // Unlike a read, a deletion does not need the Node authorizer to know the pod.
    let mirror = if pod::is_mirror(pod) {
        pod.clone()
    } else {
        api.get(pod::name(pod)).await?
    };
    if pod::is_mirror(&mirror)
        && pod::annotation(&mirror, pod::CONFIG_HASH) == pod::annotation(pod, pod::CONFIG_HASH)
    {
        let same_object = Preconditions {
            uid: mirror.metadata.uid,
            resource_version: None,
        };
        api.delete(
            pod::name(pod),
            &DeleteParams::default().grace_period(0).preconditions(same_object),
        )
        .await?;
    }
    Ok(())
}

/// The API object that stands for a static pod.
pub(crate) fn mirror(pod: &Pod, node_uid: Option<String>) -> Pod {
    let mut mirror = pod.clone();
    let hash = pod::annotation(pod, pod::CONFIG_HASH)
        .unwrap_or_default()
        .to_owned();
    mirror.metadata.uid = None;
    mirror.status = None;
    mirror
        .metadata
        .annotations
        .get_or_insert_default()
        .insert(pod::CONFIG_MIRROR.into(), hash);
    mirror.metadata.owner_references = node_uid.map(|uid| {
        vec![OwnerReference {
            api_version: "v1".into(),
            kind: "Node".into(),
            name: pod::spec(pod).node_name.clone().unwrap_or_default(),
            uid,
            controller: Some(true),
            ..OwnerReference::default()
        }]
    });
    mirror
}

/// All manifests that can be read, by uid.
fn read(path: &Path, root: &Path, node: &str) -> BTreeMap<String, Arc<Pod>> {
    let files: Vec<PathBuf> = if path.is_dir() {
        std::fs::read_dir(path)
            .into_iter()
            .flatten()
            .flatten()
            .map(|e| e.path())
            .collect()
    } else {
        vec![path.to_owned()]
    };
    let mut found = BTreeMap::new();
    for file in files {
        let hidden = file
            .file_name()
            .is_some_and(|n| n.to_string_lossy().starts_with('.'));
        let Ok(meta) = std::fs::metadata(&file) else {
            continue;
        };
        if hidden || !meta.is_file() || meta.len() > limits::MANIFEST_BYTES_MAX {
            continue;
        }
        let parsed = std::fs::read_to_string(&file)
            .map_err(ManifestError::Io)
            .and_then(|text| parse(&text, node).map(|pod| with_adopted_uid(pod, root, &text)));
        match parsed {
            Ok(pod) => drop(found.insert(pod::uid(&pod).to_owned(), Arc::new(pod))),
            Err(error) => tracing::warn!(file = %file.display(), %error, "invalid static pod manifest"),
        }
    }
    found
}

/// Gives a pod the UID under which upstream's kubelet started it, if `kubeadm adopt` has recorded one.
fn with_adopted_uid(mut pod: Pod, root: &Path, manifest: &str) -> Pod {
    let uid =
        std::fs::read_to_string(keelson_base::static_pods::uid_file(root, manifest)).unwrap_or_default();
    if keelson_machinery::names::is_dns1123_label(&uid).is_empty() {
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
enum ManifestError {
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error(transparent)]
    Syntax(#[from] keelson_machinery::yaml::Error),
    #[error("is {0} {1}, not a v1 Pod")]
    WrongKind(String, String),
    #[error("{0} is required")]
    Missing(&'static str),
}

/// A pod from a manifest, with the name, uid and annotations of a static one.
fn parse(text: &str, node: &str) -> Result<Pod, ManifestError> {
    let value: serde_json::Value = keelson_machinery::yaml::from_str(text)?;
    if value["apiVersion"] != "v1" || value["kind"] != "Pod" {
        return Err(ManifestError::WrongKind(
            value["apiVersion"].to_string(),
            value["kind"].to_string(),
        ));
    }
    let mut pod: Pod = keelson_machinery::yaml::from_str(text)?;
    let digest = Sha256::digest(format!("{node}\n{text}"));
    let hash: String = digest.iter().take(16).map(|b| format!("{b:02x}")).collect();
    let name = pod
        .metadata
        .name
        .take()
        .filter(|n| !n.is_empty())
        .ok_or(ManifestError::Missing("metadata.name"))?;
    pod.metadata.name = Some(format!("{name}-{node}"));
    pod.metadata.namespace.get_or_insert_with(|| "default".into());
    pod.metadata.uid = Some(hash.clone());
    let annotations = pod.metadata.annotations.get_or_insert_default();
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
    Ok(pod)
}

/// Applies the defaults that the API server gives to the containers of other pods.
pub(crate) fn default_container(container: &mut Container) {
    container
        .image_pull_policy
        .get_or_insert_with(|| "IfNotPresent".into());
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

fn watch(path: &Path) -> Option<Receiver> {
    let dir = if path.is_dir() { path } else { path.parent()? };
    // In the parent, the creation of a missing manifest directory counts too.
    let created = if path.exists() {
        AddWatchFlags::empty()
    } else {
        AddWatchFlags::IN_CREATE
    };
    let flags = created
        | AddWatchFlags::IN_CLOSE_WRITE
        | AddWatchFlags::IN_DELETE
        | AddWatchFlags::IN_MOVED_TO
        | AddWatchFlags::IN_MOVED_FROM;
    directories::watch(&[dir], flags)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    const MANIFEST: &str =
        "apiVersion: v1\nkind: Pod\nmetadata: {name: web}\nspec: {containers: [{name: c, image: i}]}\n";

    #[test]
    fn manifests_become_pods_of_this_node() {
        let pod = parse(MANIFEST, "n1").unwrap();
        assert_eq!((pod::name(&pod), pod::namespace(&pod)), ("web-n1", "default"));
        assert!(pod::is_static(&pod) && !pod::is_mirror(&pod));
        assert_ne!(
            pod::uid(&pod),
            pod::uid(&parse(&MANIFEST.replace("image: i", "image: j"), "n1").unwrap())
        );
        let mirror = mirror(&pod, Some("node-uid".into()));
        assert!(pod::is_mirror(&mirror) && mirror.metadata.uid.is_none());
        assert!(parse("kind: Job\napiVersion: batch/v1\n", "n1").is_err());
    }

    /// Deletes the mirror of `pod` on a server that refuses the first reads. Returns the deleted UIDs.
    async fn deleted_uids(pod: &Pod, stored: &Pod, mut refusals: usize) -> Vec<String> {
        let (deleted, uids) = std::sync::mpsc::channel();
        let stored = json!(stored);
        let server = tower::service_fn(move |request: http::Request<kube::client::Body>| {
            let is_read = request.method() == http::Method::GET;
            let (code, answer) = if is_read && refusals > 0 {
                refusals -= 1;
                let message = "no relationship found between node 'n1' and this object";
                (403, json!({"status": "Failure", "code": 403, "message": message}))
            } else {
                (200, stored.clone())
            };
            let deleted = deleted.clone();
            async move {
                let body = request.into_body().collect_bytes().await.unwrap();
                if !is_read {
                    let options: serde_json::Value = serde_json::from_slice(&body).unwrap();
                    let uid = options["preconditions"]["uid"].as_str().unwrap();
                    deleted.send(uid.to_owned()).unwrap();
                }
                let answer = kube::client::Body::from(answer.to_string().into_bytes());
                http::Response::builder().status(code).body(answer)
            }
        });
        delete_mirror(kube::Client::new(server, "default"), pod).await;
        uids.try_iter().collect()
    }

    #[tokio::test]
    async fn deletes_a_mirror_that_the_authorizer_does_not_know_yet() {
        let pod = parse(MANIFEST, "n1").unwrap();
        let mut stored = mirror(&pod, None);
        stored.metadata.uid = Some("mirror-uid".into());
        assert_eq!(deleted_uids(&stored, &stored, usize::MAX).await, ["mirror-uid"]);
        assert_eq!(deleted_uids(&pod, &stored, 1).await, ["mirror-uid"]);
        let other_version = parse(&MANIFEST.replace("image: i", "image: j"), "n1").unwrap();
        assert_eq!(deleted_uids(&other_version, &stored, 0).await, [""; 0]);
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
            read(&manifest, root.path(), "n1").contains_key(uid)
        };
        assert!(is_kept(MANIFEST, "0a1b"));
        assert!(!is_kept(&MANIFEST.replace("image: i", "image: j"), "0a1b"));
        assert!(!is_kept(MANIFEST, "../other") && !is_kept(MANIFEST, ""));
    }

    #[test]
    fn manifests_are_read_like_kubectl_reads_them() {
        let text = "apiVersion: v1\nkind: Pod\nmetadata: {name: p}\n\
                    spec:\n  volumes: [{downwardAPI: {defaultMode: 0644}}]\n  containers: [{env: [{name: A, \
                    value: yes}], resources: {limits: {cpu: 1}}}]";
        let spec = json!(parse(text, "node").unwrap().spec);
        assert_eq!(spec["volumes"][0]["downwardAPI"]["defaultMode"], 0o644);
        assert_eq!(spec["containers"][0]["resources"]["requests"]["cpu"], "1");
    }
}
