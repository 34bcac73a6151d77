//! Every row of the table, with its real work in private namespaces and an API server in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use anyhow::ensure;
use futures::future::join_all;

use super::earlier_cluster::{find, require_current, require_migrated, start};
use super::*;
use crate::daemons::agent::table::duties;
use crate::io::watch::files_below;
use crate::model::owned::name;
use crate::operations::{api, status};
use crate::render::{objects, rbac};
use crate::testing::api_server::{ApiServer, Objects};

/// The Leases that are renewed for as long as the agent runs: the virtual IP's, and the heartbeat of the report.
const HEARTBEATS: [&str; 2] = [
    "/namespaces/kube-system/leases/keelson-virtual-ip",
    "/namespaces/kube-node-lease/leases/one",
];
/// Each round of the status checks tries the cluster's endpoint.
const ENDPOINT_CHECK: &str = "GET /api/v1/nodes?&limit=1";
/// The time between slow passes, and between retries.
const INTERVAL: Duration = Duration::from_millis(100);

fn is_heartbeat(path: &str) -> bool {
    HEARTBEATS
        .iter()
        .any(|lease| path.split('?').next().unwrap().ends_with(lease))
}

/// The objects without the heartbeats. A new agent first reports its checks as pending, so its Node gets another
/// version, and the report another time.
fn lasting_objects(server: &ApiServer) -> Objects {
    let mut objects = server.objects();
    objects.retain(|(collection, name), _| !is_heartbeat(&format!("{collection}/{name}")));
    let own = &mut objects.get_mut(&("/api/v1/nodes".into(), "one".into())).unwrap()["metadata"];
    own["resourceVersion"].take();
    let report = &mut own["annotations"]["keelson.io/status"];
    *report = serde_json::from_str(report.as_str().unwrap()).unwrap();
    report["validUntil"].take();
    objects
}

impl Node {
    /// The inode of each file, and the time of its last change.
    fn files(&self) -> BTreeMap<PathBuf, Option<(u64, i64, i64)>> {
        let stamp = |found: std::fs::Metadata| (found.ino(), found.ctime(), found.ctime_nsec());
        let paths = files_below(self.dir.path()).unwrap().into_iter();
        paths
            .map(|path| (path.clone(), path.metadata().ok().map(stamp)))
            .collect()
    }

    /// Starts a new agent. Returns once `steps` have ended, every duty has completed a pass, slow passes make no
    /// request and write no file, and the Node has the current report.
    async fn run_agent(&self, server: &ApiServer, steps: impl AsyncFnOnce(&Self)) {
        let node = Self::start(
            self.dir.clone(),
            self.agent.settings.clone(),
            self.agent.client.clone(),
        );
        let duties = duties(&node.agent.settings);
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
            let mut later = server.requests().split_off(requests);
            later.retain(|request| !is_heartbeat(request) && request != ENDPOINT_CHECK);
            ensure!(
                later.is_empty() && node.files() == files,
                "a duty is still busy: {later:?}"
            );
            let mut current = status::local::measure(&node.agent.settings).await?;
            node.agent.findings.add_to(&mut current);
            let (current, stored) = (
                current.sanitized(),
                serde_json::from_value(find(server, "nodes", "one"))?,
            );
            ensure!(Published::of(&stored).is_some_and(|report| !current.corrects(report)));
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
    node.expect_no_work_under_holds(&server).await;

    let pass = async || {
        node.run_agent(&server, async |node| node.until(&server, require_current).await)
            .await;
        (lasting_objects(&server), node.files())
    };
    assert_eq!(pass().await, pass().await);
    assert!(server.requests().iter().any(|request| request == ENDPOINT_CHECK));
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
