//! Keeps a mirror pod for each component that runs as a systemd unit.
//!
//! The units alone decide what the server answers for; nothing in a mirror selects a log or a port. A real pod of the
//! same name, such as upstream's static pod during an adoption, takes precedence. Kubelets that do not know these
//! mirrors delete them as orphans.

use crate::pods::{ListPods, static_pods};
use crate::resources::units;
use crate::rules::pod;
use crate::rules::status::patch;
use crate::rules::units::pace::Pace;
use crate::rules::units::stand_in::{self, DNS_SERVICE, NAMESPACE, StandIn};
use crate::rules::units::state::Unit;
use crate::rules::units::status;
use crate::settings::limits;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Pod, Service};
use keelson_base::error::chain;
use keelson_client::Informer;
use kube::api::{Api, DeleteParams, Patch, PatchParams, PostParams, Preconditions};
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::{Notify, watch};

/// What the loop reads of the node.
pub(crate) struct Inputs {
    pub client: kube::Client,
    pub node: Informer<Node>,
    pub services: Informer<Service>,
    pub node_name: String,
    pub host_ips: Vec<String>,
}

struct Publisher {
    inputs: Inputs,
    api: Api<Pod>,
    /// The API server's pods of this node.
    watched: Informer<Pod>,
    pods: Arc<dyn ListPods>,
    table: watch::Sender<Vec<Arc<StandIn>>>,
}

/// Follows the units, and fills `table` for the server.
pub(crate) async fn run(
    inputs: Inputs,
    watched: Informer<Pod>,
    pods: Arc<dyn ListPods>,
    table: watch::Sender<Vec<Arc<StandIn>>>,
) {
    let changed = Arc::new(Notify::new());
    let [of_pod, of_node, of_service] = [(); 3].map(|()| changed.clone());
    watched.on(move |event| {
        if pod::namespace(event.object()) == NAMESPACE {
            of_pod.notify_one();
        }
    });
    inputs.node.on(move |_| of_node.notify_one());
    inputs.services.on(move |event| {
        if event.object().metadata.name.as_deref() == Some(DNS_SERVICE) {
            of_service.notify_one();
        }
    });
    let publisher = Publisher {
        api: Api::namespaced(inputs.client.clone(), NAMESPACE),
        inputs,
        watched,
        pods,
        table,
    };
    // The sender lives as long as the loop, so `changed` cannot fail.
    let source = units::follow();
    let (mut units, mut pause) = (source.subscribe(), limits::UNIT_PAUSE_MIN);
    let mut pace = Pace::default();
    loop {
        let found = units.borrow_and_update().clone();
        let is_done = match found {
            Some(found) => publisher.sync(&found, &mut pace).await,
            None => true,
        };
        // This lets the watch catch up with the writes.
        tokio::time::sleep(limits::UNIT_PAUSE_MIN).await;
        tokio::select! {
            () = changed.notified() => {}
            _ = units.changed() => {}
            () = tokio::time::sleep(if is_done { limits::RESYNC_PERIOD } else { pause }) => {}
        }
        pause = match is_done {
            true => limits::UNIT_PAUSE_MIN,
            false => (pause * 2).min(limits::UNIT_PAUSE_MAX),
        };
    }
}

impl Publisher {
    /// Returns whether no request failed or was put off.
    async fn sync(&self, units: &[Unit], pace: &mut Pace) -> bool {
        let Inputs {
            node_name,
            node,
            services,
            ..
        } = &self.inputs;
        let real = self.pods.staying();
        let is_taken = |own: &Pod| {
            real.iter()
                .any(|other| pod::namespace(other) == NAMESPACE && pod::name(other) == pod::name(own))
        };
        let dns = services.get(NAMESPACE, DNS_SERVICE);
        let mut wanted: Vec<StandIn> = units
            .iter()
            .filter_map(|unit| stand_in::of(unit, node_name, dns.as_deref()))
            .filter(|one| !is_taken(&one.pod))
            .collect();
        for one in &mut wanted {
            let mirror = self.watched.get(NAMESPACE, pod::name(&one.pod));
            one.pod.status = Some(self.status(one, mirror.as_deref()));
        }
        self.table
            .send_replace(wanted.iter().cloned().map(Arc::new).collect());

        let Some(node_uid) = node.get("", node_name).and_then(|node| node.metadata.uid.clone()) else {
            return true;
        };
        let mut is_done = true;
        for mirror in self.watched.list_namespace(NAMESPACE) {
            let own = wanted
                .iter()
                .find(|one| pod::name(&one.pod) == pod::name(&mirror));
            let is_outdated = stand_in::is_outdated(&mirror, own.map(|one| &one.pod), &node_uid);
            if stand_in::is_mirror(&mirror) && is_outdated && !is_taken(&mirror) {
                is_done &= succeeds(&mirror, self.delete(&mirror)).await;
            }
        }
        for one in &wanted {
            is_done &= pace.allows(pod::name(&one.pod), Instant::now())
                && succeeds(&one.pod, self.publish(one, &node_uid, pace)).await;
        }
        is_done
    }

    fn status(&self, one: &StandIn, mirror: Option<&Pod>) -> k8s_openapi::api::core::v1::PodStatus {
        let old = mirror
            .and_then(|mirror| mirror.status.clone())
            .unwrap_or_default();
        status::generate(one, &old, &self.inputs.host_ips, Timestamp::now())
    }

    async fn delete(&self, mirror: &Pod) -> kube::Result<()> {
        let same_object = Preconditions {
            uid: mirror.metadata.uid.clone(),
            resource_version: None,
        };
        let params = DeleteParams::default().grace_period(0).preconditions(same_object);
        self.api.delete(pod::name(mirror), &params).await.map(drop)
    }

    /// Creates a missing mirror, and updates the status. The deletion of any other object of its name is awaited.
    async fn publish(&self, one: &StandIn, node_uid: &str, pace: &mut Pace) -> kube::Result<()> {
        let name = pod::name(&one.pod);
        let mirror = match self.watched.get(NAMESPACE, name) {
            Some(existing) => existing,
            None => {
                let new = static_pods::mirror(&one.pod, Some(node_uid.to_owned()));
                let created = self.api.create(&PostParams::default(), &new).await?;
                pace.count(name, Instant::now());
                Arc::new(created)
            }
        };
        if !stand_in::is_mirror(&mirror) || stand_in::is_outdated(&mirror, Some(&one.pod), node_uid) {
            return Ok(());
        }
        let old = mirror.status.clone().unwrap_or_default();
        let new = self.status(one, Some(&*mirror));
        if let Some(patch) = patch::render(pod::uid(&mirror), &old, &new) {
            let (params, patch) = (PatchParams::default(), Patch::Strategic(patch));
            self.api.patch_status(name, &params, &patch).await?;
            pace.count(name, Instant::now());
        }
        Ok(())
    }
}

async fn succeeds(about: &Pod, request: impl Future<Output = kube::Result<()>>) -> bool {
    let name = pod::name(about);
    match tokio::time::timeout(limits::UNIT_REQUEST_TIMEOUT, request).await {
        Ok(Ok(())) => return true,
        // The watch is behind, or the name belongs to a pod of another node.
        Ok(Err(kube::Error::Api(refusal))) if matches!(refusal.code, 404 | 409) => {}
        Ok(Err(error)) => tracing::warn!(pod = name, error = %chain(&error), "cannot update a unit's pod"),
        Err(_) => tracing::warn!(pod = name, "timed out updating a unit's pod"),
    }
    false
}
