//! One hour of a cluster's life. Everything that it creates has a new name, and is gone at its end.

use anyhow::Context;
use bytes::Bytes;
use http::{Method, StatusCode};
use serde_json::{Value, json};

use super::SIMULATED_NODES;
use crate::api::connection::{Connection, JSON};
use crate::api::{Bench, load, objects};
use crate::scale::watches::Watches;
use crate::scale::{CRDS, nodes, samples, until, workloads};

/// Pods on the real node: 5,040 in a month.
const REAL_PODS: usize = 7;
const SIMULATED_PODS: usize = 4;
const CORE: &str = "/api/v1";
const APPS: &str = "/apis/apps/v1";
const BATCH: &str = "/apis/batch/v1";
const NETWORKING: &str = "/apis/networking.k8s.io/v1";

pub async fn replay(bench: &Bench, number: u32, renewals: usize) -> anyhow::Result<()> {
    let hour = Hour {
        name: format!("hour{number}"),
        connection: bench.cluster.connect().await?,
    };
    let name = &hour.name;
    let namespace = hour.create("/api/v1/namespaces", json!({})).await?;
    let crd = hour.create(CRDS, samples::crd(name)).await?;
    let mut node = samples::node(name);
    node["spec"]["unschedulable"] = true.into();
    let node = hour.create("/api/v1/nodes", node).await?;
    let mut watches = Watches::default();
    for resource in ["pods", "secrets", "events"] {
        let path = format!(
            "{}?watch=true&labelSelector=name%3D{name}",
            hour.collection(CORE, resource)
        );
        watches.open(&bench.cluster, &path, JSON).await?;
    }
    let heartbeats = load::run(bench, 0..renewals, 4, |connection, index| async move {
        let (path, patch) = nodes::renewal(index % SIMULATED_NODES);
        connection.merge(&path, &patch).await
    });
    // The deletions do not wait for the heartbeats, because the server closes an idle connection.
    let objects = async {
        futures::try_join!(hour.application(), hour.cron_job(), hour.custom_resource())?;
        futures::try_join!(hour.delete(&namespace), hour.delete(&crd), hour.delete(&node))
    };
    futures::try_join!(heartbeats, objects).map(drop)
}

struct Hour {
    name: String,
    connection: Connection,
}

impl Hour {
    fn collection(&self, api: &str, resource: &str) -> String {
        format!("{api}/namespaces/{}/{resource}", self.name)
    }

    /// Returns the object's path. Its name is the hour's unless it has one.
    async fn create(&self, collection: &str, mut object: Value) -> anyhow::Result<String> {
        let name = object["metadata"]["name"]
            .as_str()
            .unwrap_or(&self.name)
            .to_owned();
        object["metadata"]["name"] = name.as_str().into();
        self.connection
            .ensure(collection, objects::bytes(&object))
            .await?;
        Ok(format!("{collection}/{name}"))
    }

    async fn add(&self, api: &str, resource: &str, object: Value) -> anyhow::Result<String> {
        self.create(&self.collection(api, resource), object).await
    }

    async fn delete(&self, path: &str) -> anyhow::Result<()> {
        self.connection
            .run(Method::DELETE, path, &[], Bytes::new())
            .await?;
        until(&format!("{path} is gone"), async || {
            let answer = self.connection.send(Method::GET, path, &[], Bytes::new()).await?;
            Ok(answer.status() == StatusCode::NOT_FOUND)
        })
        .await
    }

    /// Installs a chart on the simulated nodes, and upgrades it.
    async fn application(&self) -> anyhow::Result<()> {
        let (name, mut pod) = (&self.name, objects::pod(&self.name));
        pod["spec"]["nodeSelector"][samples::SIMULATED] = "true".into();
        self.add(CORE, "secrets", samples::helm_release(name)).await?;
        self.add(CORE, "services", samples::service(&pod)).await?;
        let role = json!({"kind": "ClusterRole", "name": "view"});
        let binding = json!({"roleRef": role, "subjects": [{"kind": "User", "name": name}]});
        self.add("/apis/rbac.authorization.k8s.io/v1", "rolebindings", binding)
            .await?;
        let backend = json!({"service": {"name": name, "port": {"number": 80}}});
        let http = json!({"paths": [{"path": "/", "pathType": "Prefix", "backend": backend}]});
        let ingress = json!({"spec": {"rules": [{"host": format!("{name}.test"), "http": http}]}});
        self.add(NETWORKING, "ingresses", ingress).await?;
        let policy = json!({"spec": {"podSelector": {}, "ingress": [{"from": [{"podSelector": {}}]}]}});
        self.add(NETWORKING, "networkpolicies", policy).await?;
        let path = self
            .add(APPS, "deployments", samples::deployment(&pod, SIMULATED_PODS))
            .await?;
        workloads::roll(&self.connection, &path, 1).await
    }

    /// A schedule cannot be sped up, so the Job is created as by `kubectl create job --from`.
    async fn cron_job(&self) -> anyhow::Result<()> {
        let name = &self.name;
        self.add(CORE, "configmaps", objects::config_map(name)).await?;
        let claim = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}});
        self.add(CORE, "persistentvolumeclaims", json!({"spec": claim}))
            .await?;
        let spec =
            json!({"completions": REAL_PODS, "parallelism": REAL_PODS, "template": {"spec": real_pod(name)}});
        let cron_job = json!({"spec": {"schedule": "@hourly", "jobTemplate": {"spec": spec}}});
        let cron_job = self
            .connection
            .get(&self.add(BATCH, "cronjobs", cron_job).await?)
            .await?;
        let uid = cron_job["metadata"]
            .get("uid")
            .context("the CronJob has no UID")?;
        let owner = json!({"apiVersion": "batch/v1", "kind": "CronJob", "name": name, "uid": uid, "controller": true});
        let job = self
            .add(
                BATCH,
                "jobs",
                json!({"metadata": {"ownerReferences": [owner]}, "spec": spec}),
            )
            .await?;
        until(&format!("{job} has succeeded"), async || {
            Ok(self.connection.get(&job).await?["status"]["succeeded"] == REAL_PODS)
        })
        .await
    }

    async fn custom_resource(&self) -> anyhow::Result<()> {
        let collection = self.collection("/apis/example.com/v1", &format!("{}s", self.name));
        until("the CRD is served", async || {
            Ok(self.connection.get(&collection).await.is_ok())
        })
        .await?;
        let object = json!({"apiVersion": "example.com/v1", "kind": self.name.to_uppercase()});
        self.create(&collection, object).await.map(drop)
    }
}

/// It resolves a name, writes to its claim and logs a line.
fn real_pod(name: &str) -> Value {
    let real = json!({"matchExpressions": [{"key": samples::SIMULATED, "operator": "DoesNotExist"}]});
    json!({
        "restartPolicy": "Never",
        "affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [real]}}},
        "volumes": [
            {"name": "config", "configMap": {"name": name}},
            {"name": "data", "persistentVolumeClaim": {"claimName": name}},
        ],
        "containers": [{
            "name": name, "image": "keelson.local/web:1",
            "command": ["sh", "-c", format!("getent ahostsv4 {name} | tee -a /data/addresses")],
            "volumeMounts": [{"name": "config", "mountPath": "/config"}, {"name": "data", "mountPath": "/data"}],
        }],
    })
}
