//! Lives in which a pod is replaced by force, under Keelson's kubelet alone: upstream's does not keep the invariant.
//!
//! Each life has one thing that only one pod may have. In each round all pods are replaced, and the kubelet is killed
//! at a point that the seed chooses. No container may get what a running container of another pod has.

mod node;

use std::fs;
use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use rand::prelude::*;
use serde_json::{Value, json};

use crate::api::{self, Api};
use crate::host::{self, FILES, Host, WORK};
use node::{DRIVER, Node, RESOURCE, STOP_MS};

const ROUND_TIMEOUT: Duration = Duration::from_secs(120);
const LIVES: [&str; 7] = ["volume", "port", "static", "plugin", "claim", "name", "cpu"];

/// When the kubelet is killed and started again.
#[derive(Clone, Copy, Debug)]
enum Restart {
    Never,
    /// It is down while the pods are replaced.
    Around,
    /// So many milliseconds after they were replaced.
    After(u64),
}

pub async fn run(kubelet: &Path, seed: u64, rounds: u16, logs: &Path) -> Result<()> {
    let (api, mut host) = (Api::new()?, Host::new(kubelet, false, logs)?);
    // One CPU is reserved.
    let has_cpus = std::thread::available_parallelism()?.get() > 1;
    let lives = Vec::from_iter(LIVES.into_iter().filter(|life| has_cpus || *life != "cpu"));
    configure(has_cpus)?;
    host.start_api_server(&api).await?;
    let node = Node::start()?;
    create_volume(&api).await?;
    host.start_kubelet()?;
    let url = format!("{}/api/v1/nodes/node", api::SERVER);
    let offered = format!("\"{RESOURCE}\":\"1\"");
    host::wait_for("the device plugin", async || {
        host.check_kubelet().is_err() || api.get(&url).await.is_ok_and(|(_, body)| body.contains(&offered))
    })
    .await?;
    let mut random = StdRng::seed_from_u64(seed);
    for round in 0..=rounds {
        let restart = match round % 3 {
            _ if round == 0 => Restart::Never,
            1 => Restart::Never,
            2 => Restart::Around,
            _ => Restart::After(random.random_range(0..2 * STOP_MS)),
        };
        if matches!(restart, Restart::Around) {
            host.stop_kubelet()?;
        }
        for life in &lives {
            replace(&api, life, round).await?;
        }
        match restart {
            Restart::Never => {}
            Restart::Around => host.start_kubelet()?,
            Restart::After(ms) => {
                tokio::time::sleep(Duration::from_millis(ms)).await;
                host.start_kubelet()?;
            }
        }
        let began = Instant::now();
        while let Some(life) = lives.iter().find(|life| !node.runs(life, round)) {
            host.check_kubelet()?;
            ensure!(
                began.elapsed() < ROUND_TIMEOUT,
                "round {round} ({restart:?}): the pod of {life} does not start"
            );
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        let faults = node.faults().join("\n");
        ensure!(
            faults.is_empty(),
            "seed {seed}, round {round} ({restart:?}):\n{faults}"
        );
        eprintln!(
            "handover: round {round} ({restart:?}) took {} s",
            began.elapsed().as_secs()
        );
    }
    Ok(())
}

fn configure(has_cpus: bool) -> Result<()> {
    fs::create_dir(format!("{WORK}/manifests"))?;
    let mut file = fs::File::options()
        .append(true)
        .open(format!("{WORK}/kubelet.yaml"))?;
    writeln!(file, "staticPodPath: {WORK}/manifests")?;
    if has_cpus {
        writeln!(file, "cpuManagerPolicy: static\nreservedSystemCPUs: \"0\"")?;
    }
    Ok(())
}

async fn create_volume(api: &Api) -> Result<()> {
    let size = json!({"storage": "1Gi"});
    let claim = json!({
        "kind": "PersistentVolumeClaim", "metadata": {"name": "data"}, "status": {"phase": "Bound"},
        "spec": {"accessModes": ["ReadWriteOnce"], "volumeName": "pv", "resources": {"requests": size}},
    });
    let claim = api.create("default", &claim).await?;
    let anywhere = json!({"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]});
    let volume = json!({"kind": "PersistentVolume", "metadata": {"name": "pv"}, "spec": {
        "accessModes": ["ReadWriteOnce"], "capacity": size, "local": {"path": FILES},
        "claimRef": {"namespace": "default", "name": "data", "uid": claim["metadata"]["uid"]},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [anywhere]}},
    }});
    api.create("default", &volume).await.map(drop)
}

/// Most successors have a new name, so that the kubelet cannot tell them by that.
fn name(life: &str, round: u16) -> String {
    match life {
        "name" | "static" => life.to_owned(),
        _ => format!("{life}-{round}"),
    }
}

fn pod(life: &str, round: u16) -> Value {
    let mut container = json!({"name": "app", "image": "keelson.local/web:1"});
    let mut spec = json!({"nodeName": "node", "terminationGracePeriodSeconds": 2});
    match life {
        "volume" => {
            spec["volumes"] = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]);
            container["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);
        }
        "port" => container["ports"] = json!([{"containerPort": 80, "hostPort": 8080}]),
        "static" => container["ports"] = json!([{"containerPort": 80, "hostPort": 8081, "protocol": "TCP"}]),
        "plugin" => container["resources"] = json!({"limits": {RESOURCE: "1"}}),
        "cpu" => container["resources"] = json!({"limits": {"cpu": "1", "memory": "32Mi"}}),
        "claim" => {
            spec["resourceClaims"] = json!([{"name": "c", "resourceClaimName": name(life, round)}]);
            container["resources"] = json!({"claims": [{"name": "c"}]});
        }
        _ => {}
    }
    spec["containers"] = json!([container]);
    let metadata = json!({"name": name(life, round), "labels": {"life": life, "round": round.to_string()}});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})
}

/// Also does the scheduler's part, which gives a force-deleted pod's device away at once.
async fn replace(api: &Api, life: &str, round: u16) -> Result<()> {
    if life == "static" {
        fs::write(format!("{WORK}/manifests/.new"), pod(life, round).to_string())?;
        return Ok(fs::rename(
            format!("{WORK}/manifests/.new"),
            format!("{WORK}/manifests/pod.json"),
        )?);
    }
    if let Some(earlier) = round.checked_sub(1) {
        let path = format!("/api/v1/namespaces/default/pods/{}", name(life, earlier));
        api.delete(&path, &json!({"gracePeriodSeconds": 0})).await?;
    }
    let created = api.create("default", &pod(life, round)).await?;
    if life == "claim" {
        let (name, uid) = (name(life, round), &created["metadata"]["uid"]);
        let result = json!({"request": "r", "driver": DRIVER, "pool": "pool", "device": "a"});
        let claim = json!({
            "kind": "ResourceClaim", "metadata": {"name": name},
            "spec": {"devices": {"requests": [{"name": "r", "exactly": {"deviceClassName": "any"}}]}},
            "status": {
                "allocation": {"devices": {"results": [result]}},
                "reservedFor": [{"resource": "pods", "name": name, "uid": uid}],
            },
        });
        api.create("default", &claim).await?;
    }
    Ok(())
}
