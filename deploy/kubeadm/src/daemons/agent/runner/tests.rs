//! The runner, with scripted work.

mod earlier_cluster;
mod mock_host;
mod whole_table;

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow};
use kube::core::Status;
use tempfile::TempDir;
use tokio::time::sleep;

use super::*;
use crate::daemons::agent::duty::Cause;
use crate::io::files;
use crate::model::holds as names;
use crate::model::settings::Settings;
use crate::operations::status::{Problems, Published};

const MOMENT: Duration = Duration::from_millis(1);
const WAIT_MAX: Duration = Duration::from_secs(60);

/// A control node with a newly started agent.
struct Node {
    dir: Rc<TempDir>,
    agent: Rc<Agent>,
}

impl Node {
    /// Its API server is down.
    fn new() -> Self {
        let (dir, settings) = crate::testing::control_node();
        Self::start(
            dir.into(),
            settings.into(),
            crate::testing::answering(|_| (503, "")),
        )
    }

    fn start(dir: Rc<TempDir>, settings: Arc<Settings>, client: kube::Client) -> Self {
        let agent = Agent::new(client, settings, Vec::new(), keelson_base::Shutdown::default()).into();
        Self { dir, agent }
    }

    fn published(&self) -> Published {
        let mut published = Published::default();
        self.agent.findings.add_to(&mut published);
        published
    }

    fn rows(&self) -> Problems {
        self.published().report.problems
    }

    fn metric(&self, duty: &str) -> i64 {
        self.agent
            .findings
            .failure_counts
            .get_or_create(&[("duty", duty.to_owned())])
            .get()
    }

    async fn set_hold(&self, name: &str, is_held: bool) {
        let path = names::path(&self.agent.settings.layout, name);
        match is_held {
            true => files::write_public(&path, "").unwrap(),
            false => files::remove_file(&path).unwrap(),
        }
        self.agent.announce_holds().await;
    }

    /// Runs `steps` beside work that must outlast them.
    async fn beside(
        &self,
        policy: &Policy,
        work: impl AsyncFn(&Run) -> anyhow::Result<()>,
        steps: impl Future,
    ) {
        let run = Run::new(self.agent.clone(), policy.clone());
        tokio::select! {
            biased;
            () = supervise(&run, work) => panic!("{} has ended", policy.name),
            _ = steps => {}
        }
    }
}

fn hurried(policy: Policy, interval: Duration) -> Policy {
    Policy {
        retry_delay: interval,
        slow_pass_interval: interval,
        settling_time: interval,
        ..policy
    }
}

fn policy() -> Policy {
    let duty = Duty::new("sample", async |_: &Run| Ok(()));
    hurried(
        duty.held_by(names::IMAGES).patience(Patience::Short).policy,
        MOMENT,
    )
}

async fn until(condition: impl Fn() -> bool) {
    let wait = async {
        while !condition() {
            sleep(MOMENT).await;
        }
    };
    tokio::time::timeout(WAIT_MAX, wait).await.unwrap();
}

fn refusal(code: u16) -> kube::Error {
    kube::Error::Api(Box::new(Status {
        code,
        ..Status::default()
    }))
}

#[tokio::test]
async fn outage_of_the_api_gets_no_row() {
    let node = Node::new();
    let cases: [(fn() -> anyhow::Error, bool); 7] = [
        (|| kube::Error::Service("connection refused".into()).into(), false),
        (|| watcher::Error::InitialListFailed(refusal(503)).into(), false),
        (
            || kube::runtime::wait::Error::ProbeFailed(watcher::Error::WatchFailed(refusal(429))).into(),
            false,
        ),
        (
            || {
                Err::<(), _>(anyhow!("no program"))
                    .context(ShownElsewhere)
                    .unwrap_err()
            },
            false,
        ),
        (|| watcher::Error::InitialListFailed(refusal(403)).into(), true),
        (
            || anyhow::Error::from(refusal(500)).context("update the pods"),
            true,
        ),
        (|| anyhow!("disk full"), true),
    ];
    for (error, is_shown) in cases {
        let attempts = Cell::new(0);
        let work = async |_: &Run| {
            attempts.set(attempts.get() + 1);
            Err(error())
        };
        node.beside(&policy(), work, until(|| attempts.get() > Patience::Long as u32))
            .await;
        assert_eq!(node.rows().contains_key("sample"), is_shown, "{:#}", error());
        node.agent.findings.withdraw("sample");
    }
}

#[tokio::test]
async fn brief_failure_gets_no_row() {
    let (node, attempts) = (Node::new(), Cell::new(0));
    let work = async |_: &Run| {
        assert_eq!(node.rows().is_empty(), attempts.get() < Patience::Short as u32);
        anyhow::ensure!(attempts.replace(attempts.get() + 1) == 5, "disk full");
        Ok(())
    };
    supervise(&Run::new(node.agent.clone(), policy()), work).await;
    assert_eq!((attempts.get(), node.rows()), (6, Problems::new()));
}

#[tokio::test]
async fn hold_cuts_a_pass_short_unless_it_must_finish() {
    for finishes_pass in [false, true] {
        let (node, steps, finish) = (Node::new(), RefCell::new(Vec::new()), tokio::sync::Notify::new());
        let work = async |run: &Run| loop {
            steps.borrow_mut().push("begin");
            run.report([("item".to_owned(), "broken".to_owned())].into());
            finish.notified().await;
            steps.borrow_mut().push("end");
            run.wait(std::future::pending::<()>()).await;
        };
        let operator = async {
            node.set_hold(names::IMAGES, true).await;
            finish.notify_waiters();
            until(|| node.rows().is_empty()).await;
            assert_eq!(steps.take(), ["begin", "end"][..1 + usize::from(finishes_pass)]);
            node.set_hold(names::IMAGES, false).await;
            assert_eq!(steps.take(), ["begin"]);
        };
        node.beside(
            &Policy {
                finishes_pass,
                ..policy()
            },
            work,
            operator,
        )
        .await;
    }
}

#[tokio::test]
async fn failing_part_has_its_own_row_and_spares_the_others() {
    let (node, starts) = (Node::new(), Cell::new(0));
    let work = async |run: &Run| {
        let healthy = run_part(run, "healthy", async |_| {
            starts.set(starts.get() + 1);
            std::future::pending().await
        });
        tokio::join!(
            healthy,
            run_part(run, "broken", async |_| Err(anyhow!("refused")))
        );
        Ok(())
    };
    let operator = async {
        until(|| !node.rows().is_empty()).await;
        assert_eq!(Vec::from_iter(node.rows().into_keys()), ["sample/broken"]);
        node.set_hold(names::IMAGES, true).await;
        assert_eq!((node.rows(), starts.get()), (Problems::new(), 1));
    };
    node.beside(&policy(), work, operator).await;
}

#[tokio::test]
async fn slow_pass_applies_the_last_version_until_another_arrives() {
    let (sender, versions) = futures::channel::mpsc::unbounded::<Result<u8, Infallible>>();
    sender.unbounded_send(Ok(1)).unwrap();
    let (node, mut passes) = (Node::new(), Vec::new());
    let pass = async |version, cause| {
        passes.push((version, cause == Cause::SlowPass));
        match passes.len() {
            3 => sender.unbounded_send(Ok(2)).unwrap(),
            5 => sender.close_channel(),
            _ => {}
        }
        Ok(())
    };
    Run::new(node.agent.clone(), policy())
        .follow(versions, pass)
        .await
        .unwrap_err();
    assert_eq!(passes, [(1, false), (1, true), (1, true), (2, false), (2, true)]);
}
