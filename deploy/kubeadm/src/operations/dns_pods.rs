//! Creates, updates and removes the DNS pods of a cluster with another pod network.
//!
//! Only the phase `addon/coredns` creates them. An upgrade does not, because policies that admit only the nodes'
//! port 53 would then block DNS.

use std::time::Duration;

use anyhow::Context;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{ConfigMap, Endpoints, Service, ServiceAccount};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::api::{DeleteParams, ListParams, Patch, PatchParams, PostParams};
use kube::{Api, Client};
use serde_json::{Value, json};

use super::api;
use crate::model::cluster::Cluster;
use crate::render::dns_pods::{self, NAME, RELEASE_KEY};

pub(crate) const NAMESPACE: &str = "kube-system";
pub(crate) const SERVICE: &str = "kube-dns";
const CONTROLLER_SLICES: &str = "kubernetes.io/service-name=kube-dns,\
    endpointslice.kubernetes.io/managed-by=endpointslice-controller.k8s.io";
const SCALE_DOWN_LIMIT: Duration = Duration::from_secs(60);

pub(crate) fn deployments(client: &Client) -> Api<Deployment> {
    Api::namespaced(client.clone(), NAMESPACE)
}

/// Creates what is missing. The Service must exist.
pub(crate) async fn install(client: &Client, cluster: &Cluster) -> anyhow::Result<()> {
    api::maintain(client, &dns_pods::rights()).await?;
    if deployments(client).get_opt(NAME).await?.is_none() {
        api::ensure(client, &dns_pods::deployment(cluster)?).await?;
    }
    select(client, dns_pods::selector()).await
}

/// Brings existing pods in line with the cluster's stored settings.
pub(crate) async fn update(client: &Client) -> anyhow::Result<()> {
    let found = deployments(client).get_opt(NAME).await?;
    // Deleting the Deployment by hand leaves the selector and the rights.
    let accounts = Api::<ServiceAccount>::namespaced(client.clone(), NAMESPACE);
    if found.is_none() && accounts.get_opt(NAME).await?.is_none() {
        return Ok(());
    }
    let cluster = Cluster::fetch(client).await?;
    // A lost document is no choice of a network.
    cluster.require_all_documents(true)?;
    match plan(found.as_ref(), &cluster)? {
        Change::Nothing => Ok(()),
        Change::Remove => remove(client, &cluster).await,
        Change::Replace(wanted) => {
            let replaced = deployments(client)
                .replace(NAME, &PostParams::default(), &wanted)
                .await;
            replaced.map(drop).context("update the DNS pods")
        }
    }
}

enum Change {
    Nothing,
    Remove,
    Replace(Box<Deployment>),
}

fn plan(found: Option<&Deployment>, cluster: &Cluster) -> anyhow::Result<Change> {
    if !dns_pods::apply_to(cluster) {
        return Ok(Change::Remove);
    }
    let Some(found) = found else {
        return Ok(Change::Nothing);
    };
    let mut wanted = json!(found);
    dns_pods::configure(&mut wanted, cluster)?;
    let wanted: Box<Deployment> = serde_json::from_value(wanted)?;
    Ok(if *wanted == *found {
        Change::Nothing
    } else {
        Change::Replace(wanted)
    })
}

/// Whether [`update`] would leave `found` as it is, according to kubeadm's ConfigMap.
pub(crate) fn is_current(found: &Deployment, settings: Option<ConfigMap>) -> bool {
    let documents = settings.and_then(|settings| settings.data).unwrap_or_default();
    Cluster::from_uploaded(&Vec::from_iter(documents.into_values()))
        .is_ok_and(|cluster| matches!(plan(Some(found), &cluster), Ok(Change::Nothing)))
}

/// Replaces the pods one by one, so that they run the image that their nodes have now.
pub(crate) async fn restart_for(client: &Client, release: &str) -> anyhow::Result<()> {
    let template = json!({"metadata": {"annotations": {RELEASE_KEY: release}}});
    patch(client, json!({"template": template})).await
}

/// The ServiceAccount and the Deployment go last, so that an interruption repeats this.
async fn remove(client: &Client, cluster: &Cluster) -> anyhow::Result<()> {
    // The endpoints must be unready before the selector goes, because nothing updates them afterwards.
    patch(client, json!({"replicas": 0})).await?;
    let is_empty = |found: Option<&Deployment>| {
        let status = found.and_then(|found| found.status.as_ref());
        status.and_then(|status| status.replicas).unwrap_or(0) == 0
    };
    let emptied = keelson_client::await_condition(deployments(client), NAME, is_empty);
    tokio::time::timeout(SCALE_DOWN_LIMIT, emptied)
        .await
        .context("the DNS pods do not stop")??;
    let delete = DeleteParams::default();
    // Otherwise the Service belongs to the replacement.
    if !cluster.config.dns.disabled {
        select(client, Value::Null).await?;
        let endpoints = Api::<Endpoints>::namespaced(client.clone(), NAMESPACE);
        api::is_found(endpoints.delete(SERVICE, &delete).await)?;
        let slices = Api::<EndpointSlice>::namespaced(client.clone(), NAMESPACE);
        slices
            .delete_collection(&delete, &ListParams::default().labels(CONTROLLER_SLICES))
            .await?;
    }
    for object in dns_pods::rights().iter().rev() {
        let objects = api::api_of(client, object)?;
        api::is_found(objects.delete(NAME, &delete).await)?;
    }
    api::is_found(deployments(client).delete(NAME, &delete).await)?;
    tracing::info!("removed the DNS pods");
    Ok(())
}

async fn patch(client: &Client, spec: Value) -> anyhow::Result<()> {
    let patch = Patch::Merge(json!({"spec": spec}));
    let patched = deployments(client)
        .patch(NAME, &PatchParams::default(), &patch)
        .await;
    api::is_found(patched).map(drop).context("update the DNS pods")
}

async fn select(client: &Client, selector: Value) -> anyhow::Result<()> {
    let services = Api::<Service>::namespaced(client.clone(), NAMESPACE);
    let patch = Patch::Merge(json!({"spec": {"selector": selector}}));
    let patched = services.patch(SERVICE, &PatchParams::default(), &patch).await;
    patched
        .map(drop)
        .context("set the selector of the Service kube-dns")
}

#[cfg(test)]
mod tests {
    use serde_json::from_value;

    use super::*;

    #[test]
    fn pods_are_current_if_scaled_but_not_with_other_arguments_or_on_our_network() {
        let mut cluster = crate::testing::sample().cluster;
        let is_current = |found: &Value, cluster: &Cluster| {
            let settings = from_value(cluster.config_map("192.0.2.1:6443")).unwrap();
            is_current(&from_value(found.clone()).unwrap(), Some(settings))
        };
        let mut found = dns_pods::deployment(&cluster).unwrap();
        assert!(!is_current(&found, &cluster));
        cluster.keelson.network.disabled = true;
        found["spec"]["replicas"] = 5.into();
        assert!(is_current(&found, &cluster));
        found["spec"]["template"]["spec"]["containers"][0]["args"] = json!([]);
        assert!(!is_current(&found, &cluster));
    }
}
