//! Static pods: manifests in a directory (or one file), run without the API server and mirrored to it.
//!
//! The manifests are read when inotify reports a change, and every 20 seconds. A mirror is created anew when someone
//! deletes it.

use super::manifests::Manifests;
use super::{Pods, Source};
use crate::resources::authorizer_lag;
use crate::rules::pod;
use crate::system::directories;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use keelson_base::error::chain;
use keelson_client::Informer;
use kube::api::{Api, DeleteParams, PostParams, Preconditions};
use nix::sys::inotify::AddWatchFlags;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;
use tokio::net::unix::pipe::Receiver;
use tokio_util::task::AbortOnDropHandle;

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
    let mut manifests = Manifests::new(path.clone(), root, inputs.node_name.clone());
    // By uid, with the task that creates the mirror.
    let mut known: BTreeMap<String, (Arc<Pod>, AbortOnDropHandle<()>)> = BTreeMap::new();
    let mut removed = Vec::new();
    loop {
        let watch = watch(&path);
        // Moving a manifest out and back is how users restart its pod, however quickly they do it.
        let kept = manifests.forget(&removed);
        let (found, is_complete) = manifests.read(Instant::now());
        for (uid, (gone, _)) in
            known.extract_if(.., |uid, _| !(kept.contains(uid) && found.contains_key(uid)))
        {
            tracing::info!(uid, pod = %pod::full_name(&gone), "static pod removed");
            pods.gone(&gone);
        }
        for (uid, new) in found {
            known.entry(uid).or_insert_with(|| {
                pods.put(&new);
                // Nothing here waits for the API server, which may be one of these pods.
                let publishing = tokio::spawn(publish(inputs.clone(), pods.clone(), new.clone()));
                (new, AbortOnDropHandle::new(publishing))
            });
        }
        if is_complete {
            pods.note_read(Source::Manifests);
        }
        removed = directories::removed(watch).await;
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
    // Without its owner, the mirror would outlive the Node.
    let node = inputs.node.get("", &inputs.node_name)?;
    let mirror = mirror(pod, node.metadata.uid.clone());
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
    let uid = if pod::is_mirror(pod) {
        pod.metadata.uid.clone()
    } else {
        let found = api.get(pod::name(pod)).await?;
        if !pod::is_mirror(&found)
            || pod::annotation(&found, pod::CONFIG_HASH) != pod::annotation(pod, pod::CONFIG_HASH)
        {
            return Ok(());
        }
        found.metadata.uid
    };
    let same_object = Preconditions {
        uid,
        resource_version: None,
    };
    let at_once = DeleteParams::default().grace_period(0).preconditions(same_object);
    api.delete(pod::name(pod), &at_once).await.map(drop)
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
    use super::super::manifests::parse;
    use super::*;
    use serde_json::json;

    const MANIFEST: &str =
        "apiVersion: v1\nkind: Pod\nmetadata: {name: web}\nspec: {containers: [{name: c, image: i}]}\n";

    #[tokio::test]
    async fn notices_a_manifest_that_was_removed_and_put_back() {
        for (script, is_kept) in [
            ("rm app.yaml; cp .copy app.yaml", false),
            ("touch other; mv app.yaml .away; mv .away app.yaml", false),
            ("cp .copy app.yaml", true),
            ("mv .copy app.yaml", true),
            ("cp .copy app.bak; rm app.bak", true),
        ] {
            let dir = tempfile::tempdir().unwrap();
            for name in ["app.yaml", ".copy"] {
                std::fs::write(dir.path().join(name), MANIFEST).unwrap();
            }
            let mut manifests = Manifests::new(dir.path().into(), dir.path().into(), "n1".into());
            manifests.read(Instant::now());
            let watch = watch(dir.path());
            let mut shell = std::process::Command::new("sh");
            assert!(
                shell
                    .args(["-ec", script])
                    .current_dir(&dir)
                    .status()
                    .unwrap()
                    .success()
            );
            let kept = manifests.forget(&directories::removed(watch).await);
            assert_eq!(kept.len(), usize::from(is_kept), "{script}");
            assert_eq!(manifests.read(Instant::now()).0.len(), 1);
        }
    }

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
}
