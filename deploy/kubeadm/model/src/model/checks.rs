//! The results of trying what users need, as nodes report them, and the rules that turn attempts into results.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::io::text::{printable, word};

pub const CNI: &str = "cni";
pub const BRIDGE: &str = "bridge";
pub const PODS: &str = "pods";
pub const DNS: &str = "dns";
pub const SERVICE: &str = "service";
pub const ENDPOINT: &str = "endpoint";
pub const INGRESS: &str = "ingress";
pub const ALL: [&str; 7] = [CNI, BRIDGE, PODS, DNS, SERVICE, ENDPOINT, INGRESS];

/// How many other nodes one node tries.
pub const PEERS_MAX: usize = 3;
const DETAIL_BYTES_MAX: usize = 400;
/// How long attempts must keep failing to count. Restarts and overloaded machines cause shorter gaps.
const CONFIRMATION: Duration = Duration::from_secs(12);

#[derive(Clone, Copy, Debug, Default, PartialEq, Deserialize, Serialize)]
pub enum State {
    Passed,
    Failed,
    /// No current result, or a failure that is not confirmed yet.
    Pending,
    #[default]
    #[serde(other)]
    NotMeasured,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Check {
    pub state: State,
    /// The broken hop and the next step, or why nothing was measured.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub detail: String,
    /// What was tried, if a change of the settings can move it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    /// The nodes that did not answer.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub peers: Vec<String>,
    /// The path includes a part that Keelson does not run, which may be absent or may refuse the probe on purpose.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub external: bool,
}

/// By name. Checks that do not apply to a node are missing.
pub type Checks = BTreeMap<String, Check>;

impl Check {
    pub fn new(state: State, detail: impl Into<String>) -> Self {
        Self {
            state,
            detail: detail.into(),
            ..Self::default()
        }
    }

    pub fn passed() -> Self {
        Self::new(State::Passed, "")
    }

    pub fn failed(detail: impl Into<String>) -> Self {
        Self::new(State::Failed, detail)
    }

    pub fn not_measured(why: impl Into<String>) -> Self {
        Self::new(State::NotMeasured, why)
    }
}

/// Drops unknown checks, and escapes and shortens the texts, which a node chooses.
pub fn sanitized(mut checks: Checks) -> Checks {
    checks.retain(|name, _| ALL.contains(&name.as_str()));
    for check in checks.values_mut() {
        check.detail = printable(&check.detail, DETAIL_BYTES_MAX);
        check.target = check.target.as_deref().map(word);
        check.peers = check
            .peers
            .iter()
            .take(PEERS_MAX)
            .map(|name| word(name))
            .collect();
    }
    checks
}

#[derive(Debug, thiserror::Error)]
#[error("the {name} check passed before, but not now: {detail}")]
pub struct Regression {
    name: &'static str,
    detail: String,
}

/// The rule of every health gate. An earlier failure does not count, since the change may be its cure. Nor does
/// a new target, which may work only once all nodes have changed.
pub fn require_no_regression(before: &Checks, after: &Checks) -> Result<(), Regression> {
    for name in ALL {
        if let Some((before, after)) = before.get(name).zip(after.get(name))
            && before.state == State::Passed
            && (after.target.is_none() || after.target == before.target)
            && matches!(after.state, State::Failed | State::Pending)
        {
            return Err(Regression {
                name,
                detail: after.detail.clone(),
            });
        }
    }
    Ok(())
}

#[derive(Default)]
struct Past {
    has_passed: bool,
    failing_since: Option<Instant>,
}

/// Holds failures back until they last.
#[derive(Default)]
pub struct Confirmer(BTreeMap<String, Past>);

impl Confirmer {
    /// The results to report for the attempts that began at `began`.
    pub fn confirm(&mut self, mut attempts: Checks, began: Instant) -> Checks {
        self.0.retain(|name, _| attempts.contains_key(name));
        for (name, check) in &mut attempts {
            let past = self.0.entry(name.clone()).or_default();
            past.has_passed |= check.state == State::Passed;
            if check.state != State::Failed {
                past.failing_since = None;
            } else if check.external && !past.has_passed {
                check.state = State::NotMeasured;
                check.detail = format!(
                    "it depends on a replaced add-on, and has not passed yet: {}",
                    check.detail
                );
            } else if began.duration_since(*past.failing_since.get_or_insert(began)) < CONFIRMATION {
                check.state = State::Pending;
            }
        }
        attempts
    }
}

#[cfg(test)]
mod tests {
    use super::State::{Failed, NotMeasured, Passed, Pending};
    use super::*;

    fn dns(state: State, external: bool) -> Checks {
        [(
            DNS.to_owned(),
            Check {
                state,
                external,
                ..Check::default()
            },
        )]
        .into()
    }

    fn assert_reports(external: bool, steps: &[(u64, State, State)]) {
        let (mut confirmer, start) = (Confirmer::default(), Instant::now());
        for (second, attempt, expected) in steps {
            let reported = confirmer.confirm(dns(*attempt, external), start + Duration::from_secs(*second));
            assert_eq!(reported[DNS].state, *expected, "at {second} s");
        }
    }

    #[test]
    fn only_a_lasting_failure_counts() {
        assert_reports(
            false,
            &[
                (0, Failed, Pending),
                (9, Passed, Passed),
                (90, Failed, Pending),
                (101, Failed, Pending),
                (102, Failed, Failed),
                (106, Passed, Passed),
            ],
        );
    }

    #[test]
    fn replaced_addon_fails_only_after_it_has_worked() {
        assert_reports(
            true,
            &[
                (0, Failed, NotMeasured),
                (60, Failed, NotMeasured),
                (61, Passed, Passed),
                (62, Failed, Pending),
                (80, Failed, Failed),
            ],
        );
    }

    #[test]
    fn gate_waits_only_for_what_passed_before() {
        for (before, after, opens) in [
            (Passed, Passed, true),
            (Passed, Failed, false),
            (Passed, Pending, false),
            (Passed, NotMeasured, true),
            (Failed, Failed, true),
        ] {
            assert_eq!(
                require_no_regression(&dns(before, false), &dns(after, false)).is_ok(),
                opens
            );
        }
        require_no_regression(&dns(Passed, false), &Checks::new()).unwrap();
    }

    #[test]
    fn gate_ignores_a_new_endpoint() {
        let at = |state, target: &str| {
            Checks::from([(
                ENDPOINT.to_owned(),
                Check {
                    state,
                    target: Some(target.to_owned()),
                    ..Check::default()
                },
            )])
        };
        require_no_regression(&at(Passed, "old"), &at(Failed, "new")).unwrap();
        require_no_regression(&at(Passed, "old"), &at(Failed, "old")).unwrap_err();
    }

    #[test]
    fn accepts_unknown_states_and_bounds_a_nodes_text() {
        let report =
            serde_json::json!({"dns": {"state": "Later", "detail": "\x1b".repeat(999)}, "other": {}});
        let checks = sanitized(serde_json::from_value(report).unwrap());
        assert_eq!((checks.len(), checks[DNS].state), (1, NotMeasured));
        assert!(checks[DNS].detail.len() <= DETAIL_BYTES_MAX && !checks[DNS].detail.contains('\x1b'));
    }
}
