//! The DNS pods under another pod network: each node provides their image, and the control nodes keep them current.

use std::collections::BTreeSet;
use std::io::Seek;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::stream::SelectAll;
use futures::{Stream, TryStreamExt};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{Node, Service};
use keelson_client::{await_condition, watch_object};
use keelson_rules::field::Field;
use kube::api::{DynamicObject, Patch, PatchParams};
use kube::runtime::watcher;
use kube::{Api, ResourceExt};
use serde_json::{Value, json};
use tokio::task::spawn_blocking;

use super::duty::{Cause, Run};
use crate::host::cri;
use crate::host::images;
use crate::host::images::archive::Archive;
use crate::host::images::program::Program;
use crate::io::files;
use crate::io::progress::Progress;
use crate::model::addons::DNS;
use crate::model::settings::Settings;
use crate::operations::dns_pods::{self as pods, NAMESPACE, SERVICE};
use crate::operations::{api, versions};
use crate::render::dns_pods::{self, IMAGE, NAME, RELEASE_KEY};

/// Batches the events of many nodes, and of a label that another program keeps removing.
const BATCH_PERIOD: Duration = Duration::from_secs(1);
/// CRI does not announce the removal of an image, and upstream's kubelet does not read the list of kept ones.
const RECHECK_INTERVAL: Duration = Duration::from_secs(300);
const NO_SELECTOR: &str = "the Service kube-dns is missing or selects no pods, so the DNS pods get no queries; \
    run 'kubeadm init phase addon coredns'";
const NO_RIGHTS: &str = "the ServiceAccount, a role or a binding keelson-dns is missing, so the DNS pods cannot \
    follow Services; run 'kubeadm init phase addon coredns', then \
    'kubectl -n kube-system rollout restart deployment keelson-dns'";

/// Keeps the pods' arguments as the cluster's settings have them, and removes the pods that those do not call for.
pub(super) async fn update_pods(run: &Run) -> anyhow::Result<()> {
    run.follow_config_map(versions::CONFIG_MAP, async |settings, cause| {
        let found = run.cached(pods::deployments(&run.client), NAME);
        if cause == Cause::SlowPass && found.await.is_none_or(|found| pods::is_current(&found, settings)) {
            return Ok(());
        }
        pods::update(&run.client).await
    })
    .await
}

pub(super) async fn provide_image(run: &Run) -> anyhow::Result<()> {
    loop {
        provide_image_once(run).await?;
        run.pause(BATCH_PERIOD * 10).await;
    }
}

/// Returns when the image or the label has to be checked again.
async fn provide_image_once(run: &Run) -> anyhow::Result<()> {
    let (client, settings) = (&run.client, &run.settings);
    let (nodes, name) = (Api::<Node>::all(client.clone()), &settings.node.name);
    // The import takes time and disk space, so it waits until a pod could use the image.
    let selects_pods = |service: Option<&Service>| {
        service
            .and_then(|service| service.spec.as_ref())
            .is_some_and(|spec| spec.selector.is_some())
    };
    let services = Api::<Service>::namespaced(client.clone(), NAMESPACE);
    run.lasting(await_condition(services, SERVICE, selects_pods))
        .await?;
    let is_ready = |node: Option<&Node>| node.is_some_and(api::is_ready);
    let node = run
        .lasting(await_condition(nodes.clone(), name, is_ready))
        .await?;
    import(settings).await?;
    if let Some(label) = plan_label(node.as_ref()).map(Patch::Merge) {
        nodes.patch(name, &PatchParams::default(), &label).await?;
    }
    let is_unlabelled = |node: Option<&Node>| plan_label(node).is_some();
    let unlabelled = tokio::time::timeout(RECHECK_INTERVAL, await_condition(nodes, name, is_unlabelled));
    run.wait_for(unlabelled).await.ok().transpose()?;
    Ok(())
}

/// The patch for a Node that lacks the label of this release.
fn plan_label(node: Option<&Node>) -> Option<Value> {
    let release = dns_pods::release();
    (node.and_then(|node| node.labels().get(RELEASE_KEY)) != Some(&release))
        .then(|| json!({"metadata": {"labels": {RELEASE_KEY: release}}}))
}

fn needs_import(recorded: Option<&str>, stamp: &str, present: &BTreeSet<String>) -> bool {
    recorded != Some(stamp) || !present.contains(IMAGE)
}

/// Imports the image unless the runtime has that of the installed program.
async fn import(settings: &Settings) -> anyhow::Result<()> {
    let path = settings.bin_dir.join(DNS.unit);
    let program = spawn_blocking(move || Program::inspect(&path)).await??;
    let (stamp, record) = (
        program.stamp()?,
        settings.layout.kubelet().join("keelson-dns-image"),
    );
    cri::wait_for(&settings.node.cri_socket).await?;
    let present = images::names(settings).await?;
    if !needs_import(files::read(&record).ok().as_deref(), &stamp, &present) {
        return Ok(());
    }
    let ((layer, _), (mut file, _)) = (images::spool(settings)?, images::spool(settings)?);
    let build = move || {
        program.write_image(IMAGE, layer, &file)?;
        file.rewind()?;
        Archive::verify(file, None, &Progress::default())
    };
    let archive = Arc::new(spawn_blocking(build).await??);
    images::add_kept(settings, &archive.images)?;
    images::import(settings, archive, false, &Progress::default()).await?;
    tracing::info!(image = IMAGE, "imported the DNS image");
    files::write_public(&record, &stamp)
}

/// Restarts the pods once the nodes have another release.
pub(super) async fn restart_pods(run: &Run) -> anyhow::Result<()> {
    follow_pods(
        run,
        futures::stream::pending(),
        async |deployment, with_image| match deployment.and_then(|found| new_release(found, with_image)) {
            Some(release) => pods::restart_for(&run.client, &release).await,
            None => Ok(()),
        },
    )
    .await
}

/// Reports why no pod serves.
pub(super) async fn explain_pods(run: &Run) -> anyhow::Result<()> {
    let (parts, mut changes) = (Part::all(), SelectAll::new());
    for part in &parts {
        let name = part.sample["metadata"]["name"].as_str().unwrap_or_default();
        let versions = watch_object(api::api_of(&run.client, &part.sample)?, name);
        let mut versions = versions.map_ok(move |version| part.observe(version.as_ref()));
        versions.try_next().await?;
        changes.push(versions);
    }
    follow_pods(run, changes, async |deployment, with_image| {
        let lacking = parts.iter().find_map(Part::notice);
        run.findings
            .set_dns_notice(notice(deployment, lacking, !with_image.is_empty()));
        Ok(())
    })
    .await
}

/// Runs a pass with the Deployment and the nodes that have the image, whenever those or `others` change.
async fn follow_pods(
    run: &Run,
    mut others: impl Stream<Item = watcher::Result<()>> + Unpin,
    pass: impl AsyncFn(Option<&Deployment>, &[Arc<Node>]) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let mut node_changes = run.nodes().synced().await;
    let mut versions = watch_object(pods::deployments(&run.client), NAME);
    let mut deployment = versions.try_next().await?.flatten();
    loop {
        let mut with_image = run.nodes().objects.list();
        with_image.retain(|node| node.labels().contains_key(RELEASE_KEY));
        pass(deployment.as_ref(), &with_image).await?;
        let change = async {
            tokio::select! {
                biased;
                next = versions.try_next() => deployment = next?.flatten(),
                next = others.try_next() => next.map(drop)?,
                _ = node_changes.changed() => tokio::time::sleep(BATCH_PERIOD).await,
            }
            anyhow::Ok(())
        };
        run.wait(change).await.transpose()?;
    }
}

/// An object without which the pods stay ready but do not serve. The operator may have withdrawn it, so it is
/// only reported.
struct Part {
    /// For its kind, namespace and name.
    sample: Value,
    is_lacking: AtomicBool,
}

impl Part {
    fn all() -> Vec<Self> {
        let metadata = json!({"name": SERVICE, "namespace": NAMESPACE});
        let mut samples = dns_pods::rights();
        samples.push(json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata}));
        let part = |sample| Self {
            sample,
            is_lacking: AtomicBool::new(false),
        };
        samples.into_iter().map(part).collect()
    }

    fn is_service(&self) -> bool {
        self.sample["kind"] == "Service"
    }

    fn observe(&self, found: Option<&DynamicObject>) {
        let is_lacking =
            found.is_none_or(|found| self.is_service() && found.data["spec"]["selector"].is_null());
        self.is_lacking.store(is_lacking, Ordering::Relaxed);
    }

    fn notice(&self) -> Option<&'static str> {
        let text = if self.is_service() { NO_SELECTOR } else { NO_RIGHTS };
        self.is_lacking.load(Ordering::Relaxed).then_some(text)
    }
}

/// `lacking` is the notice of a [`Part`].
fn notice(
    deployment: Option<&Deployment>,
    lacking: Option<&'static str>,
    has_image: bool,
) -> Option<&'static str> {
    let Some(deployment) = deployment else {
        return Some(
            "there are no DNS pods for policies to select; run 'kubeadm init phase addon coredns' to start them",
        );
    };
    if lacking.is_some() {
        return lacking;
    }
    let ready = deployment
        .status
        .as_ref()
        .and_then(|status| status.ready_replicas);
    match (ready.unwrap_or(0), has_image) {
        (0, false) => Some("the DNS pods wait for a node with a pod network; until then, the nodes answer"),
        (0, true) => Some(
            "no DNS pod is ready, so the nodes answer; see 'kubectl -n kube-system describe pods -l k8s-app=kube-dns'",
        ),
        _ => None,
    }
}

/// The release that all reachable nodes have, if the pods were started for another.
fn new_release(deployment: &Deployment, nodes: &[Arc<Node>]) -> Option<String> {
    let reachable = nodes.iter().filter(|node| !api::is_silent(node));
    let releases = BTreeSet::from_iter(reachable.filter_map(|node| node.labels().get(RELEASE_KEY)));
    let metadata = deployment.spec.as_option()?.template.metadata.as_ref()?;
    let current = metadata.annotations.as_ref().and_then(|all| all.get(RELEASE_KEY));
    let only = releases.first().copied().filter(|_| releases.len() == 1);
    only.filter(|release| Some(*release) != current).cloned()
}

#[cfg(test)]
mod tests {
    use serde_json::from_value;

    use super::*;
    use crate::model::cluster::Cluster;

    fn deployment() -> Deployment {
        from_value(dns_pods::deployment(&Cluster::default()).unwrap()).unwrap()
    }

    #[test]
    fn pods_restart_once_all_reachable_nodes_have_another_release() {
        let node = |release: &str, ready: &str| -> Arc<Node> {
            let status = json!({"conditions": [{"type": "Ready", "status": ready}]});
            let node = json!({"metadata": {"labels": {RELEASE_KEY: release}}, "status": status});
            Arc::new(from_value(node).unwrap())
        };
        let own = dns_pods::release();
        for (nodes, expected) in [
            (vec![], None),
            (vec![node(&own, "True")], None),
            (vec![node("9.0.0", "True"), node(&own, "True")], None),
            (vec![node("9.0.0", "True"), node(&own, "Unknown")], Some("9.0.0")),
        ] {
            assert_eq!(new_release(&deployment(), &nodes).as_deref(), expected);
        }
    }

    #[test]
    fn second_pass_neither_imports_the_image_nor_labels_the_node() {
        let (absent, present) = (BTreeSet::new(), BTreeSet::from([IMAGE.to_owned()]));
        assert!(needs_import(Some("old"), "new", &present) && needs_import(Some("new"), "new", &absent));
        assert!(!needs_import(Some("new"), "new", &present));
        let labelled = serde_json::from_value(plan_label(Some(&Node::default())).unwrap()).unwrap();
        assert_eq!(plan_label(Some(&labelled)), None);
    }

    #[test]
    fn the_notice_says_what_the_pods_wait_for() {
        let mut found = deployment();
        assert!(notice(None, None, false).unwrap().contains("addon coredns"));
        assert!(notice(Some(&found), None, false).unwrap().contains("pod network"));
        assert!(
            notice(Some(&found), None, true)
                .unwrap()
                .contains("no DNS pod is ready")
        );
        found.status = from_value(json!({"readyReplicas": 1})).unwrap();
        assert_eq!(notice(Some(&found), None, true), None);
        assert_eq!(notice(Some(&found), Some(NO_RIGHTS), true), Some(NO_RIGHTS));
    }

    #[test]
    fn a_deleted_object_or_selector_has_a_notice() {
        for part in Part::all() {
            let text = if part.is_service() { NO_SELECTOR } else { NO_RIGHTS };
            assert_eq!(part.notice(), None);
            part.observe(None);
            assert_eq!(part.notice(), Some(text));
            let mut found: DynamicObject = from_value(part.sample.clone()).unwrap();
            part.observe(Some(&found));
            assert_eq!(part.notice(), part.is_service().then_some(text));
            found.data = json!({"spec": {"selector": dns_pods::selector()}});
            part.observe(Some(&found));
            assert_eq!(part.notice(), None);
        }
    }
}
