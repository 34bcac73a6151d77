//! The replica counts of the workloads that control a budget's pods.

use std::collections::HashMap;
use std::sync::Arc;

use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet, StatefulSet};
use k8s_openapi::api::autoscaling::v1::Scale;
use k8s_openapi::api::core::v1::ReplicationController;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use keelson_client::{Informer, Key, Object, path_segment};
use keelson_controller::Queue;
use keelson_rules::field::Field;

use super::is_relative;
use crate::context::Context;
use crate::owner::{Dependent, controller_of};
use crate::pod_cache::CachedPod;
use crate::{discovery, requests, triggers};

/// The cache of one kind of workload.
struct Workloads<K> {
    all: Informer<K>,
    replicas: fn(&K) -> Option<i32>,
}

impl<K: Object> Workloads<K> {
    /// Queues the relative budgets of a namespace when one of its workloads appears, goes, is scaled or changes owner.
    fn follow(
        context: &Context,
        budgets: &Informer<PodDisruptionBudget>,
        queue: &Queue<Key>,
        replicas: fn(&K) -> Option<i32>,
    ) -> Self {
        let (all, budgets) = (context.informer::<K>(), budgets.clone());
        triggers::on_change(&all, queue, move |event| {
            let basis = |workload: &Arc<K>| (replicas(workload), controller_of(workload.meta()).cloned());
            let (before, after) = triggers::before_and_after(event);
            if before.map(basis) == after.map(basis) {
                return Vec::new();
            }
            let mut affected = budgets.list_namespace(&Key::of(event.object().as_ref()).namespace);
            affected.retain(|budget| budget.spec.as_ref().is_some_and(is_relative));
            triggers::keys(&affected)
        });
        Self { all, replicas }
    }

    /// The UID decides, because references keep old API versions and workloads are recreated under their names.
    fn get(&self, namespace: &str, reference: &OwnerReference) -> Option<Arc<K>> {
        let named = self.all.get(namespace, &reference.name);
        named.filter(|workload| workload.meta().uid.as_ref() == Some(&reference.uid))
    }

    fn size(&self, namespace: &str, reference: &OwnerReference) -> Option<(String, i32)> {
        let workload = self.get(namespace, reference)?;
        Some((reference.uid.clone(), (self.replicas)(&workload).unwrap_or(1)))
    }
}

pub(super) struct Sizes {
    client: kube::Client,
    discovery: discovery::Cached,
    sets: Workloads<ReplicaSet>,
    deployments: Workloads<Deployment>,
    stateful: Workloads<StatefulSet>,
    replication: Workloads<ReplicationController>,
}

impl Sizes {
    pub(super) fn follow(
        context: &Context,
        budgets: &Informer<PodDisruptionBudget>,
        queue: &Queue<Key>,
    ) -> Self {
        Self {
            client: context.client.clone(),
            discovery: discovery::Cached::default(),
            sets: Workloads::follow(context, budgets, queue, |it: &ReplicaSet| {
                it.spec.as_option()?.replicas
            }),
            deployments: Workloads::follow(context, budgets, queue, |it: &Deployment| {
                it.spec.as_option()?.replicas
            }),
            stateful: Workloads::follow(context, budgets, queue, |it: &StatefulSet| {
                it.spec.as_option()?.replicas
            }),
            replication: Workloads::follow(context, budgets, queue, |it: &ReplicationController| {
                it.spec.as_ref()?.replicas
            }),
        }
    }

    /// The UID and replica count of the built-in workload that controls a pod.
    pub(super) fn cached(&self, pod: &CachedPod) -> Option<(String, i32)> {
        let (owner, namespace) = (pod.controller()?, pod.identity.namespace.as_deref()?);
        match owner.kind.as_str() {
            "ReplicaSet" => match controller_of(&self.sets.get(namespace, owner)?.metadata) {
                Some(above) if above.kind == "Deployment" => self.deployments.size(namespace, above),
                _ => self.sets.size(namespace, owner),
            },
            "StatefulSet" => self.stateful.size(namespace, owner),
            "ReplicationController" => self.replication.size(namespace, owner),
            _ => None,
        }
    }

    /// The replicas of the pods' other controllers by UID, or `None` where they cannot be read.
    pub(super) async fn fetch_uncached(
        &self,
        budget: &Key,
        pods: &[Arc<CachedPod>],
    ) -> HashMap<String, Option<i32>> {
        let mut fetched = HashMap::new();
        for pod in pods {
            if let Some(owner) = pod.controller()
                && !fetched.contains_key(&owner.uid)
                && self.cached(pod).is_none()
            {
                let size = self
                    .fetch(&budget.namespace, owner)
                    .await
                    .unwrap_or_else(|error| {
                        tracing::debug!(%budget, owner = owner.name, "cannot read the scale: {error}");
                        None
                    });
                fetched.insert(owner.uid.clone(), size);
            }
        }
        fetched
    }

    async fn fetch(&self, namespace: &str, owner: &OwnerReference) -> kube::Result<Option<i32>> {
        let group = discovery::group_of(&owner.api_version);
        let found = self
            .discovery
            .find(&self.client, group, |resource| resource.has_kind(&owner.kind));
        let Some(resource) = found.await? else {
            return Ok(None);
        };
        let path = format!(
            "{}/{}/scale",
            resource.path(Some(namespace)),
            path_segment(&owner.name)
        );
        let scale: Scale = requests::get(&self.client, &path, requests::JSON).await?;
        let is_owner = scale.metadata.uid.as_ref() == Some(&owner.uid);
        Ok(is_owner.then(|| scale.spec.and_then(|spec| spec.replicas).unwrap_or(0)))
    }
}
