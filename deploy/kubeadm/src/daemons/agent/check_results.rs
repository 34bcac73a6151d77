//! The results of the last round of status checks, for the report and for the metrics.

use std::cell::RefCell;
use std::net::IpAddr;

use keelson_base::metrics::Registry;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use tokio::sync::Notify;

use crate::model::checks::{self, Check, Checks, State};
use crate::model::orders::Receipt;
use crate::operations::status::Published;

#[derive(PartialEq)]
pub(super) struct Round {
    pub(super) checks: Checks,
    pub(super) addresses: Vec<IpAddr>,
    /// The last order that had finished when the round began.
    pub(super) after_order: Option<String>,
}

#[derive(Default)]
pub(super) struct Results {
    last: RefCell<Option<Round>>,
    pub(super) outdated: Notify,
    pub(super) endpoint_failed: Notify,
    states: Family<[(&'static str, &'static str); 2], Gauge>,
    time: Gauge,
}

pub(super) fn finished_order(receipt: Option<&Receipt>) -> Option<String> {
    receipt
        .filter(|receipt| !receipt.history.running)?
        .history
        .accepted
        .clone()
}

impl Results {
    /// Returns whether there is something new to report.
    pub(super) fn set(&self, round: Round) -> bool {
        self.export(&round.checks);
        let before = self.last.replace(Some(round));
        if self.has_endpoint_failed() {
            self.endpoint_failed.notify_waiters();
        }
        before != *self.last.borrow()
    }

    pub(super) fn has_endpoint_failed(&self) -> bool {
        let last = self.last.borrow();
        let check = last.as_ref().and_then(|round| round.checks.get(checks::ENDPOINT));
        check.is_some_and(|check| check.state == State::Failed)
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

    pub(super) fn register(&self, registry: &Registry) {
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
