//! The certificates of Ingresses and Gateways that near their expiry, from the metrics of each node's proxy.
//!
//! They belong to tenants, so they never make a node unhealthy.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::host::health::{self, Endpoint};
use crate::host::services;
use crate::io::output::short_duration;
use crate::io::text::printable;
use crate::model::addons::optional::INGRESS;
use crate::model::settings::Settings;

pub(crate) const INTERVAL: Duration = Duration::from_secs(60);
const METRICS_BYTES_MAX: usize = 16 << 20;
const NAMED_MAX: usize = 5;
/// A namespace, a slash and a name.
const SECRET_BYTES_MAX: usize = 317;
/// The last sixth of a lifetime counts, as in the alert. ACME clients renew in the last third.
const LIFETIME_PARTS: i64 = 6;

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
pub(crate) struct Expiring {
    count: usize,
    earliest: BTreeSet<Certificate>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
struct Certificate {
    /// In Unix time.
    expires_s: i64,
    secret: String,
}

/// Empty on a node without a running proxy.
pub(crate) async fn measure(settings: &Settings) -> anyhow::Result<Expiring> {
    let (manager, layout) = (settings.manager, settings.layout.clone());
    if services::present(&layout, &[INGRESS.unit]).is_empty() {
        return Ok(Expiring::default());
    }
    let running = tokio::task::spawn_blocking(move || services::running(manager, &layout)).await??;
    let endpoint = |pid: &u32| Endpoint::of(INGRESS.unit, &health::command_line(*pid), &Default::default());
    let Some(endpoint) = running.get(INGRESS.unit).and_then(endpoint) else {
        return Ok(Expiring::default());
    };
    let (status, metrics) = endpoint.get_at_most("/metrics", METRICS_BYTES_MAX).await?;
    anyhow::ensure!(status.is_success(), "/metrics returns {status}");
    Ok(Expiring::in_metrics(&metrics, Timestamp::now()))
}

impl Expiring {
    fn in_metrics(metrics: &str, now: Timestamp) -> Self {
        let lifetimes = BTreeMap::from_iter(samples(metrics, "keelson_ingress_certificate_lifetime_seconds"));
        let mut earliest = BTreeSet::new();
        for (secret, expires_s) in samples(
            metrics,
            "keelson_ingress_certificate_expiration_timestamp_seconds",
        ) {
            let margin_s = lifetimes.get(&secret).map_or(0, |whole| whole / LIFETIME_PARTS);
            if expires_s.saturating_sub(now.as_second()) < margin_s {
                earliest.insert(Certificate { expires_s, secret });
            }
        }
        let count = earliest.len();
        Self { count, earliest }.sanitized()
    }

    pub(super) fn sanitized(self) -> Self {
        let escape = |one: Certificate| Certificate {
            secret: printable(&one.secret, SECRET_BYTES_MAX),
            ..one
        };
        Self {
            earliest: self.earliest.into_iter().take(NAMED_MAX).map(escape).collect(),
            ..self
        }
    }
}

/// A gauge's values by Secret. Names of objects need no escapes.
fn samples(metrics: &str, name: &str) -> impl Iterator<Item = (String, i64)> {
    metrics.lines().filter_map(move |line| {
        let (labels, value) = line.strip_prefix(name)?.strip_prefix('{')?.split_once("} ")?;
        let label = |start| {
            labels
                .split(',')
                .find_map(|pair| pair.strip_prefix(start)?.strip_suffix('"'))
        };
        Some((
            format!("{}/{}", label("namespace=\"")?, label("secret=\"")?),
            value.parse().ok()?,
        ))
    })
}

/// One line for each of the earliest certificates of all nodes, and one for the rest.
pub(super) fn render<'a>(reports: impl Iterator<Item = &'a Expiring>, now: Timestamp) -> String {
    let (mut all, mut count, mut text) = (BTreeSet::new(), 0, String::new());
    for report in reports {
        all.extend(&report.earliest);
        count = count.max(report.count).max(all.len());
    }
    for Certificate { expires_s, secret } in all.into_iter().take(NAMED_MAX) {
        let state = match expires_s.saturating_sub(now.as_second()) {
            ..=0 => "has expired".to_owned(),
            left_s => format!(
                "expires in {}",
                short_duration(jiff::SignedDuration::from_secs(left_s))
            ),
        };
        let step = "replace it, or see the events of its Ingress or Gateway";
        text += &format!("Certificate: Secret {secret} {state}; {step}\n");
    }
    if count > NAMED_MAX {
        let more = count - NAMED_MAX;
        text += &format!("Certificate: {more} more are due; the ingress's metrics list all\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_the_earliest_certificates_in_the_last_sixth_of_their_lifetime() {
        let (mut metrics, now) = (String::new(), Timestamp::UNIX_EPOCH);
        for day in (0..90).rev() {
            for (name, days) in [("expiration_timestamp", day), ("lifetime", 90)] {
                let labels = format!(r#"{{namespace="shop",secret="s{day}"}}"#);
                metrics += &format!(
                    "keelson_ingress_certificate_{name}_seconds{labels} {}\n",
                    days * 86400
                );
            }
        }
        let found = Expiring::in_metrics(&metrics, now);
        assert_eq!((found.count, found.earliest.len()), (15, NAMED_MAX));
        let text = render([&found, &found].into_iter(), now);
        assert_eq!(text.lines().count(), NAMED_MAX + 1);
        for part in ["shop/s0 has expired", "shop/s4 expires in 4d", "10 more"] {
            assert!(text.contains(part), "{text}");
        }
    }
}
