//! The runner, with every row of the table and with scripted work.

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, anyhow};
use kube::client::Body;
use kube::core::Status;
use tempfile::TempDir;
use tokio::time::sleep;

use super::*;
use crate::daemons::agent::duty::Cause;
use crate::daemons::agent::table;
use crate::io::files;
use crate::io::watch::files_below;
use crate::model::holds as names;
use crate::operations::status::{Problems, Published};

const MOMENT: Duration = Duration::from_millis(1);

/// A control node whose API server never answers.
struct Node {
    dir: TempDir,
    agent: Rc<Agent>,
    requests: Arc<AtomicUsize>,
}

impl Node {
    fn new() -> Self {
        let (dir, settings) = crate::testing::control_node();
        let requests = Arc::new(AtomicUsize::new(0));
        let counter = requests.clone();
        let service = tower::service_fn(move |_: http::Request<Body>| {
            counter.fetch_add(1, Ordering::SeqCst);
            std::future::pending::<Result<http::Response<Body>, Infallible>>()
        });
        let agent = Agent::new(
            kube::Client::new(service, "default"),
            Arc::new(settings),
            Vec::new(),
            keelson_base::Shutdown::default(),
        );
        Self {
            dir,
            agent: Rc::new(agent),
            requests,
        }
    }

    fn rows(&self) -> Problems {
        let mut published = Published::default();
        self.agent.findings.add_to(&mut published);
        published.report.problems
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

fn hurried(policy: Policy) -> Policy {
    Policy {
        retry_delay: MOMENT,
        slow_pass_interval: MOMENT,
        ..policy
    }
}

fn policy() -> Policy {
    let duty = Duty::new("sample", async |_: &Run| Ok(()));
    hurried(duty.held_by(names::IMAGES).patience(Patience::Short).policy)
}

async fn until(condition: impl Fn() -> bool) {
    let wait = async {
        while !condition() {
            sleep(MOMENT).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), wait).await.unwrap();
}

fn refusal(code: u16) -> kube::Error {
    kube::Error::Api(Box::new(Status {
        code,
        ..Status::default()
    }))
}

#[tokio::test]
async fn every_duty_shows_a_lasting_failure_until_it_succeeds_or_is_held() {
    let node = Node::new();
    for Duty { policy, .. } in table::duties(&node.agent.settings) {
        let (policy, fails) = (hurried(policy), Cell::new(true));
        let work = async |run: &Run| loop {
            anyhow::ensure!(!fails.get(), "disk full");
            run.wait(std::future::pending::<()>()).await;
        };
        let name = &policy.name;
        let shown = Problems::from([(name.clone(), "disk full; see the log of keelson-agent".to_owned())]);
        let is_shown = || node.rows() == shown && node.metric(name) >= policy.patience as i64;
        let is_gone = || node.rows().is_empty() && node.metric(name) == 0;
        let steps = async {
            until(is_shown).await;
            if let Some(hold) = policy.hold {
                node.set_hold(hold, true).await;
                until(is_gone).await;
                node.set_hold(hold, false).await;
                until(is_shown).await;
            }
            fails.set(false);
            until(is_gone).await;
        };
        node.beside(&policy, work, steps).await;
    }
}

#[tokio::test]
async fn held_duties_make_no_request_and_write_no_file() {
    let node = Node::new();
    let mut duties = table::duties(&node.agent.settings);
    duties.retain(|duty| duty.policy.hold.is_some());
    for (hold, _) in names::ALL {
        // These are obeyed by keelson-network, and by the duty of orders itself.
        let is_elsewhere = [names::IP_FORWARDING, names::ROLLOUTS].contains(&hold);
        assert_eq!(
            duties.iter().any(|duty| duty.policy.hold == Some(hold)),
            !is_elsewhere,
            "{hold}"
        );
        node.set_hold(hold, true).await;
    }
    let before = files_below(node.dir.path()).unwrap();
    let all = futures::future::join_all(duties.into_iter().map(|duty| run(node.agent.clone(), duty)));
    tokio::time::timeout(MOMENT * 200, all).await.unwrap_err();
    assert_eq!(node.requests.load(Ordering::SeqCst), 0);
    assert_eq!(
        (files_below(node.dir.path()).unwrap(), node.rows()),
        (before, Problems::new())
    );
}

#[test]
fn duties_have_distinct_rows() {
    let duties = table::duties(&crate::testing::sample());
    let names = std::collections::BTreeSet::from_iter(duties.iter().map(|duty| &duty.policy.name));
    assert_eq!(names.len(), duties.len());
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
