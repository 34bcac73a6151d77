//! Runs the status checks, and serves the agent's metrics.

use std::time::{Duration, Instant};

use anyhow::Context;
use keelson_base::metrics::Registry;
use keelson_base::{Shutdown, health};

use super::check_results::{Round, finished_order};
use super::duty::{Run, ShownElsewhere};
use crate::host::orders;
use crate::host::probe::Owner;
use crate::model::checks::{self, Confirmer, State};
use crate::operations::status::checks::Checker;
use crate::operations::status::expiring;

const METRICS_PORT: u16 = 10269;
const INTERVAL: Duration = Duration::from_secs(15);
/// The interval while a check fails or is pending, and during the first rounds, when the node may be starting.
const INTERVAL_UNSETTLED: Duration = Duration::from_secs(3);
const FIRST_ROUNDS: u64 = 5;

pub(super) async fn measure(run: &Run) -> anyhow::Result<()> {
    let (mut checker, mut confirmer) = (
        Checker::new(run.settings.clone(), Owner::Agent),
        Confirmer::default(),
    );
    let results = &run.findings.checks;
    for count in 0..u64::MAX {
        let (began, after_order) = (
            Instant::now(),
            finished_order(orders::receipt(&run.settings.layout).as_ref()),
        );
        let checks = checks::sanitized(confirmer.confirm(checker.round().await, began));
        let is_settled = count >= FIRST_ROUNDS
            && checks
                .values()
                .all(|check| matches!(check.state, State::Passed | State::NotMeasured));
        let addresses = checker.addresses();
        if results.set(Round {
            checks,
            addresses,
            after_order,
        }) {
            run.findings.request_report();
        }
        let pause = if is_settled { INTERVAL } else { INTERVAL_UNSETTLED };
        _ = run
            .wait_for(tokio::time::timeout(pause, results.outdated.notified()))
            .await;
    }
    Ok(())
}

/// Tenants decide the size of the ingress's metrics, so a failure must not make the node unhealthy.
pub(super) async fn read_ingress_certificates(run: &Run) -> anyhow::Result<()> {
    loop {
        let found = expiring::measure(&run.settings).await.context(ShownElsewhere)?;
        run.findings
            .advise(|advisories| advisories.expiring_certificates = found);
        run.pause(expiring::INTERVAL).await;
    }
}

pub(super) async fn serve_metrics(run: &Run) -> anyhow::Result<()> {
    let registry = Registry::default();
    run.findings.checks.register(&registry);
    registry.register(
        "keelson_duty_failures",
        "How often a duty of the agent has failed in a row",
        run.findings.failure_counts.clone(),
    );
    let listener = tokio::net::TcpListener::bind((run.settings.node.address, METRICS_PORT)).await;
    let listener = listener.with_context(|| format!("listen on port {METRICS_PORT}"))?;
    run.wait_for(health::serve(
        listener,
        health::Checks::default(),
        registry,
        Shutdown::default(),
    ))
    .await;
    Ok(())
}
