//! Every row of the table, with its real work on a temporary directory and an API server in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use anyhow::ensure;
use futures::future::join_all;

use super::earlier_cluster::{require_current, require_migrated, start};
use super::*;
use crate::daemons::agent::table::duties;
use crate::io::watch::files_below;
use crate::model::owned::name;
use crate::operations::api;
use crate::render::{objects, rbac};
use crate::testing::api_server::ApiServer;

/// The rows whose work would reach beyond the test. Their holds and their rows in the status are still tested.
const LEFT_OUT: [&str; 7] = [
    // It measures and probes real processes, and renews a heartbeat.
    "status report",
    // It sends packets from a network namespace.
    "status checks",
    // It listens on a fixed port.
    "agent metrics",
    // It takes systemd's notes from a fixed directory.
    "file access events",
    // It runs ufw and firewalld. The histories in `sim` run its procedure twice instead.
    "firewall",
    // It imports into the container runtime.
    "DNS image",
    // It changes the addresses of a real interface.
    "virtual IP",
];
/// The time between slow passes, and between retries.
const INTERVAL: Duration = Duration::from_millis(100);

impl Node {
    /// The inode of each file, and the time of its last change.
    fn files(&self) -> BTreeMap<PathBuf, Option<(u64, i64, i64)>> {
        let stamp = |found: std::fs::Metadata| (found.ino(), found.ctime(), found.ctime_nsec());
        let paths = files_below(self.dir.path()).unwrap().into_iter();
        paths
            .map(|path| (path.clone(), path.metadata().ok().map(stamp)))
            .collect()
    }

    /// Starts a new agent. Returns once `steps` have ended, every duty has completed a pass, and slow passes make no
    /// request and write no file.
    async fn run_agent(&self, server: &ApiServer, steps: impl AsyncFnOnce(&Self)) {
        let node = Self::start(
            self.dir.clone(),
            self.agent.settings.clone(),
            self.agent.client.clone(),
        );
        let mut duties = duties(&node.agent.settings);
        duties.retain(|duty| !LEFT_OUT.contains(&duty.policy.name.as_str()));
        let new_run = |duty: &Duty| Run::new(node.agent.clone(), hurried(duty.policy.clone(), INTERVAL));
        let runs = Vec::from_iter(duties.iter().map(new_run));
        let all = runs.iter().zip(&duties).map(|(run, duty)| {
            // The end of a pass takes this failure back.
            run.failures.replace((1, None));
            supervise(run, async |run| (duty.work)(run).await)
        });
        let is_idle = async || {
            for run in &runs {
                let failures = run.failures.borrow();
                ensure!(*failures == (0, None), "{}: {failures:?}", run.policy.name);
            }
            let (requests, files) = (server.requests().len(), node.files());
            // Counting turns keeps a busy machine from shortening the wait.
            for _ in 0..30 {
                sleep(INTERVAL / 10).await;
            }
            let later = server.requests().split_off(requests);
            ensure!(
                later.is_empty() && node.files() == files,
                "a duty is still busy: {later:?}"
            );
            Ok(())
        };
        let steps = async {
            steps(&node).await;
            api::retry(WAIT_MAX, is_idle).await.unwrap();
            assert_eq!(node.rows(), Problems::new());
        };
        tokio::select! {
            biased;
            _ = join_all(all) => panic!("all duties have ended"),
            () = steps => {}
        }
    }

    async fn until(&self, server: &ApiServer, check: impl AsyncFn(&Self, &ApiServer) -> anyhow::Result<()>) {
        let outcome = api::retry(WAIT_MAX, async || check(self, server).await).await;
        outcome.unwrap_or_else(|error| panic!("{error:#}; the status has {:?}", self.rows()));
    }

    async fn expect_a_row_until_success_or_hold(&self, policy: &Policy) {
        let (name, fails) = (&policy.name, Cell::new(true));
        let work = async |run: &Run| loop {
            ensure!(!fails.get(), "disk full");
            run.wait(std::future::pending::<()>()).await;
        };
        let shown = Problems::from([(name.clone(), "disk full; see the log of keelson-agent".to_owned())]);
        let is_shown = || self.rows() == shown && self.metric(name) >= policy.patience as i64;
        let is_gone = || self.rows().is_empty() && self.metric(name) == 0;
        let steps = async {
            until(is_shown).await;
            if let Some(hold) = policy.hold {
                self.set_hold(hold, true).await;
                until(is_gone).await;
                self.set_hold(hold, false).await;
                until(is_shown).await;
            }
            fails.set(false);
            until(is_gone).await;
        };
        self.beside(policy, work, steps).await;
    }

    async fn expect_no_work_under_holds(&self, server: &ApiServer) {
        let mut held = duties(&self.agent.settings);
        held.retain(|duty| duty.policy.hold.is_some());
        for (hold, _) in names::ALL {
            // These are obeyed by keelson-network, and by the duty of orders itself.
            let is_elsewhere = [names::IP_FORWARDING, names::ROLLOUTS].contains(&hold);
            assert_eq!(
                held.iter().any(|duty| duty.policy.hold == Some(hold)),
                !is_elsewhere,
                "{hold}"
            );
            self.set_hold(hold, true).await;
        }
        let before = (server.requests(), self.files(), Problems::new());
        let all = join_all(held.into_iter().map(|duty| run(self.agent.clone(), duty)));
        tokio::time::timeout(INTERVAL * 2, all).await.unwrap_err();
        assert_eq!((server.requests(), self.files(), self.rows()), before);
        for (hold, _) in names::ALL {
            self.set_hold(hold, false).await;
        }
    }
}

#[tokio::test]
async fn every_duty_shows_its_failure_obeys_its_hold_and_changes_nothing_in_a_second_pass() {
    let ((node, server), mut seen) = (start().await, BTreeSet::new());
    for Duty { policy, .. } in duties(&node.agent.settings) {
        assert!(
            seen.insert(policy.name.clone()),
            "two rows are named {}",
            policy.name
        );
        node.expect_a_row_until_success_or_hold(&hurried(policy, MOMENT))
            .await;
    }
    assert!(LEFT_OUT.iter().all(|name| seen.contains(*name)));
    node.expect_no_work_under_holds(&server).await;

    node.run_agent(&server, async |node| node.until(&server, require_current).await)
        .await;
    let before = (server.objects(), node.files());
    node.run_agent(&server, async |_| {}).await;
    assert_eq!((server.objects(), node.files()), before);
}

#[tokio::test]
async fn migrations_repeat_after_a_restore_under_a_running_or_a_restarted_agent() {
    let (node, server) = start().await;
    let snapshot = server.objects();
    let restore_beside = async |node: &Node| {
        node.until(&server, require_migrated).await;
        server.restore(snapshot.clone());
        node.until(&server, require_migrated).await;
    };
    node.run_agent(&server, restore_beside).await;
    server.restore(snapshot);
    node.run_agent(&server, async |node| node.until(&server, require_migrated).await)
        .await;
}

#[tokio::test]
async fn deleted_objects_return_with_an_event() {
    let (node, server) = start().await;
    let owned = [
        objects::dns_service(&node.agent.settings).unwrap(),
        rbac::agents(),
    ];
    node.run_agent(&server, async |_| {}).await;
    let delete = async |node: &Node| {
        for object in &owned {
            let objects = api::api_of(&node.agent.client, object).unwrap();
            objects.delete(name(object), &Default::default()).await.unwrap();
            let is_about_it = |event: &serde_json::Value| {
                event["reason"] == "Restored" && event["involvedObject"]["name"] == name(object)
            };
            until(|| server.objects().values().any(is_about_it)).await;
            objects.get(name(object)).await.unwrap();
        }
    };
    node.run_agent(&server, delete).await;
}
