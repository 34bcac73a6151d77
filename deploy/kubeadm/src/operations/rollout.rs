//! The administrator's side of a rollout: signs an order for each node in turn, and watches the receipts.

pub(crate) mod abandon;
pub(crate) mod adoption;
pub(crate) mod batch;
mod ending;
mod lease;
pub(crate) mod maintenance;
pub(crate) mod members;
mod own_order;
pub(crate) mod rotation;
mod survivors;
pub(crate) mod turn;
pub(crate) mod unchanged;
pub(crate) mod upgrade;

use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use futures::TryStreamExt;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use keelson_client::watch_object;
use kube::api::{ListParams, Patch};
use kube::{Api, Client};
use serde_json::{Value, json};

use self::members::Member;
use crate::certificates::signed_order;
use crate::engine::{Engine, Procedure};
use crate::host::orders::{self, UNIT};
use crate::host::store_client::Store;
use crate::io::output::{say, warn};
use crate::io::text::describe;
use crate::model::cluster::ControlNodes;
use crate::model::orders::{ANNOTATION, Action, Order, Package};
use crate::model::settings::Settings;
use crate::operations::fitness::Baseline;
use crate::operations::machine::Machine;
use crate::operations::{api, cluster};

/// How long the API may be unavailable, as while its only server restarts.
const API_LIMIT: Duration = Duration::from_secs(60);
/// Longer than it takes to notice that a node is down.
const ACCEPT_LIMIT: Duration = Duration::from_secs(120);
/// It includes the tolerated difference between clocks.
const ORDER_LIFETIME: Duration = Duration::from_secs(3600);
/// How long pods may take to work again once their node does, as after a reboot.
const PODS_LIMIT: Duration = Duration::from_secs(300);
const REWATCH_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("{0} is down")]
    Down(String),
    #[error(
        "{0} takes no orders: it needs systemd and a current keelson-agent; run 'kubeadm upgrade node' there once"
    )]
    NoTicket(String),
    #[error("it refused the order: {0}")]
    Refused(String),
    #[error("it refused the order, because its ticket was replaced meanwhile")]
    TicketReplaced,
    #[error("{0}; see 'journalctl -u {UNIT}' on that node")]
    Failed(String),
    #[error("timed out after {0:?} waiting for {1}; see 'kubeadm status'")]
    TimedOut(Duration, &'static str),
}

pub(crate) struct Rollout {
    /// Those of the control node on which the command runs.
    settings: Settings,
    batch_size: usize,
    node_limit: Duration,
    /// The nodes that the operator has left out.
    skipped: Vec<String>,
    /// Excludes other rollouts from this node.
    _lock: std::fs::File,
}

impl Rollout {
    pub(crate) fn new(settings: Settings, batch_size: usize, node_limit: Duration) -> anyhow::Result<Self> {
        let layout = &settings.layout;
        ensure!(
            orders::are_supported(&settings),
            "rollouts need systemd, and do not work with --state-dir"
        );
        ensure!(
            layout.pki_file("ca.key").exists(),
            "rollouts are signed with ca.key, which this node does not have"
        );
        crate::io::files::create_private_dir(&layout.packages())?;
        let lock = std::fs::File::open(layout.packages())?;
        lock.try_lock()
            .ok()
            .context("another rollout is running on this node")?;
        Ok(Self {
            settings,
            batch_size,
            node_limit,
            skipped: Vec::new(),
            _lock: lock,
        })
    }

    /// Does not require these nodes to be healthy or idle.
    pub(crate) fn skipping(self, names: &[String]) -> Self {
        Self {
            skipped: names.to_vec(),
            ..self
        }
    }

    /// A new connection through the balancer, as servers and certificates change during a rollout.
    async fn client(&self) -> anyhow::Result<Client> {
        api::connect(
            &api::own_conf(&self.settings.layout),
            Some(&self.settings.node_server()),
        )
        .await
    }

    async fn retry<T>(&self, call: impl AsyncFn(Client) -> anyhow::Result<T>) -> anyhow::Result<T> {
        api::retry(API_LIMIT, async || call(self.client().await?).await).await
    }

    /// The nodes that match a label selector: this one, then the other control nodes, then the workers.
    async fn members(&self, selector: &str) -> anyhow::Result<Vec<Member>> {
        let control = self
            .retry(async |client| cluster::all_control_nodes(&client, &self.settings).await)
            .await?;
        let nodes = Api::<Node>::all(self.client().await?)
            .list(&ListParams::default().labels(selector))
            .await;
        Ok(members::in_order(
            &nodes.context("list the nodes")?.items,
            &control,
            &self.settings.node.name,
        ))
    }

    /// Waits for the control nodes to finish the orders of an interrupted command.
    async fn settle(&self) -> anyhow::Result<()> {
        for member in self
            .members("")
            .await?
            .iter()
            .filter(|member| member.is_control && member.is_busy())
            .filter(|member| !(member.is_down && self.skipped.contains(&member.name)))
        {
            announce_wait(&member.name);
            self.wait(member, self.node_limit, "an earlier order", |now| !now.is_busy())
                .await?;
        }
        Ok(())
    }

    /// Fails unless the control plane is healthy, apart from skipped nodes and `changing`, whose change may be its
    /// repair. Returns how many control nodes could stop without an outage.
    async fn spare_control_nodes(&self, changing: Option<&Member>) -> anyhow::Result<usize> {
        let is_exempt =
            |name: &String| self.skipped.contains(name) || changing.is_some_and(|one| one.name == *name);
        let check = async |client: Client| {
            let nodes = cluster::all_control_nodes(&client, &self.settings).await?;
            let (exempt, others): (ControlNodes, ControlNodes) =
                nodes.clone().into_iter().partition(|(name, _)| is_exempt(name));
            for (name, address) in &others {
                let probed = api::probe(&api::admin_at(&self.settings, *address).await?).await;
                probed.with_context(|| format!("the API server on {name} is not ready"))?;
            }
            if !self.settings.has_store() || others.is_empty() {
                return Ok(if self.settings.has_store() {
                    0
                } else {
                    nodes.len().saturating_sub(1)
                });
            }
            let mut voters = Store::on(&self.settings, others.values()).voters()?;
            let spare = voters.endpoints.len().saturating_sub(1) / 2;
            let exempt = Store::on(&self.settings, exempt.values()).endpoints;
            voters.endpoints.retain(|endpoint| !exempt.contains(endpoint));
            if !voters.endpoints.is_empty() {
                voters.require_healthy()?;
            }
            Ok(spare)
        };
        self.retry(check).await.context(
            "all control nodes must be healthy before another one is changed; repair the unhealthy one first, \
             or pass it to --skip-nodes in an upgrade",
        )
    }

    /// Shows a procedure's plan. If `proceed` agrees, it plans again and runs while it holds the Lease.
    async fn run(
        &self,
        procedure: &mut impl Procedure<Machine>,
        proceed: impl Fn() -> anyhow::Result<bool>,
    ) -> anyhow::Result<()> {
        let engine = Engine::without_lock(&Machine, &self.settings.layout, true);
        Box::pin(engine.run(procedure)).await?;
        if proceed()? {
            self.exclusively(Box::pin(engine.after_preview().run(procedure)))
                .await?;
        }
        Ok(())
    }

    /// Runs a step on each control node alone and on workers in batches, until one fails. A step returns what it did.
    async fn for_each(
        &self,
        members: &[Member],
        step: impl AsyncFn(&Member) -> anyhow::Result<&'static str>,
    ) -> anyhow::Result<()> {
        self.for_part(members, 0..members.len(), step).await
    }

    /// As [`Self::for_each`] for a part of the members. Progress and errors refer to all of them.
    async fn for_part(
        &self,
        members: &[Member],
        part: std::ops::Range<usize>,
        step: impl AsyncFn(&Member) -> anyhow::Result<&'static str>,
    ) -> anyhow::Result<()> {
        let (finished, total) = (std::cell::Cell::new(part.start), members.len());
        let succeeds = async |member: &Member| {
            let began = Instant::now();
            let outcome = step(member).await;
            finished.set(finished.get() + 1);
            let prefix = format!("{}/{total} {}", finished.get(), member.name);
            match &outcome {
                Ok(done) => say(
                    "rollout",
                    format!("{prefix}: {done} ({} s)", began.elapsed().as_secs()),
                ),
                Err(error) => eprintln!("[rollout] {prefix} failed: {}", describe(error)),
            }
            outcome.is_ok()
        };
        for batch in members::batches(&members[part], self.batch_size) {
            say("rollout", format!("Starting on {}", members::names(batch)));
            if batch[0].is_control {
                self.spare_control_nodes(batch.first()).await?;
            }
            if futures::future::join_all(batch.iter().map(&succeeds))
                .await
                .contains(&false)
            {
                bail!(
                    "the rollout has stopped; nodes not reached: {}",
                    members::names(&members[finished.get()..])
                );
            }
        }
        Ok(())
    }

    /// Has a node carry out an action, and waits until it is as healthy as before.
    async fn execute(
        &self,
        member: &Member,
        action: &Action,
        package: Option<&Package>,
    ) -> anyhow::Result<()> {
        let baseline = self.baseline(member, action).await?;
        let id = self.deliver(member, action, package).await?;
        let regression = std::cell::Cell::new(None);
        let after = self
            .wait(member, self.node_limit, "the node to finish", |now| {
                regression.set(now.require_checks(member).err());
                now.has_finished(&id, member)
            })
            .await
            .inspect_err(|_| {
                regression
                    .take()
                    .into_iter()
                    .for_each(|cause| warn(format!("{}: {cause}", member.name)))
            })?;
        if let Some(error) = after.history().error {
            bail!(Error::Failed(error));
        }
        let Some(baseline) = baseline else {
            return Ok(());
        };
        let (client, limit) = (self.client().await?, self.node_limit.min(PODS_LIMIT));
        let confirmed = Box::pin(baseline.confirm(&client, limit, true)).await;
        confirmed.context("the node keeps the change, which has left it less able to run pods")?;
        let confirmed = Box::pin(baseline.confirm_status(&client, &self.settings, limit)).await;
        confirmed.context("the node keeps the change, which has left it unhealthy")
    }

    /// What works on a node before its maintenance. The other actions pass the node's own gate, which can undo them.
    async fn baseline(&self, member: &Member, action: &Action) -> anyhow::Result<Option<Baseline>> {
        if member.is_down || !matches!(action, Action::Maintain(_)) {
            return Ok(None);
        }
        let client = self.client().await?;
        Ok(Box::pin(Baseline::measure(&client, &self.settings, &member.name, true)).await)
    }

    /// Returns the order's ID once the node has accepted it.
    async fn deliver(
        &self,
        member: &Member,
        action: &Action,
        package: Option<&Package>,
    ) -> anyhow::Result<String> {
        match self.deliver_once(member, action, package).await {
            // A local upgrade replaces the ticket, and the node reports the new one a moment later.
            Err(error) if matches!(error.downcast_ref(), Some(Error::TicketReplaced)) => {
                self.deliver_once(member, action, package).await
            }
            outcome => outcome,
        }
    }

    async fn deliver_once(
        &self,
        member: &Member,
        action: &Action,
        package: Option<&Package>,
    ) -> anyhow::Result<String> {
        let idle = self
            .wait(member, self.node_limit, "an earlier order", |now| {
                now.is_down || !now.is_busy()
            })
            .await?;
        ensure!(!idle.is_down, Error::Down(idle.name));
        let id = self.post(&idle, action, package, ORDER_LIFETIME).await?;
        let has_answered = |now: &Member| now.is_down || now.history().has_answered(&id);
        let mut answer = self
            .wait(
                member,
                ACCEPT_LIMIT,
                "keelson-agent to accept the order",
                has_answered,
            )
            .await;
        // An order that stayed could be accepted later, when nobody watches.
        if let Err(error) = self
            .patch(member, json!({"metadata": {"annotations": {ANNOTATION: null}}}))
            .await
        {
            warn(format!(
                "cannot withdraw the order for {}: {error:#}",
                member.name
            ));
            answer = self.wait(member, self.node_limit, "the API", has_answered).await;
        }
        let answer = answer?;
        let history = answer.history();
        if let Some(reason) = history.refusal_of(&id) {
            ensure!(
                answer.receipt()?.ticket == idle.receipt()?.ticket,
                Error::TicketReplaced
            );
            bail!(Error::Refused(reason.to_owned()));
        }
        ensure!(history.has_accepted(&id), Error::Down(idle.name));
        Ok(id)
    }

    /// Signs an order and puts it on the Node. Returns its ID.
    async fn post(
        &self,
        member: &Member,
        action: &Action,
        package: Option<&Package>,
        lifetime: Duration,
    ) -> anyhow::Result<String> {
        let ticket = member.receipt()?.ticket;
        let order = Order {
            node: member.name.clone(),
            ticket,
            expires_s: (Timestamp::now() + lifetime).as_second(),
            package: package.cloned(),
            action: signed_order::encrypt(action, ticket)?,
        };
        let text = signed_order::sign(&order, &crate::host::rotation::ca_keys(&self.settings.layout)?)?;
        self.patch(member, json!({"metadata": {"annotations": {ANNOTATION: text}}}))
            .await?;
        Ok(signed_order::id(&text))
    }

    async fn patch(&self, member: &Member, patch: Value) -> anyhow::Result<()> {
        let patch = Patch::Merge(patch);
        let write = async |client| {
            Ok(Api::<Node>::all(client)
                .patch(&member.name, &Default::default(), &patch)
                .await?)
        };
        self.retry(write).await.map(drop).context("update the Node")
    }

    /// Watches a node until the condition holds, across outages of the API.
    async fn wait(
        &self,
        member: &Member,
        limit: Duration,
        what: &'static str,
        holds: impl Fn(&Member) -> bool,
    ) -> anyhow::Result<Member> {
        let watch = async {
            loop {
                let mut versions = watch_object(Api::<Node>::all(self.client().await?), &member.name);
                while let Ok(Some(node)) = versions.try_next().await {
                    let now = Member::of(&node.context("its Node was deleted")?, member.is_control);
                    if holds(&now) {
                        return Ok(now);
                    }
                }
                tokio::time::sleep(REWATCH_DELAY).await;
            }
        };
        tokio::time::timeout(limit, watch)
            .await
            .map_err(|_| Error::TimedOut(limit, what))?
    }
}

fn announce_wait(node: &str) {
    say(
        "rollout",
        format!("Waiting for {node} to finish its current order"),
    );
}
