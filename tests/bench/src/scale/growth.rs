//! How CPU time grows with the number of objects, on paths where a scan per object would make it quadratic.

use std::time::Duration;

use clap::{Args, ValueEnum};
use http::Method;
use serde_json::{Value, json};

use super::plane::{Plane, Programs};
use super::{CRDS, samples, until};
use crate::api::connection::{JSON, STRATEGIC};
use crate::api::{Bench, fill, load, objects};

const CORE: &str = "/api/v1/namespaces/bench-0";
const JOBS: &str = "/apis/batch/v1/namespaces/bench-0/jobs";
const REVIEWS: &str = "/apis/authorization.k8s.io/v1/subjectaccessreviews";
/// The control plane counts as idle when it uses less CPU than this in a second.
const IDLE_MS: f64 = 30.0;

#[derive(Args, Debug)]
pub struct Options {
    /// Objects in the small run; the large run has ten times as many
    #[arg(long, default_value_t = 300)]
    objects: usize,
    /// What to measure [default: all]
    paths: Vec<Path>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Path {
    FinishedPods,
    UnreadyNodes,
    RoleBindings,
    Quota,
    NodeAuthorizer,
    PagedList,
    NamespacedWatchers,
    Jobs,
    VolumeBinding,
    Crds,
    ClaimDeletion,
    StrategicMerge,
}

pub async fn run(programs: &Programs, options: &Options) -> anyhow::Result<()> {
    let paths = if options.paths.is_empty() {
        Path::value_variants()
    } else {
        &options.paths
    };
    println!(
        "{:20}{:>9}{:>10}{:>14}{:>8}",
        "", "objects", "CPU ms", "at 10 times", "ratio"
    );
    for path in paths {
        let count = if matches!(path, Path::Crds) {
            options.objects / 3
        } else {
            options.objects
        };
        let small = measure(programs, *path, count).await?;
        let large = measure(programs, *path, count * 10).await?;
        println!(
            "{:20}{count:>9}{small:>10.0}{large:>14.0}{:>8.1}",
            format!("{path:?}"),
            large / small
        );
    }
    Ok(())
}

async fn measure(programs: &Programs, path: Path, count: usize) -> anyhow::Result<f64> {
    let mut plane = Plane::with_controller_flags(programs, "--terminated-pod-gc-threshold=100").await?;
    let bench = plane.connect().await?;
    fill::make_namespaces(&bench).await?;
    let before = cpu_when_idle(&mut plane).await?;
    Work { bench, count }.run(path).await?;
    Ok(cpu_when_idle(&mut plane).await? - before)
}

async fn cpu_when_idle(plane: &mut Plane) -> anyhow::Result<f64> {
    let mut total: f64 = plane.cpu_ms()?.iter().sum();
    until("the control plane is idle", async || {
        tokio::time::sleep(Duration::from_secs(1)).await;
        plane.check()?;
        let before = std::mem::replace(&mut total, plane.cpu_ms()?.iter().sum());
        Ok(total - before < IDLE_MS)
    })
    .await?;
    Ok(total)
}

fn pod() -> Value {
    json!({"spec": {"schedulerName": "none", "restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]}})
}

fn claim(_: &str) -> Value {
    json!({"spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}})
}

fn volume(name: &str) -> Value {
    json!({"spec": {"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}, "csi": {
        "driver": "example.com", "volumeHandle": name, "nodePublishSecretRef": {"namespace": "bench-0", "name": name},
    }}})
}

fn review(name: &str) -> Value {
    json!({"metadata": {}, "spec": {"user": "system:node:a", "groups": ["system:nodes"], "resourceAttributes": {
        "verb": "get", "resource": "secrets", "namespace": "bench-0", "name": name,
    }}})
}

fn named(name: &str, mut object: Value) -> Value {
    if object["metadata"].is_null() {
        object["metadata"]["name"] = name.into();
    }
    object
}

struct Work {
    bench: Bench,
    count: usize,
}

impl Work {
    async fn run(&self, path: Path) -> anyhow::Result<()> {
        let [pods, claims] = ["pods", "persistentvolumeclaims"].map(|resource| format!("{CORE}/{resource}"));
        match path {
            Path::FinishedPods => {
                self.create(&pods, |_| pod()).await?;
                self.each(Method::PATCH, |name| {
                    (
                        format!("{pods}/{name}/status"),
                        json!({"status": {"phase": "Succeeded"}}),
                    )
                })
                .await
            }
            Path::UnreadyNodes => {
                let node = json!({"status": {"conditions": [{"type": "Ready", "status": "False"}]}});
                self.create("/api/v1/nodes", |_| node.clone()).await
            }
            Path::RoleBindings => self.role_bindings().await,
            Path::Quota => {
                self.create(&pods, |_| pod()).await?;
                self.create_one(
                    &format!("{CORE}/resourcequotas"),
                    json!({"spec": {"hard": {"pods": "1M"}}}),
                )
                .await?;
                self.delete(&pods).await
            }
            Path::NodeAuthorizer => {
                self.create("/api/v1/persistentvolumes", volume).await?;
                self.create(REVIEWS, review).await
            }
            Path::PagedList => self.paged_list().await,
            Path::NamespacedWatchers => self.namespaced_watchers().await,
            Path::Jobs => {
                let spec = json!({"completionMode": "Indexed", "completions": self.count, "parallelism": self.count,
                    "template": pod()});
                self.create_one(JOBS, json!({"spec": spec})).await?;
                self.create(JOBS, |_| json!({"spec": {"suspend": true, "template": pod()}}))
                    .await
            }
            Path::VolumeBinding => {
                self.create(&claims, claim).await?;
                self.create("/api/v1/persistentvolumes", volume).await
            }
            Path::Crds => self.create(CRDS, samples::crd).await,
            Path::ClaimDeletion => {
                self.create(&pods, |_| pod()).await?;
                self.create(&claims, claim).await?;
                self.delete(&claims).await
            }
            Path::StrategicMerge => self.strategic_merge().await,
        }
    }

    /// Each binding is followed by an authorization decision.
    async fn role_bindings(&self) -> anyhow::Result<()> {
        let sent = load::run(&self.bench, 0..self.count, 16, |connection, number| async move {
            let name = format!("n{number}");
            let binding = json!({"roleRef": {"kind": "ClusterRole", "name": "view"},
                "subjects": [{"kind": "User", "name": name}]});
            let path = format!(
                "/apis/rbac.authorization.k8s.io/v1/namespaces/{}/rolebindings",
                objects::namespace(number)
            );
            connection
                .ensure(&path, objects::bytes(&named(&name, binding)))
                .await?;
            connection.ensure(REVIEWS, objects::bytes(&review(&name))).await
        });
        sent.await.map(drop)
    }

    async fn paged_list(&self) -> anyhow::Result<()> {
        let path = format!("{CORE}/configmaps");
        self.create(&path, |_| json!({})).await?;
        let mut next = Some(String::new());
        while let Some(token) = next {
            let page = self.bench.connections[0]
                .get(&format!("{path}?limit=1&continue={token}"))
                .await?;
            next = page["metadata"]["continue"].as_str().map(str::to_owned);
        }
        Ok(())
    }

    async fn namespaced_watchers(&self) -> anyhow::Result<()> {
        let connections = self.bench.cluster.connect_many(self.count.div_ceil(50)).await?;
        let watches = connections
            .iter()
            .cycle()
            .zip(0..self.count)
            .map(async |(connection, number)| {
                connection
                    .open(
                        &format!("/api/v1/namespaces/n{number}/configmaps?watch=true"),
                        JSON,
                    )
                    .await
            });
        let _open = futures::future::try_join_all(watches).await?;
        self.create(&format!("{CORE}/configmaps"), |_| json!({})).await
    }

    async fn strategic_merge(&self) -> anyhow::Result<()> {
        let path = format!("{CORE}/podtemplates");
        self.create_one(&path, json!({"template": pod()})).await?;
        for round in 0..20 {
            let env = (0..self.count)
                .map(|number| json!({"name": format!("N{number}"), "value": round.to_string()}));
            let patch =
                json!({"template": {"spec": {"containers": [{"name": "c", "env": env.collect::<Value>()}]}}});
            let headers = [("content-type", STRATEGIC)];
            self.bench.connections[0]
                .run(
                    Method::PATCH,
                    &format!("{path}/one"),
                    &headers,
                    objects::bytes(&patch),
                )
                .await?;
        }
        Ok(())
    }

    async fn create_one(&self, path: &str, object: Value) -> anyhow::Result<()> {
        self.bench.connections[0]
            .ensure(path, objects::bytes(&named("one", object)))
            .await
    }

    async fn create(&self, path: &str, object: impl Fn(&str) -> Value) -> anyhow::Result<()> {
        self.each(Method::POST, |name| (path.to_owned(), named(name, object(name))))
            .await
    }

    async fn delete(&self, path: &str) -> anyhow::Result<()> {
        self.each(Method::DELETE, |name| (format!("{path}/{name}"), json!({})))
            .await
    }

    /// Sends one request for each name.
    async fn each(&self, method: Method, request: impl Fn(&str) -> (String, Value)) -> anyhow::Result<()> {
        let headers = [(
            "content-type",
            if method == Method::PATCH { STRATEGIC } else { JSON },
        )];
        let sent = load::run(&self.bench, 0..self.count, 16, |connection, number| {
            let (method, (path, body)) = (method.clone(), request(&format!("n{number}")));
            async move {
                connection
                    .run(method, &path, &headers, objects::bytes(&body))
                    .await
                    .map(drop)
            }
        });
        sent.await.map(drop)
    }
}
