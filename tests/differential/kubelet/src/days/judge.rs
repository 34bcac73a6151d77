//! Judges Keelson's outcome of a bad day by upstream's.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::plan::Day;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Outcome {
    /// The priority of each pod that the kubelet stopped or failed, although it had not finished or been deleted.
    pub removed: BTreeMap<String, i32>,
    /// What the kubelet has achieved, such as ending the shortage.
    pub achieved: BTreeSet<String>,
    /// Each pod's state after the trouble.
    pub states: BTreeMap<String, String>,
}

/// The path of each difference, with upstream's value and Keelson's.
pub fn differences(day: &Day, upstream: &Outcome, keelson: &Outcome) -> Vec<(String, [String; 2])> {
    let (sides, mut found) = ([upstream, keelson], Vec::new());
    let at_least = |side: &Outcome, least: &i32| side.removed.values().filter(|it| *it >= least).count();
    if keelson
        .removed
        .values()
        .any(|least| at_least(keelson, least) > at_least(upstream, least))
    {
        found.push((
            "day/removed".into(),
            sides.map(|side| format!("{:?}", side.removed)),
        ));
    }
    for goal in upstream.achieved.difference(&keelson.achieved) {
        found.push((format!("day/{goal}"), ["true", "false"].map(String::from)));
    }
    for name in upstream.states.keys() {
        let states = sides.map(|side| side.states.get(name).cloned().unwrap_or_default());
        let is_comparable = match sides.map(|side| side.removed.contains_key(name)) {
            [false, false] => true,
            // A victim's status depends on how far its eviction had come when the kubelet was killed.
            [true, true] => day.kill.is_none(),
            _ => false,
        };
        if is_comparable && states[0] != states[1] {
            found.push((format!("day/pods/{name}"), states));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn paths(upstream: &Outcome, keelson: &Outcome) -> Vec<String> {
        let day = Day {
            kill: None,
            ..Day::generate(1, 0)
        };
        Vec::from_iter(
            differences(&day, upstream, keelson)
                .into_iter()
                .map(|(path, _)| path),
        )
    }

    #[test]
    fn accepts_only_fewer_and_less_important_victims() {
        let removing = |priorities: &[i32]| Outcome {
            removed: (0..)
                .map(|at| format!("pod-{at}"))
                .zip(priorities.iter().copied())
                .collect(),
            ..Outcome::default()
        };
        for (ours, passes) in [
            (&[][..], true),
            (&[100], true),
            (&[0, 0], true),
            (&[100, 0], true),
            (&[0, 0, 0], false),
            (&[1000], false),
            (&[100, 100], false),
        ] {
            assert_eq!(
                paths(&removing(&[0, 100]), &removing(ours)).is_empty(),
                passes,
                "{ours:?}"
            );
        }
    }

    #[test]
    fn requires_the_goals_and_states_of_upstream() {
        let outcome = |goal: &str, state: &str| Outcome {
            achieved: [goal.into()].into(),
            states: [("a".into(), state.into())].into(),
            ..Outcome::default()
        };
        let found = paths(&outcome("theirs", "Running"), &outcome("ours", "Pending"));
        assert_eq!(found, ["day/theirs", "day/pods/a"]);
    }
}
