//! The health gate of an upgrade: a restarted unit must come up, do its job, and stay up. What the status found
//! healthy before must be so again, and the node must be as able to take and run pods as it was.

mod endpoint;
mod lasting;
mod lead;

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::Lease;
use keelson_base::fatal::{Cause, Code};
use kube::api::{Patch, PatchParams};

use crate::host::health::{self, Endpoint};
use crate::host::probe::Owner;
use crate::host::services;
use crate::host::store_client::Store;
use crate::io::output::{say, warn};
use crate::model::addons;
use crate::model::checks::{self, Checks, State};
use crate::model::settings::{Settings, require_address};
use crate::operations::api;
use crate::operations::fitness::Baseline;
use crate::operations::status::checks::Checker;
use crate::operations::status::invalid_objects;
use crate::render::units;

/// How long the units must run without a crash after the last restart.
const SETTLE: Duration = Duration::from_secs(5);
const RECHECK: Duration = Duration::from_secs(1);
/// A fatal error is the new process's if it is written this long after the restart.
const HANDOVER: Duration = Duration::from_secs(1);
/// A unit that keeps failing has a fatal error younger than this.
const FRESH: Duration = Duration::from_secs(2);
/// How long a unit may keep failing for a cause that could pass, such as a port in use.
const CRASH_LIMIT: Duration = Duration::from_secs(10);
/// How long a ready API server may refuse a kubelet. After 50 s, every node and its pods would count as not ready.
const REFUSAL_LIMIT: Duration = Duration::from_secs(5);
/// Another node takes a reserved Lease if this one's unit does not.
const ELECTIONS_MAX: usize = 3;

pub struct Gate<'a> {
    settings: &'a Settings,
    limit: Duration,
    phase: &'static str,
    passed: Vec<(&'a str, u32)>,
    /// The results of the checks before the change.
    before: Checks,
    baseline: Option<Baseline>,
    /// Whether this node's API server took its kubelet's writes before the change.
    served_kubelet: bool,
    /// The units that must lead during the trial.
    leaders: Vec<&'static str>,
    /// Where only the new settings promise the API.
    new_addresses: Vec<String>,
    replaces_virtual_ip: bool,
    watch: Option<lasting::Watch>,
}

impl<'a> Gate<'a> {
    pub fn new(settings: &'a Settings, limit: Duration) -> Self {
        Self {
            settings,
            limit,
            phase: "upgrade",
            passed: Vec::new(),
            before: Checks::new(),
            baseline: None,
            served_kubelet: false,
            leaders: Vec::new(),
            new_addresses: Vec::new(),
            replaces_virtual_ip: false,
            watch: None,
        }
    }

    /// Sets the prefix of the progress lines.
    pub(crate) fn in_phase(self, phase: &'static str) -> Self {
        Self { phase, ..self }
    }

    /// Notes which checks pass. Call this before anything changes.
    pub(crate) async fn with_checks(self) -> Self {
        let settings = self.settings;
        self.with_checks_under(settings).await
    }

    /// As [`Self::with_checks`], for a node that still runs with other settings.
    pub(crate) async fn with_checks_under(self, old: &Settings) -> Self {
        let mut checker = Checker::new(old.clone().into(), Owner::Gate);
        let baseline = async {
            let client = connect(old).await.ok()?;
            Baseline::measure(&client, old, &old.node.name, old.node.control_plane).await
        };
        let (before, baseline) = tokio::join!(Box::pin(checker.round()), Box::pin(baseline));
        let write = tokio::time::timeout(REFUSAL_LIMIT, Box::pin(write_as_kubelet(old)));
        let served_kubelet = old.node.control_plane && matches!(write.await, Ok(Ok(())));
        Self {
            before,
            baseline,
            served_kubelet,
            ..self
        }
    }

    /// Also tries the endpoint and the virtual IP, if they differ from those of `old`.
    pub(crate) fn with_addresses_after(self, old: &Settings) -> Self {
        let both = old
            .cluster
            .keelson
            .virtual_ip
            .zip(self.settings.cluster.keelson.virtual_ip);
        Self {
            new_addresses: endpoint::new_addresses(old, self.settings),
            replaces_virtual_ip: both.is_some_and(|(was, is)| was != is),
            ..self
        }
    }

    /// On the first node that gets new settings, a standby would pass without having used them.
    pub(crate) fn leading_after(self, old: &Settings) -> Self {
        let has_trial = self.baseline.as_ref().is_some_and(Baseline::has_trial);
        if !has_trial || !old.node.control_plane {
            return self;
        }
        let leaders = lead::changed(old, self.settings);
        Self { leaders, ..self }
    }

    async fn confirm_pods(&self, tries_pod: bool) -> anyhow::Result<()> {
        match &self.baseline {
            Some(baseline) => {
                let client = connect(self.settings).await?;
                Box::pin(baseline.confirm(&client, self.limit, tries_pod)).await
            }
            None => Ok(()),
        }
    }

    fn checker(&self) -> Checker {
        Checker::new(self.settings.clone().into(), Owner::Gate)
    }

    /// Waits until the pods, the checks and the rest of the status are as good as before.
    pub(crate) async fn confirm_checks(&self) -> anyhow::Result<()> {
        self.confirm_pods(false).await?;
        self.confirm_traffic().await?;
        let Some(baseline) = &self.baseline else {
            return Ok(());
        };
        let client = connect(self.settings).await?;
        Box::pin(baseline.confirm_status(&client, self.settings, self.limit)).await
    }

    /// Waits until the checks that passed before pass again.
    async fn confirm_traffic(&self) -> anyhow::Result<()> {
        let Some(bridge) = self.before.get(checks::BRIDGE) else {
            return Ok(());
        };
        let (mut checker, began) = (self.checker(), Instant::now());
        // What the host has reached says nothing about pods.
        checker.host_only = bridge.state != State::Passed;
        loop {
            let outcome = checks::require_no_regression(&self.before, &Box::pin(checker.round()).await);
            if outcome.is_ok() || began.elapsed() >= self.limit {
                return Ok(outcome?);
            }
            tokio::time::sleep(RECHECK).await;
        }
    }

    fn had_virtual_ip(&self) -> bool {
        let endpoint = self.before.get(checks::ENDPOINT);
        self.settings.node.control_plane
            && self.new_addresses.is_empty()
            && self.settings.cluster.keelson.virtual_ip.is_some()
            && endpoint.is_some_and(|check| check.state == State::Passed)
    }

    fn pid(&self, unit: &str) -> anyhow::Result<Option<u32>> {
        Ok(
            services::running_among(self.settings.manager, &self.settings.layout, &[unit])?
                .get(unit)
                .copied(),
        )
    }

    /// Restarts a unit and waits until the new process is healthy.
    pub async fn restart(&mut self, unit: &'a str) -> anyhow::Result<()> {
        if crate::host::unit_holds::stays_off(self.settings.manager, &self.settings.layout, unit) {
            // This only loads the new file, and says why the unit is not started.
            return services::start(self.settings.manager, &self.settings.layout, &[unit]);
        }
        self.restart_once(unit).await?;
        if self.leaders.contains(&unit) {
            Box::pin(self.take_lead(unit)).await?;
        }
        Ok(())
    }

    async fn take_lead(&self, unit: &str) -> anyhow::Result<()> {
        let client = connect(self.settings).await?;
        let mut elections = 0;
        while let Some(lease) = lead::held_elsewhere(&client, unit).await {
            ensure!(
                elections < ELECTIONS_MAX,
                "{unit} has lost {ELECTIONS_MAX} elections to other nodes, so its new settings are untried; \
                 run the command again, at best on the node that leads"
            );
            elections += 1;
            say(
                self.phase,
                format!("Moving the lead of {unit} here, to try its new settings"),
            );
            let taken = match lead::take(&client, unit, &lease).await {
                Ok(taken) => taken,
                Err(error) => {
                    warn(format!(
                        "the health gate cannot try the new settings of {unit}: {error:#}"
                    ));
                    break;
                }
            };
            lead::reserve(&client, unit, &taken).await?;
        }
        Ok(())
    }

    async fn restart_once(&mut self, unit: &'a str) -> anyhow::Result<()> {
        say(self.phase, format!("Restarting {unit}"));
        let (old, since) = (self.pid(unit)?, Timestamp::now());
        services::restart(self.settings.manager, &self.settings.layout, &[unit])?;
        let began = Instant::now();
        let mut first_crash: Option<Instant> = None;
        let healthy = async || {
            // Waiting would only keep the repair from taking the node's lock.
            if let Err(error) = require_address(self.settings) {
                return Ok(Err(error));
            }
            if unit == "kube-store"
                && let Some(damage) = services::store_damage(&self.settings.layout, began)
            {
                return Ok(Err(
                    anyhow::Error::new(damage).context("kube-store cannot use its data")
                ));
            }
            let age_max = began.elapsed().saturating_sub(HANDOVER).min(FRESH);
            if let Some(cause) = services::fatal_cause_within(&self.settings.layout, unit, age_max)
                && is_hopeless(&cause, first_crash.get_or_insert_with(Instant::now).elapsed())
            {
                return Ok(Err(anyhow::Error::new(cause).context(self.not_healthy(unit))));
            }
            let pid =
                self.pid(unit)?.filter(|pid| Some(*pid) != old).with_context(
                    || match services::fatal_cause(&self.settings.layout, unit) {
                        Some(cause) => format!("the unit is not running: {cause}"),
                        None => "the unit is not running".to_owned(),
                    },
                )?;
            invalid_objects::unless_key_is_missing(self.check(unit, pid, since).await.map(|()| pid))
        };
        let pid = api::retry(self.limit, healthy)
            .await
            .with_context(|| self.not_healthy(unit))??;
        if unit == "kube-apiserver" && self.served_kubelet {
            Box::pin(require_kubelet_admitted(self.settings)).await?;
        }
        self.passed.push((unit, pid));
        Ok(())
    }

    fn not_healthy(&self, unit: &str) -> String {
        format!("{unit} is not healthy (see {})", self.settings.log_of(unit))
    }

    async fn check(&self, unit: &str, pid: u32, since: Timestamp) -> anyhow::Result<()> {
        match unit {
            "kube-store" => Store::of(self.settings).require_healthy(),
            "kube-apiserver" => {
                let client = api::admin(self.settings).await?;
                api::get(&client, "/readyz").await?;
                api::get(&client, "/api/v1/secrets?limit=1").await.map(drop)
            }
            "kubelet" => {
                let leases =
                    kube::Api::<Lease>::namespaced(api::kubelet(self.settings).await?, "kube-node-lease");
                let renewed = leases
                    .get(&self.settings.node.name)
                    .await?
                    .spec
                    .and_then(|spec| spec.renew_time);
                ensure!(
                    renewed.is_some_and(|time| time.0 > since),
                    "it has not renewed its lease"
                );
                let command = health::command_line(pid);
                match Endpoint::of(unit, &command, &health::configuration(&command)) {
                    Some(endpoint) => {
                        Endpoint {
                            path: "/readyz",
                            ..endpoint
                        }
                        .check()
                        .await
                    }
                    None => Ok(()),
                }
            }
            // It holds the virtual IP.
            units::AGENT if self.had_virtual_ip() => {
                let client = api::connect(&self.settings.layout.conf("admin"), None).await?;
                api::probe(&client)
                    .await
                    .context("the virtual IP does not answer")
            }
            _ if unit == addons::DNS.unit => {
                match Endpoint::of(unit, &health::command_line(pid), &serde_json::Value::Null) {
                    Some(endpoint) => endpoint.check().await,
                    None => Ok(()),
                }
            }
            _ => Ok(()),
        }
    }

    /// As [`Gate::confirm_stable`], for a unit that another process has restarted.
    pub(crate) async fn confirm_running(settings: &'a Settings, unit: &'a str) -> anyhow::Result<()> {
        let mut gate = Self::new(settings, Duration::ZERO);
        let pid = gate
            .pid(unit)?
            .with_context(|| format!("{unit} is not running"))?;
        gate.passed.push((unit, pid));
        gate.confirm_stable().await
    }

    /// Catches a unit that starts and then crashes, or that breaks a check.
    pub async fn confirm_stable(&self) -> anyhow::Result<()> {
        let mut pods = Ok(());
        if !self.passed.is_empty() {
            Box::pin(self.confirm_addresses()).await?;
            // The trial pod runs during the wait, so that it costs a good upgrade no time.
            pods = tokio::join!(self.confirm_pods(true), tokio::time::sleep(SETTLE)).0;
        }
        self.require_same_processes()?;
        pods?;
        self.confirm_checks().await?;
        Box::pin(self.confirm_nodes()).await?;
        self.require_same_processes()
    }

    fn require_same_processes(&self) -> anyhow::Result<()> {
        for (unit, pid) in &self.passed {
            ensure!(
                self.pid(unit)? == Some(*pid),
                "{unit} exited after it had started (see {})",
                self.settings.log_of(unit)
            );
        }
        Ok(())
    }
}

/// A control node asks its own API server, whose settings are on trial too. A worker may only read its own objects.
async fn connect(settings: &Settings) -> anyhow::Result<kube::Client> {
    if settings.node.control_plane {
        api::admin(settings).await
    } else {
        api::kubelet(settings).await
    }
}

/// A dry run of the kubelet's heartbeat, on this node's API server. The kubelet itself may be using another.
async fn write_as_kubelet(settings: &Settings) -> anyhow::Result<()> {
    let client = api::connect(&settings.layout.conf("kubelet"), Some(&settings.local_server())).await?;
    let patch = Patch::Merge(serde_json::json!({"spec": {"leaseTransitions": 1}}));
    kube::Api::<Lease>::namespaced(client, "kube-node-lease")
        .patch(&settings.node.name, &PatchParams::default().dry_run(), &patch)
        .await?;
    Ok(())
}

/// Other errors are left to the rest of the gate, which waits longer.
async fn require_kubelet_admitted(settings: &Settings) -> anyhow::Result<()> {
    match api::retry(REFUSAL_LIMIT, async || write_as_kubelet(settings).await).await {
        Err(error) if is_forbidden(&error) => Err(error.context("kube-apiserver now refuses the kubelet")),
        _ => Ok(()),
    }
}

fn is_forbidden(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref::<kube::Error>(), Some(kube::Error::Api(status)) if status.code == 403)
}

/// Whether further restarts will not help a unit that has been failing for this long.
fn is_hopeless(cause: &Cause, failing_for: Duration) -> bool {
    matches!(cause.code, Code::InvalidSettings | Code::PermissionDenied) || failing_for >= CRASH_LIMIT
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_only_for_a_cause_that_could_pass() {
        let gives_up = |code, failing_for| is_hopeless(&Cause::new(code, ""), failing_for);
        assert!(gives_up(Code::InvalidSettings, Duration::ZERO));
        assert!(!gives_up(Code::AddressInUse, Duration::ZERO) && gives_up(Code::Other, CRASH_LIMIT));
    }

    #[test]
    fn recognizes_a_refusal_behind_a_timeout() {
        let answer = |code: u16| {
            let status = serde_json::json!({"status": "Failure", "code": code});
            let error = kube::Error::Api(serde_json::from_value(status).unwrap());
            anyhow::Error::new(error).context("timed out")
        };
        assert!(is_forbidden(&answer(403)) && !is_forbidden(&answer(503)));
    }
}
