//! `kubeadm status` agrees with the probe.
//!
//! The two do not look at the same instant, and a node counts as lost only after 40 s without a heartbeat. A
//! disagreement is therefore a violation once every sample has shown it for [`TOLERANCE`].

use std::collections::BTreeSet;

use super::Violation;
use crate::history::{Comparison, SECOND, Sample, Time};

pub const TOLERANCE: Time = 60 * SECOND;

fn disagreements(sample: &Sample, same_view: bool) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    if sample.status.is_empty() {
        found.insert("it shows no component".to_owned());
    }
    for (component, works) in &sample.before {
        if sample.after.get(component) != Some(works) {
            continue;
        }
        if !works && sample.exited_with_zero {
            found.insert(format!("it exits with 0, but {component} fails"));
        }
        // A kubelet that responds can be unhealthy for reasons that the probe does not see.
        let is_conclusive = same_view && !component.ends_with("/kubelet");
        match (works, sample.status.get(component)) {
            (false, Some(true)) => found.insert(format!("{component} is shown as healthy, but fails")),
            (true, Some(false)) if is_conclusive => {
                found.insert(format!("{component} is shown as unhealthy, but works"))
            }
            _ => false,
        };
    }
    found
}

/// A disagreement that all samples show, and the time from the first sample to the last.
pub fn lasting(comparison: &Comparison) -> Option<(String, Time)> {
    let Comparison {
        samples, same_view, ..
    } = comparison;
    let each = samples.iter().map(|sample| disagreements(sample, *same_view));
    let what = each.reduce(|all, next| &all & &next)?.pop_first()?;
    Some((what, samples.last()?.at - samples.first()?.at))
}

pub(super) fn check(comparison: &Comparison) -> Result<(), Violation> {
    match lasting(comparison) {
        Some((what, time)) if time >= TOLERANCE => Err(Violation::StatusDisagrees {
            observer: comparison.observer,
            seconds: time / SECOND,
            what,
        }),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Health;
    use crate::node::Node;

    fn sample(before: bool, status: bool, after: bool) -> Sample {
        let health = |works| Health::from([("c1/kube-store".to_owned(), works)]);
        Sample {
            at: 0,
            before: health(before),
            status: health(status),
            exited_with_zero: false,
            after: health(after),
        }
    }

    fn passes(same_view: bool, first: &Sample, last: &Sample) -> bool {
        let samples = vec![
            first.clone(),
            Sample {
                at: TOLERANCE,
                ..last.clone()
            },
        ];
        check(&Comparison {
            observer: Node::C1,
            same_view,
            samples,
        })
        .is_ok()
    }

    #[test]
    fn rejects_lasting_disagreements() {
        let down = sample(false, false, false);
        for wrong in [
            sample(false, true, false),
            sample(true, false, true),
            Sample {
                exited_with_zero: true,
                ..down.clone()
            },
            Sample {
                status: Health::new(),
                ..down.clone()
            },
        ] {
            assert!(!passes(true, &wrong, &wrong), "{wrong:?}");
            assert!(passes(true, &wrong, &down), "{wrong:?}");
        }
    }

    #[test]
    fn partition_excuses_only_a_false_alarm() {
        let (alarm, hidden) = (sample(true, false, true), sample(false, true, false));
        assert!(passes(false, &alarm, &alarm));
        assert!(!passes(false, &hidden, &hidden));
    }

    #[test]
    fn ignores_a_component_that_changed_between_the_probes() {
        let changed = sample(false, true, true);
        assert!(passes(true, &changed, &changed));
    }
}
