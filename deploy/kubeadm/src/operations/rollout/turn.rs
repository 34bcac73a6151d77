//! The Lease that lets one control node at a time stop its store member and its API server.
//!
//! A command waits for its turn. If the API takes no writes, it goes on without one, because it may be the repair.

use std::net::{IpAddr, SocketAddr};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail};
use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::Lease;
use kube::Api;
use kube::api::{DeleteParams, Preconditions};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::lease::{self, Held};
use crate::host::store_client::{Probe, Store};
use crate::io::output::{say, warn};
use crate::io::text::describe;
use crate::model::servers::Servers;
use crate::model::settings::Settings;
use crate::model::store::client_url;
use crate::operations::api;

const NAME: &str = "keelson-control-turn";
const PHASE: &str = "quorum";
/// How long the API may fail before it counts as down. An election takes less.
const API_LIMIT: Duration = Duration::from_secs(15);
const ATTEMPT_LIMIT: Duration = Duration::from_secs(8);
/// How long another node's command may leave the API or its store member down. It covers a reboot.
const RECOVERY_LIMIT: Duration = Duration::from_secs(300);
const QUEUE_LIMIT: Duration = Duration::from_secs(1800);
/// Without the API, how far apart control nodes begin. A member restarts in less.
const STAGGER: Duration = Duration::from_secs(20);
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Held until it is dropped. A thread renews it, because backups and hooks block the command's own.
pub(crate) struct Turn(Option<(oneshot::Sender<()>, JoinHandle<()>)>);

impl Drop for Turn {
    fn drop(&mut self) {
        if let Some((stop, keeper)) = self.0.take() {
            drop(stop);
            _ = keeper.join();
        }
    }
}

/// Waits for this node's turn. `None` if it needs none, or the API is down. The caller holds the node's lock.
pub(crate) async fn take(settings: &Settings) -> anyhow::Result<Option<Turn>> {
    take_for(settings, true).await
}

/// As [`take`], for a command that may leave the store member running.
pub(crate) async fn take_for(settings: &Settings, stops_store: bool) -> anyhow::Result<Option<Turn>> {
    if !is_needed(settings) {
        return Ok(None);
    }
    let (began, mut queue) = (Instant::now(), Queue::default());
    loop {
        let answer = Answer::of(claim(settings).await);
        match queue.next(answer, began.elapsed()) {
            Next::Begin => break,
            Next::Retry => {}
            Next::Announce(holder) => {
                say(PHASE, format!("Waiting for the command on {holder} to finish"));
            }
            Next::GoWithout(cause) => {
                warn(format!(
                    "cannot take turns with the other control nodes, so change only one at a time: {cause}"
                ));
                if stops_store && settings.has_store() {
                    stagger(settings).await;
                }
                return Ok(None);
            }
            Next::GiveUp => bail!(
                "a command on another control node has not finished, so this one did not begin; see \
                 'kubeadm status', and run this command again"
            ),
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    let turn = keep(settings.clone())?;
    if queue.needs_other_voters(stops_store && settings.has_store()) {
        api::retry(RECOVERY_LIMIT, async || require_other_voters(settings))
            .await
            .context(
                "the command on another control node left the store weakened, so this one did not begin",
            )?;
    }
    Ok(Some(turn))
}

/// A member that does not respond adds nothing to the quorum, and its repair must not wait.
fn is_needed(settings: &Settings) -> bool {
    let responds = || {
        let probes = Store::of(settings).probe().unwrap_or_default();
        probes.iter().any(|probe| !probe.cluster_id.is_empty())
    };
    settings.node.control_plane
        && !Servers::other_control_nodes(settings).is_empty()
        && (!settings.has_store() || responds())
}

/// Keeps commands that began together apart without the Lease, if there is a quorum to lose. It never refuses.
async fn stagger(settings: &Settings) {
    let has_quorum = |store: &Store| store.probe().is_ok_and(|all| all.iter().all(Probe::has_quorum));
    let others = Servers::other_control_nodes(settings);
    let delay = delay_of(settings.node.address, &others);
    if delay.is_zero() || !has_quorum(&Store::of(settings)) {
        return;
    }
    say(
        PHASE,
        format!(
            "Waiting {} s, in case the other control nodes run this command too",
            delay.as_secs()
        ),
    );
    tokio::time::sleep(delay).await;
    let members = Store::on(settings, &others);
    _ = api::retry(STAGGER, async || {
        has_quorum(&members).then_some(()).context("a member is down")
    })
    .await;
}

/// Control nodes go in the order of their addresses.
fn delay_of(own: IpAddr, others: &[SocketAddr]) -> Duration {
    others
        .iter()
        .filter(|other| other.ip() < own)
        .map(|_| STAGGER)
        .sum()
}

fn require_other_voters(settings: &Settings) -> anyhow::Result<()> {
    let mut nodes = Servers::other_control_nodes(settings);
    nodes.push(settings.api_address());
    let (mut voters, own) = (
        Store::on(settings, &nodes).voters()?,
        client_url(settings.node.address),
    );
    voters.endpoints.retain(|endpoint| *endpoint != own);
    if voters.endpoints.is_empty() {
        return Ok(());
    }
    voters.require_healthy()
}

/// The outcome of one attempt to claim the Lease.
enum Answer {
    Claimed,
    HeldBy(String),
    /// Another node wrote the Lease first.
    Conflict,
    Failed(String),
}

impl Answer {
    fn of(outcome: anyhow::Result<()>) -> Self {
        let Err(error) = outcome else { return Self::Claimed };
        if let Some(Held(holder)) = error.downcast_ref::<Held>() {
            return Self::HeldBy(holder.clone());
        }
        match error.downcast_ref::<kube::Error>() {
            Some(kube::Error::Api(status)) if status.code == 409 => Self::Conflict,
            _ => Self::Failed(describe(&error)),
        }
    }
}

#[derive(Debug, PartialEq)]
enum Next {
    Begin,
    Retry,
    /// Retry, after naming a new holder.
    Announce(String),
    GoWithout(String),
    GiveUp,
}

/// What a waiting command has seen.
#[derive(Default)]
struct Queue {
    holder: Option<String>,
    /// When another node was last seen to have its turn.
    last_busy: Option<Duration>,
}

impl Queue {
    /// A command that leaves its member running cannot cost the quorum, and may be a repair beside a lost node.
    fn needs_other_voters(&self, stops_member: bool) -> bool {
        stops_member && self.last_busy.is_some()
    }

    /// `now` counts from the first attempt.
    fn next(&mut self, answer: Answer, now: Duration) -> Next {
        match answer {
            Answer::Claimed => Next::Begin,
            _ if now >= QUEUE_LIMIT => Next::GiveUp,
            Answer::HeldBy(holder) if self.holder.as_ref() != Some(&holder) => {
                (self.holder, self.last_busy) = (Some(holder.clone()), Some(now));
                Next::Announce(holder)
            }
            Answer::HeldBy(_) | Answer::Conflict => {
                self.last_busy = Some(now);
                Next::Retry
            }
            // An outage during another node's turn may be that node's restart.
            Answer::Failed(cause) => match self.last_busy {
                Some(seen) if now >= seen + RECOVERY_LIMIT => Next::GiveUp,
                None if now >= API_LIMIT => Next::GoWithout(cause),
                _ => Next::Retry,
            },
        }
    }
}

/// A new connection each time, as this node's API server may be restarting.
async fn leases(settings: &Settings) -> anyhow::Result<Api<Lease>> {
    Ok(Api::namespaced(api::any_admin(settings).await?, "kube-system"))
}

async fn claim(settings: &Settings) -> anyhow::Result<()> {
    let attempt = async {
        let leases = leases(settings).await?;
        lease::claim_named(&leases, NAME, &settings.node.name, Timestamp::now()).await
    };
    let outcome = timeout(ATTEMPT_LIMIT, attempt).await;
    outcome.unwrap_or_else(|_| Err(anyhow!("no response")))
}

fn keep(settings: Settings) -> anyhow::Result<Turn> {
    let (stop, stopped) = oneshot::channel();
    let keeper =
        std::thread::Builder::new().spawn(move || {
            match tokio::runtime::Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => runtime.block_on(renew_until(&settings, stopped)),
                Err(error) => warn(format!("cannot renew the Lease {NAME}: {error}")),
            }
        });
    Ok(Turn(Some((stop, keeper.context("start a thread")?))))
}

async fn renew_until(settings: &Settings, mut stopped: oneshot::Receiver<()>) {
    while timeout(lease::RENEW_INTERVAL, &mut stopped).await.is_err() {
        if let Answer::HeldBy(holder) = Answer::of(claim(settings).await) {
            warn(format!("this node's turn has expired, and {holder} has taken it"));
            return;
        }
    }
    // If this fails, the Lease expires.
    _ = api::retry(API_LIMIT, async || release(settings).await).await;
}

async fn release(settings: &Settings) -> anyhow::Result<()> {
    let leases = leases(settings).await?;
    let found = leases.get_opt(NAME).await?.unwrap_or_default();
    let holder = found.spec.and_then(|spec| spec.holder_identity);
    if holder.as_ref() == Some(&settings.node.name) {
        let unchanged = DeleteParams {
            preconditions: Some(Preconditions {
                resource_version: found.metadata.resource_version,
                uid: None,
            }),
            ..DeleteParams::default()
        };
        leases.delete(NAME, &unchanged).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_steps(steps: Vec<(u64, Answer, Next)>) {
        let mut queue = Queue::default();
        for (second, answer, expected) in steps {
            let next = queue.next(answer, Duration::from_secs(second));
            assert_eq!(next, expected, "at {second} s");
        }
    }

    fn down() -> Answer {
        Answer::Failed("refused".into())
    }

    fn held_by(node: &str) -> Answer {
        Answer::HeldBy(node.into())
    }

    #[test]
    fn waits_for_each_holder_in_turn() {
        assert_steps(vec![
            (0, Answer::Conflict, Next::Retry),
            (1, held_by("a"), Next::Announce("a".into())),
            (2, held_by("a"), Next::Retry),
            (60, held_by("b"), Next::Announce("b".into())),
            (120, Answer::Claimed, Next::Begin),
        ]);
    }

    #[test]
    fn repair_goes_on_while_the_api_is_down() {
        assert_steps(vec![
            (0, down(), Next::Retry),
            (15, down(), Next::GoWithout("refused".into())),
        ]);
    }

    #[test]
    fn outage_during_another_turn_is_no_permission() {
        assert_steps(vec![
            (0, held_by("a"), Next::Announce("a".into())),
            (299, down(), Next::Retry),
            (300, down(), Next::GiveUp),
        ]);
    }

    #[test]
    fn nodes_begin_apart_without_the_api() {
        let nodes = [9, 10, 11].map(|host: u8| SocketAddr::from(([192, 0, 2, host], 6443)));
        assert_eq!(nodes.map(|own| delay_of(own.ip(), &nodes).as_secs()), [0, 20, 40]);
    }

    #[test]
    fn only_a_restart_of_the_member_needs_the_others() {
        let mut queue = Queue::default();
        queue.next(held_by("a"), Duration::ZERO);
        assert!(queue.needs_other_voters(true) && !queue.needs_other_voters(false));
    }

    #[test]
    fn wait_is_bounded() {
        assert_steps(vec![(1800, held_by("a"), Next::GiveUp)]);
    }

    #[tokio::test]
    async fn only_control_node_needs_no_turn() {
        assert!(take(&crate::testing::sample()).await.unwrap().is_none());
    }
}
