//! Renewal information (ARI, RFC 9773): asks the CA when to renew, so that a revoked certificate is replaced early.

use std::collections::HashMap;
use std::time::Duration;

use http::header::USER_AGENT;
use jiff::Timestamp;
use keelson_base::error::chain;
use keelson_controller::Plan;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::limits::{
    ADVICE_INTERVAL, ADVICE_INTERVAL_BOUNDS, ADVICE_RETRY_INTERVAL, INQUIRY_CERTIFICATES_MAX,
    RESPONSE_BYTES_MAX,
};
use super::transport::{BoxError, ToDirectory, retry_after};
use crate::program::COMPONENT;

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Advice {
    pub renew_at: Option<Timestamp>,
    pub ask_at: Timestamp,
}

impl Advice {
    fn new(renew_at: Option<Timestamp>, wait: Option<Duration>, now: Timestamp) -> Self {
        let (min, max) = ADVICE_INTERVAL_BOUNDS;
        Self {
            renew_at,
            ask_at: now + wait.unwrap_or(ADVICE_INTERVAL).clamp(min, max),
        }
    }
}

/// What the CA last said about each certificate in use, by identifier.
#[derive(Default)]
pub struct Advised(HashMap<String, Advice>);

impl Advised {
    /// The certificates to ask about now. Forgets those that are not in use.
    pub fn next_inquiry(
        &mut self,
        in_use: impl Iterator<Item = String>,
        now: Timestamp,
        plan: &mut Plan,
    ) -> Vec<String> {
        let known = std::mem::take(&mut self.0);
        let mut due = Vec::new();
        for id in in_use {
            let advice = self
                .0
                .entry(id.clone())
                .or_insert(known.get(&id).copied().unwrap_or_default());
            if advice.ask_at > now {
                plan.again_after(advice.ask_at.duration_since(now).unsigned_abs());
            } else if due.len() < INQUIRY_CERTIFICATES_MAX {
                // This stands if no answer comes.
                advice.ask_at = now + ADVICE_RETRY_INTERVAL;
                due.push(id);
            }
        }
        due
    }

    /// An answer without a time leaves the earlier one in force.
    pub fn insert(&mut self, id: String, advice: Advice) {
        let renew_at = advice.renew_at.or(self.renew_at(&id));
        self.0.insert(id, Advice { renew_at, ..advice });
    }

    pub fn renew_at(&self, id: &str) -> Option<Timestamp> {
        self.0.get(id)?.renew_at
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Directory {
    renewal_info: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct RenewalInfo {
    suggested_window: Window,
}

#[derive(Deserialize)]
struct Window {
    start: Timestamp,
    end: Timestamp,
}

impl Window {
    /// `None` if the window ends before it starts.
    fn at(&self, fraction: f64) -> Option<Timestamp> {
        let length = Duration::try_from(self.end.duration_since(self.start)).ok()?;
        self.start.checked_add(length.mul_f64(fraction)).ok()
    }
}

/// Asks about each certificate, and stops when the CA is unreachable or asks for a pause. Needs no account.
pub async fn inquire(transport: &ToDirectory, directory: &str, ids: Vec<String>) -> Vec<(String, Advice)> {
    let mut answers = Vec::new();
    let ask = async {
        let (directory, _) = get::<Directory>(transport, directory).await?;
        let base = directory?.renewal_info;
        for id in ids {
            let (mut renew_at, mut wait) = (None, transport.requested_wait());
            if let Some(base) = base.as_ref().filter(|_| wait.is_none()) {
                let url = format!("{}/{id}", base.trim_end_matches('/'));
                let (info, interval) = get::<RenewalInfo>(transport, &url).await?;
                renew_at = info
                    .ok()
                    .and_then(|info| info.suggested_window.at(rand::random()));
                wait = interval;
            }
            answers.push((id, Advice::new(renew_at, wait, Timestamp::now())));
        }
        Ok::<_, BoxError>(())
    };
    if let Err(error) = ask.await {
        tracing::warn!(
            error = chain(&*error),
            "cannot get renewal information from the ACME directory"
        );
    }
    answers
}

/// The body, and the `Retry-After`.
async fn get<T: DeserializeOwned>(
    transport: &ToDirectory,
    url: &str,
) -> Result<(serde_json::Result<T>, Option<Duration>), BoxError> {
    let request = http::Request::get(url)
        .header(USER_AGENT, COMPONENT)
        .body(Default::default())?;
    let response = transport.send(request, RESPONSE_BYTES_MAX).await?;
    Ok((
        serde_json::from_slice(response.body()),
        retry_after(response.headers(), Timestamp::now()),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounds_what_the_ca_says() {
        let ((min, max), now) = (ADVICE_INTERVAL_BOUNDS, Timestamp::UNIX_EPOCH);
        assert_eq!(Advice::new(None, Some(Duration::ZERO), now).ask_at, now + min);
        assert_eq!(Advice::new(None, Some(Duration::MAX), now).ask_at, now + max);
        let middle = |start, end| Window { start, end }.at(0.5);
        assert_eq!(middle(now, now + max), Some(now + max / 2));
        assert_eq!(middle(now + max, now), None);
    }

    #[test]
    fn repeats_an_unanswered_inquiry_after_a_pause() {
        let (mut advised, now) = (Advised::default(), Timestamp::UNIX_EPOCH);
        let mut due = |now| {
            advised
                .next_inquiry(["a".to_owned()].into_iter(), now, &mut Plan::nothing())
                .len()
        };
        assert_eq!([due(now), due(now), due(now + ADVICE_RETRY_INTERVAL)], [1, 0, 1]);
    }
}
