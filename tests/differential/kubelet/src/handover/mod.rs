//! Lives in which pods succeed each other, under Keelson's kubelet alone: upstream's does not keep the invariant.
//!
//! Each life has one thing that only one pod may have. In each round all pods end and get successors, and the kubelet
//! is killed, as the history says. The runtime checks the invariant (`mocks::exclusive`).

mod history;
mod node;
mod objects;

use std::fs;
use std::io::Write;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::api::{self, Api, MERGE};
use crate::host::{self, Host, KUBELET_ROOT, WORK};
use crate::life::text;
use crate::mocks::csi;
use history::{Ending, Restart, Round, THINGS, Thing};
use node::{Node, RESOURCE};

/// An eviction takes a minute, and another one after a restart.
const ROUND_TIMEOUT: Duration = Duration::from_secs(240);
const POLL: Duration = Duration::from_millis(100);
const PODS: &str = "/api/v1/namespaces/default/pods";

struct Driver {
    api: Api,
    host: Host,
    node: Arc<Node>,
    lives: Vec<Thing>,
}

pub async fn run(kubelet: &Path, seed: u64, rounds: u16, logs: &Path) -> Result<()> {
    let (api, host) = (Api::new()?, Host::new(kubelet, false, logs)?);
    // One CPU is reserved.
    let has_cpus = std::thread::available_parallelism()?.get() > 1;
    let lives = Vec::from_iter(THINGS.into_iter().filter(|life| has_cpus || *life != Thing::Cpu));
    configure(has_cpus)?;
    host.start_api_server(&api).await?;
    let node = Node::start()?;
    let mut driver = Driver {
        api,
        host,
        node,
        lives,
    };
    driver.prepare().await?;
    let first = Round {
        endings: Vec::new(),
        restart: Restart::Never,
    };
    let later = history::generate(seed, rounds, &driver.lives);
    for (number, round) in (0..=rounds).zip(std::iter::once(first).chain(later)) {
        let (began, restart) = (Instant::now(), round.restart);
        let endings = Vec::from_iter(driver.lives.iter().copied().zip(round.endings.iter().copied()));
        let outcome = driver.play(number, &endings, restart).await;
        outcome.with_context(|| format!("seed {seed}, round {number} ({restart:?}): {endings:?}"))?;
        let seconds = began.elapsed().as_secs();
        eprintln!("handover: round {number} ({restart:?}) took {seconds} s");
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

fn path(life: Thing, round: u16) -> String {
    format!("{PODS}/{}", objects::name(life, round))
}

impl Driver {
    /// Starts the kubelet and the first pods.
    async fn prepare(&mut self) -> Result<()> {
        for object in csi::objects() {
            self.api.create("default", &object).await?;
        }
        for [claim, mut volume] in THINGS.into_iter().filter_map(objects::storage) {
            let claim = self.api.create("default", &claim).await?;
            volume["spec"]["claimRef"]["uid"] = claim["metadata"]["uid"].clone();
            self.api.create("default", &volume).await?;
        }
        self.host.start_kubelet()?;
        let url = format!("{}/api/v1/nodes/node", api::SERVER);
        let offered = format!("\"{RESOURCE}\":\"1\"");
        host::wait_for("the device plugin", async || {
            self.host.check_kubelet().is_err()
                || self
                    .api
                    .get(&url)
                    .await
                    .is_ok_and(|(_, body)| body.contains(&offered))
        })
        .await?;
        self.host.check_kubelet()?;
        self.api
            .send("PATCH", "/api/v1/nodes/node/status", MERGE, &objects::slots())
            .await?;
        for life in &self.lives {
            self.create(*life, 0, false).await?;
        }
        Ok(())
    }

    /// Ends the pods of the round before, and waits until all successors run.
    async fn play(&mut self, round: u16, endings: &[(Thing, Ending)], mut restart: Restart) -> Result<()> {
        let (began, earlier_calls) = (Instant::now(), self.node.calls());
        if matches!(restart, Restart::Around) {
            self.host.stop_kubelet()?;
        }
        // As controllers and the scheduler do, most successors await a final phase or the deletion.
        let mut waiting = Vec::new();
        for &(life, ending) in endings {
            self.end(life, round - 1, ending).await?;
            match ending {
                Ending::Forced | Ending::Preempted => {
                    self.create(life, round, ending == Ending::Preempted).await?
                }
                _ => waiting.push(life),
            }
        }
        if matches!(restart, Restart::Around) {
            self.host.start_kubelet()?;
        }
        while let Some(late) = self.late(round) {
            self.host.check_kubelet()?;
            self.node.check()?;
            ensure!(
                began.elapsed() < ROUND_TIMEOUT,
                "the pod of {late:?} does not start: its status is {}, and its predecessor's {}",
                self.status(late, round).await?,
                self.status(late, round.saturating_sub(1)).await?
            );
            if let Restart::After { calls, delay_ms } = restart
                && self.node.calls() >= earlier_calls + calls
            {
                tokio::time::sleep(Duration::from_millis(delay_ms)).await;
                self.host.start_kubelet()?;
                restart = Restart::Never;
            }
            for life in std::mem::take(&mut waiting) {
                if self.has_ended(life, round - 1).await? {
                    if life == Thing::Name {
                        self.remove(life, round - 1).await?;
                    }
                    self.create(life, round, false).await?;
                } else {
                    waiting.push(life);
                }
            }
            tokio::time::sleep(POLL).await;
        }
        for &(life, _) in endings {
            if !life.is_static() && life != Thing::Name {
                self.remove(life, round - 1).await?;
            }
        }
        self.node.check()?;
        for life in &self.lives {
            let running = self.node.runtime.running("turn", &objects::turn(*life, round));
            let is_empty = running.is_some_and(|(_, holder)| holder.things.is_empty());
            ensure!(
                !is_empty || *life == Thing::Name,
                "the pod of {life:?} did not get what it asked for"
            );
        }
        Ok(())
    }

    /// A life whose pod of this round does not run yet.
    fn late(&self, round: u16) -> Option<Thing> {
        let mut lives = self.lives.iter().copied();
        lives.find(|life| {
            self.node
                .runtime
                .running("turn", &objects::turn(*life, round))
                .is_none()
        })
    }

    async fn end(&self, life: Thing, round: u16, ending: Ending) -> Result<()> {
        match ending {
            // The successor does it.
            Ending::Preempted => {}
            Ending::Forced if life.is_static() => {}
            Ending::Forced => self.remove(life, round).await?,
            Ending::Graceful => {
                self.api.delete(&path(life, round), &Value::Null).await?;
            }
            Ending::Deadline => {
                let patch = json!({"spec": {"activeDeadlineSeconds": 1}});
                self.api.send("PATCH", &path(life, round), MERGE, &patch).await?;
            }
            Ending::Completed => {
                let running = self.node.runtime.running("turn", &objects::turn(life, round));
                let (id, _) = running.context("the pod has stopped too early")?;
                self.node.runtime.exit(&id, 0);
            }
            Ending::Evicted => {
                let pod = self
                    .get(life, round)
                    .await?
                    .context("the pod is gone too early")?;
                let uid = text(&pod["metadata"]["uid"]);
                let file = format!("{KUBELET_ROOT}/pods/{uid}/volumes/kubernetes.io~empty-dir/scratch/large");
                fs::write(file, vec![1_u8; 2 * objects::SCRATCH_BYTES])?;
            }
        }
        Ok(())
    }

    async fn get(&self, life: Thing, round: u16) -> Result<Option<Value>> {
        let (code, body) = self
            .api
            .get(&format!("{}{}", api::SERVER, path(life, round)))
            .await?;
        if code == 404 {
            return Ok(None);
        }
        ensure!(code == 200, "{code} {body}");
        Ok(Some(serde_json::from_str(&body)?))
    }

    async fn status(&self, life: Thing, round: u16) -> Result<Value> {
        Ok(self.get(life, round).await?.unwrap_or_default()["status"].take())
    }

    async fn has_ended(&self, life: Thing, round: u16) -> Result<bool> {
        let pod = self.get(life, round).await?;
        Ok(pod.is_none_or(|pod| matches!(text(&pod["status"]["phase"]), "Succeeded" | "Failed")))
    }

    /// Deletes by force. The kubelet may have been quicker.
    async fn remove(&self, life: Thing, round: u16) -> Result<()> {
        let deleted = self
            .api
            .delete(&path(life, round), &json!({"gracePeriodSeconds": 0}))
            .await;
        if deleted.is_err() && self.get(life, round).await?.is_none() {
            return Ok(());
        }
        deleted.map(drop)
    }

    /// Also does the scheduler's part, which gives a force-deleted pod's device away at once.
    async fn create(&self, life: Thing, round: u16, is_critical: bool) -> Result<()> {
        let pod = objects::pod(life, round, is_critical);
        if life.is_static() {
            let hidden = format!("{WORK}/manifests/.new");
            fs::write(&hidden, pod.to_string())?;
            return Ok(keelson_base::durable::rename_unsynced(
                hidden,
                format!("{WORK}/manifests/{}.json", life.label()),
            )?);
        }
        let created = self.api.create("default", &pod).await?;
        if life == Thing::Claim {
            let claim =
                objects::resource_claim(&objects::name(life, round), text(&created["metadata"]["uid"]));
            self.api.create("default", &claim).await?;
        }
        Ok(())
    }
}
