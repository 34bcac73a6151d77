//! The API objects that policies depend on. All but the policies are watched only once a policy exists.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::{Container, Namespace, Node, Pod, PodSpec, PodStatus};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use keelson_client::informer::informer_trimmed;
use keelson_client::{Informer, Object};
use kube::api::ListParams;
use kube::runtime::watcher;
use kube::{Api, Client, ResourceExt};
use tokio::sync::Notify;

use super::compile::{Cluster, MIRROR_ANNOTATION};
use super::dns;
use crate::members::Members;
use crate::wake;

const RETRY_MIN: Duration = Duration::from_millis(250);
const RETRY_MAX: Duration = Duration::from_secs(5);
/// The role that 0.4.0 created cannot read EndpointSlices, so policies do not wait longer for those of DNS.
const DNS_WAIT: Duration = Duration::from_secs(1);

/// How much is known about the cluster's policies.
pub enum State {
    Unknown,
    /// RBAC does not allow reading them.
    Forbidden,
    NoPolicies,
    /// Policies exist, but Pods and Namespaces are still being listed.
    Loading,
    Ready(Cluster),
}

pub struct Watches {
    pub changed: Arc<Notify>,
    nodes: Informer<Node>,
    is_forbidden: AtomicBool,
    /// Both are set once their first lists are complete.
    policies: OnceLock<Informer<NetworkPolicy>>,
    workloads: OnceLock<(Informer<Pod>, Informer<Namespace>)>,
    dns: OnceLock<Informer<EndpointSlice>>,
}

impl Watches {
    pub fn start(client: Client, nodes: &Informer<Node>) -> Arc<Self> {
        let watches = Arc::new(Self {
            changed: Arc::default(),
            nodes: nodes.clone(),
            is_forbidden: AtomicBool::new(false),
            policies: OnceLock::new(),
            workloads: OnceLock::new(),
            dns: OnceLock::new(),
        });
        wake::on_change(nodes, &watches.changed);
        tokio::spawn(watches.clone().load(client));
        watches
    }

    async fn load(self: Arc<Self>, client: Client) {
        // While a cluster is being created, everything is forbidden.
        self.nodes.synced().await;
        self.wait_for_permission(&client).await;
        let policies = self
            .watch::<NetworkPolicy>(&client, |policy| policy.metadata.annotations = None)
            .await;
        let mut first_policy = self.policies.get_or_init(|| policies).subscribe();
        self.changed.notify_one();
        first_policy.recv().await;
        let (pods, namespaces, ()) = tokio::join!(
            self.watch(&client, trim_pod),
            self.watch(&client, |_| {}),
            self.watch_dns(&client)
        );
        self.workloads.get_or_init(|| (pods, namespaces));
        tracing::info!("enforcing network policies");
        self.changed.notify_one();
    }

    /// The role that 0.1.0 created lacks the permissions, and the pod network must work until it is upgraded.
    async fn wait_for_permission(&self, client: &Client) {
        let mut pause = RETRY_MIN;
        while let Err(error) = tokio::try_join!(
            list::<NetworkPolicy>(client),
            list::<Pod>(client),
            list::<Namespace>(client)
        ) {
            match error {
                kube::Error::Api(status) if status.code == 403 => {
                    if !self.is_forbidden.swap(true, Ordering::Relaxed) {
                        tracing::warn!("cannot enforce NetworkPolicy: {}", status.message);
                        self.changed.notify_one();
                    }
                }
                error => tracing::warn!(%error, "cannot load network policies; retrying"),
            }
            tokio::time::sleep(pause).await;
            pause = RETRY_MAX.min(pause * 2);
        }
    }

    async fn watch<K: Object + PartialEq>(&self, client: &Client, trim: fn(&mut K)) -> Informer<K> {
        let informer = informer_trimmed(Api::all(client.clone()), watcher::Config::default(), trim);
        informer.synced().await;
        wake::on_change(&informer, &self.changed);
        informer
    }

    async fn watch_dns(&self, client: &Client) {
        let api = Api::<EndpointSlice>::namespaced(client.clone(), "kube-system");
        let config = watcher::Config::default().labels(dns::SELECTOR);
        let slices = informer_trimmed(api, config, |slice| slice.metadata.annotations = None);
        wake::on_change(&slices, &self.changed);
        let slices = self.dns.get_or_init(|| slices);
        _ = tokio::time::timeout(DNS_WAIT, slices.synced()).await;
    }

    pub fn state(&self, members: &Members, cluster_cidrs: &[IpNet]) -> State {
        match (self.policies.get().map(Informer::list), self.workloads.get()) {
            (None, _) if self.is_forbidden.load(Ordering::Relaxed) => State::Forbidden,
            (None, _) => State::Unknown,
            (Some(policies), _) if policies.is_empty() => State::NoPolicies,
            (Some(_), None) => State::Loading,
            (Some(policies), Some((pods, namespaces))) => State::Ready(Cluster {
                policies,
                pods: pods.list(),
                namespaces: namespaces
                    .list()
                    .into_iter()
                    .map(|ns| (ns.name_any(), ns))
                    .collect(),
                dns_ips: dns::host_addresses(
                    &self.dns.get().map(Informer::list).unwrap_or_default(),
                    &members.all,
                    cluster_cidrs,
                ),
                pod_ranges: members
                    .all
                    .iter()
                    .map(|member| (member.name.clone(), member.pod_cidrs.clone()))
                    .collect(),
            }),
        }
    }
}

async fn list<K: Object>(client: &Client) -> kube::Result<()> {
    let api = Api::<K>::all(client.clone());
    api.list(&ListParams::default().limit(1)).await.map(drop)
}

/// Keeps what `compile` reads. The named ports of all containers and sidecars are moved into one container.
fn trim_pod(pod: &mut Pod) {
    pod.metadata.owner_references = None;
    pod.annotations_mut().retain(|key, _| key == MIRROR_ANNOTATION);
    let (spec, status) = (
        pod.spec.take().unwrap_or_default(),
        pod.status.take().unwrap_or_default(),
    );
    let init = spec.init_containers.into_iter().flatten();
    let sidecars = init.filter(|container| container.restart_policy.as_deref() == Some("Always"));
    let ports = spec
        .containers
        .into_iter()
        .chain(sidecars)
        .flat_map(|container| container.ports.unwrap_or_default());
    let ports: Vec<_> = ports.filter(|port| port.name.is_some()).collect();
    let container = (!ports.is_empty()).then(|| Container {
        ports: Some(ports),
        ..Container::default()
    });
    pod.spec = Some(PodSpec {
        node_name: spec.node_name,
        containers: container.into_iter().collect(),
        ..PodSpec::default()
    });
    // A finished pod's address may already belong to another pod, and a host network pod has the node's.
    let is_finished = matches!(status.phase.as_deref(), Some("Succeeded" | "Failed"));
    if !is_finished && spec.host_network != Some(true) {
        pod.status = Some(PodStatus {
            pod_ips: status.pod_ips,
            ..PodStatus::default()
        });
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_live_pods_on_the_pod_network_own_their_address() {
        for (phase, host_network, expected) in [
            ("Pending", false, true),
            ("Running", true, false),
            ("Failed", false, false),
        ] {
            let pod = json!({"spec": {"containers": [], "hostNetwork": host_network},
                "status": {"phase": phase, "podIPs": [{"ip": "10.244.0.2"}]}});
            let mut pod: Pod = serde_json::from_value(pod).unwrap();
            trim_pod(&mut pod);
            assert_eq!(pod.status.is_some(), expected, "{phase}");
        }
    }
}
