//! The health gate of an upgrade: a restarted unit must come up, do its job, and stay up. The status checks that
//! passed before must pass again.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::Lease;

use crate::host::health::{self, Endpoint};
use crate::host::probe::Owner;
use crate::host::services;
use crate::host::store_client::Store;
use crate::io::output::say;
use crate::model::addons;
use crate::model::checks::{self, Checks, State};
use crate::model::settings::{Settings, require_address};
use crate::operations::api;
use crate::operations::status::checks::Checker;
use crate::render::units;

/// How long the units must run without a crash after the last restart.
const SETTLE: Duration = Duration::from_secs(5);
const RECHECK: Duration = Duration::from_secs(1);

pub struct Gate<'a> {
    settings: &'a Settings,
    limit: Duration,
    phase: &'static str,
    passed: Vec<(&'a str, u32)>,
    /// The results of the checks before the change.
    before: Checks,
}

impl<'a> Gate<'a> {
    pub fn new(settings: &'a Settings, limit: Duration) -> Self {
        Self {
            settings,
            limit,
            phase: "upgrade",
            passed: Vec::new(),
            before: Checks::new(),
        }
    }

    /// Sets the prefix of the progress lines.
    pub(crate) fn in_phase(self, phase: &'static str) -> Self {
        Self { phase, ..self }
    }

    /// Notes which checks pass. Call this before anything changes.
    pub(crate) async fn with_checks(self) -> Self {
        let before = Box::pin(self.checker().round()).await;
        Self { before, ..self }
    }

    fn checker(&self) -> Checker {
        Checker::new(self.settings.clone().into(), Owner::Gate)
    }

    /// Waits until the checks that passed before pass again.
    pub(crate) async fn confirm_checks(&self) -> anyhow::Result<()> {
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
        say(self.phase, format!("Restarting {unit}"));
        let (old, since) = (self.pid(unit)?, Timestamp::now());
        services::restart(self.settings.manager, &self.settings.layout, &[unit])?;
        let began = Instant::now();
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
            let pid =
                self.pid(unit)?.filter(|pid| Some(*pid) != old).with_context(
                    || match services::fatal_cause(&self.settings.layout, unit) {
                        Some(cause) => format!("the unit is not running: {cause}"),
                        None => "the unit is not running".to_owned(),
                    },
                )?;
            self.check(unit, pid, since).await.map(|()| Ok(pid))
        };
        let pid = api::retry(self.limit, healthy)
            .await
            .with_context(|| format!("{unit} is not healthy (see {})", self.settings.log_of(unit)))??;
        self.passed.push((unit, pid));
        Ok(())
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
        if !self.passed.is_empty() {
            tokio::time::sleep(SETTLE).await;
        }
        for (unit, pid) in &self.passed {
            ensure!(
                self.pid(unit)? == Some(*pid),
                "{unit} exited after it had started (see {})",
                self.settings.log_of(unit)
            );
        }
        self.confirm_checks().await
    }
}
