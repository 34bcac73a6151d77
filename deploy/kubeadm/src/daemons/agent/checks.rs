//! Runs the status checks, and serves their results as metrics.

use std::cell::RefCell;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use keelson_base::metrics::Registry;
use keelson_base::{Shutdown, health};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use tokio::sync::Notify;

use crate::host::orders;
use crate::host::probe::Owner;
use crate::model::checks::{self, Check, Checks, Confirmer, State};
use crate::model::orders::Receipt;
use crate::model::settings::Settings;
use crate::operations::status::Published;
use crate::operations::status::checks::Checker;

const METRICS_PORT: u16 = 10269;
const INTERVAL: Duration = Duration::from_secs(15);
/// The interval while a check fails or is pending, and during the first rounds, when the node may be starting.
const INTERVAL_UNSETTLED: Duration = Duration::from_secs(3);
const FIRST_ROUNDS: u64 = 5;

#[derive(PartialEq)]
struct Round {
    checks: Checks,
    addresses: Vec<IpAddr>,
    /// The last order that had finished when the round began.
    after_order: Option<String>,
}

#[derive(Default)]
pub(super) struct Results {
    last: RefCell<Option<Round>>,
    outdated: Notify,
    pub endpoint_failed: Notify,
    states: Family<[(&'static str, &'static str); 2], Gauge>,
    time: Gauge,
}

fn finished_order(receipt: Option<&Receipt>) -> Option<String> {
    receipt
        .filter(|receipt| !receipt.history.running)?
        .history
        .accepted
        .clone()
}

impl Results {
    /// Never returns. Calls `changed` when there is something new to report.
    pub(super) async fn measure(&self, settings: &Arc<Settings>, changed: impl Fn()) {
        let (mut checker, mut confirmer) =
            (Checker::new(settings.clone(), Owner::Agent), Confirmer::default());
        for count in 0.. {
            let (began, after_order) = (
                Instant::now(),
                finished_order(orders::receipt(&settings.layout).as_ref()),
            );
            let checks = checks::sanitized(confirmer.confirm(checker.round().await, began));
            let is_settled = count >= FIRST_ROUNDS
                && checks
                    .values()
                    .all(|check| matches!(check.state, State::Passed | State::NotMeasured));
            self.export(&checks);
            if checks
                .get(checks::ENDPOINT)
                .is_some_and(|check| check.state == State::Failed)
            {
                self.endpoint_failed.notify_waiters();
            }
            let round = Some(Round {
                checks,
                addresses: checker.addresses(),
                after_order,
            });
            if *self.last.borrow() != round {
                self.last.replace(round);
                changed();
            }
            let pause = if is_settled { INTERVAL } else { INTERVAL_UNSETTLED };
            _ = tokio::time::timeout(pause, self.outdated.notified()).await;
        }
    }

    /// Sets the metrics, and logs each check that begins to fail.
    fn export(&self, checks: &Checks) {
        let states = [
            (State::Passed, "passed"),
            (State::Failed, "failed"),
            (State::Pending, "pending"),
            (State::NotMeasured, "not_measured"),
        ];
        for name in checks::ALL {
            for (state, label) in states {
                let labels = [("check", name), ("state", label)];
                let Some(check) = checks.get(name) else {
                    self.states.remove(&labels);
                    continue;
                };
                let before = self
                    .states
                    .get_or_create(&labels)
                    .set((check.state == state).into());
                if before == 0 && check.state == state && state == State::Failed {
                    tracing::warn!(check = name, cause = check.detail, "a check fails");
                }
            }
        }
        self.time.set(jiff::Timestamp::now().as_second());
    }

    /// A rollout must not judge a finished order by results from before it, so those are reported as pending.
    pub(super) fn add_to(&self, published: &mut Published) {
        let (facts, pending) = (&mut published.facts, Check::new(State::Pending, "not tried yet"));
        let Some(round) = &*self.last.borrow() else {
            facts.checks = checks::ALL.map(|name| (name.to_owned(), pending.clone())).into();
            return;
        };
        (facts.checks, facts.probe_addresses) = (round.checks.clone(), round.addresses.clone());
        let order = finished_order(facts.orders.as_ref());
        if order.is_some() && order != round.after_order {
            let unproven = facts
                .checks
                .values_mut()
                .filter(|check| check.state != State::Failed);
            unproven.for_each(|check| check.clone_from(&pending));
            self.outdated.notify_one();
        }
    }

    pub(super) async fn serve_metrics(&self, settings: &Settings) -> anyhow::Result<()> {
        let registry = Registry::default();
        registry.register(
            "keelson_check_state",
            "1 for the state that a status check is in",
            self.states.clone(),
        );
        registry.register(
            "keelson_check_timestamp_seconds",
            "When the status checks last ended",
            self.time.clone(),
        );
        let listener = tokio::net::TcpListener::bind((settings.node.address, METRICS_PORT)).await;
        let listener = listener.with_context(|| format!("listen on port {METRICS_PORT}"))?;
        health::serve(listener, health::Checks::default(), registry, Shutdown::default()).await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_from_before_an_order_are_pending() {
        let ticket = crate::io::age::Identity::generate().recipient();
        let platform = serde_json::json!({"machine": 62, "format": "Deb"});
        let report =
            serde_json::json!({"orders": {"ticket": ticket, "platform": platform, "accepted": "new"}});
        let (results, mut published) = (Results::default(), serde_json::from_value(report).unwrap());
        for (order, expected) in [
            (None, State::Pending),
            (Some("old"), State::Pending),
            (Some("new"), State::Passed),
        ] {
            results.last.replace(order.map(|order| Round {
                checks: [(checks::DNS.to_owned(), Check::passed())].into(),
                addresses: Vec::new(),
                after_order: Some(order.to_owned()),
            }));
            results.add_to(&mut published);
            assert_eq!(published.facts.checks[checks::DNS].state, expected);
        }
    }
}
