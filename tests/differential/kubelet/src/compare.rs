//! Compares two recordings, and sorts their differences by the entries of `deviations.yaml`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::rc::Rc;

use anyhow::{Context, Result};
use serde::Deserialize;

use crate::life::{CONTAINERS, Life};
use crate::observe::{Recording, Snapshot, THROTTLED};

/// Stands for the value of a path that one side lacks.
const ABSENT: &str = "<absent>";

type Deviation = keelson_deviations::Deviation<Conditions>;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Conditions {
    /// The two lives diverge once this difference shows, so that round and the later ones are not compared.
    #[serde(default)]
    ends_life: bool,
}

struct Difference<'a> {
    path: &'a str,
    upstream: &'a str,
    keelson: &'a str,
    /// The life's features and rounds so far.
    life: &'a str,
}

pub struct Report {
    deviations: Rc<[Deviation]>,
    /// The lives that each deviation applied to. `None` is the node.
    explained: BTreeMap<usize, BTreeSet<Option<u16>>>,
    /// Examples by the shape of their path.
    unexplained: BTreeMap<String, Vec<String>>,
    differing: BTreeSet<Option<u16>>,
    /// Lives that matched only a later recording of upstream.
    varying: BTreeSet<u16>,
    lives: usize,
    /// Lives whose comparison ended at a known cause.
    ended: usize,
    values: usize,
}

impl Report {
    pub fn new() -> Result<Self> {
        let path = keelson_testkit::repository().join("tests/differential/kubelet/deviations.yaml");
        Ok(Self::with(keelson_deviations::load(&path)?.into()))
    }

    fn with(deviations: Rc<[Deviation]>) -> Self {
        Self {
            deviations,
            explained: BTreeMap::new(),
            unexplained: BTreeMap::new(),
            differing: BTreeSet::new(),
            varying: BTreeSet::new(),
            lives: 0,
            ended: 0,
            values: 0,
        }
    }

    /// Adds a batch. Each life is compared with the one of upstream's recordings that it matches, or else the first.
    pub fn add(&mut self, lives: &[Life], upstream: &[Recording], keelson: &Recording) -> Result<()> {
        self.lives += lives.len();
        let (first, later) = upstream.split_first().context("no recording of upstream")?;
        self.compare(
            None,
            "end",
            "",
            [&first.node, &keelson.node],
            &mut BTreeSet::new(),
        );
        for life in lives {
            let matching = later
                .iter()
                .find(|recording| self.matches(life, recording, keelson));
            self.varying.extend(matching.map(|_| life.number));
            self.add_life(life, matching.unwrap_or(first), keelson);
        }
        Ok(())
    }

    /// Whether upstream's recording has this life, and all its differences are explained.
    pub fn matches(&self, life: &Life, upstream: &Recording, keelson: &Recording) -> bool {
        let mut trial = Self::with(self.deviations.clone());
        upstream.has(life.number) && {
            trial.add_life(life, upstream, keelson);
            trial.passed()
        }
    }

    fn add_life(&mut self, life: &Life, upstream: &Recording, keelson: &Recording) {
        let (mut history, mut steps) = (life.features.join(", "), life.steps.iter());
        history += &format!(
            ", policy {}",
            life.pod["spec"]["restartPolicy"].as_str().unwrap_or_default()
        );
        for reply in life
            .behaviours
            .values()
            .flat_map(|behaviour| behaviour.replies.values())
        {
            history += &format!(", reply {reply:?}");
        }
        let mut reported = BTreeSet::new();
        for ((round, theirs), (_, ours)) in upstream.rounds.iter().zip(&keelson.rounds) {
            match round.starts_with("step").then(|| steps.next()).flatten() {
                Some(step) => history += &format!("; {}", serde_json::json!(step)),
                None => history += &format!("; {round}"),
            }
            let sides = [&theirs[&life.number], &ours[&life.number]];
            let phase = sides[1].get("status/phase").map_or("gone", String::as_str);
            let is_stuck = sides[0].get("stuck").is_some_and(|stuck| stuck == "true");
            let description = format!("{}{history}; {phase}", if is_stuck { "stuck, " } else { "" });
            let causes = self.causes(&description, sides);
            for cause in &causes {
                self.explained
                    .entry(*cause)
                    .or_default()
                    .insert(Some(life.number));
            }
            if !causes.is_empty() {
                self.ended += 1;
                return;
            }
            self.compare(Some(life.number), round, &description, sides, &mut reported);
        }
    }

    /// The entries that end a life and apply in this round.
    fn causes(&self, life: &str, sides: [&Snapshot; 2]) -> Vec<usize> {
        let applies = |entry: &Deviation| {
            sides.iter().flat_map(|side| side.keys()).any(|path| {
                let values = sides.map(|side| side.get(path).map_or(ABSENT, String::as_str));
                values[0] != values[1] && entry.explains(life, path, values)
            })
        };
        let entries = self.deviations.iter().enumerate();
        Vec::from_iter(
            entries
                .filter_map(|(index, entry)| (entry.conditions.ends_life && applies(entry)).then_some(index)),
        )
    }

    /// The explanation of the entry that accepts a bad day's difference.
    pub fn why(&self, day: &str, path: &str, sides: [&str; 2]) -> Option<&str> {
        let mut entries = self.deviations.iter();
        Some(&entries.find(|entry| entry.explains(day, path, sides))?.why)
    }

    /// `names` are those of the directed lives, by number.
    pub fn check_shown(&self, names: &[String]) -> Result<()> {
        keelson_deviations::check_shown(&*self.deviations, |entry, name| {
            let mut lives = self.explained.get(&entry).into_iter().flatten().flatten();
            lives.any(|number| names[usize::from(*number)] == name)
        })
    }

    fn compare(
        &mut self,
        number: Option<u16>,
        round: &str,
        life: &str,
        sides: [&Snapshot; 2],
        reported: &mut BTreeSet<String>,
    ) {
        let only_ours = sides[1].keys().filter(|path| !sides[0].contains_key(*path));
        for path in sides[0].keys().chain(only_ours) {
            self.values += 1;
            let [upstream, keelson] = sides.map(|side| side.get(path).map_or(ABSENT, String::as_str));
            if upstream == keelson || reported.contains(path) {
                continue;
            }
            if is_dropped_event(&self.deviations, life, path, sides) || is_same_json(upstream, keelson) {
                continue;
            }
            let difference = Difference {
                path,
                upstream,
                keelson,
                life,
            };
            if let Some(entries) = explain(&self.deviations, &difference) {
                for entry in entries {
                    self.explained.entry(entry).or_default().insert(number);
                }
                continue;
            }
            reported.insert(path.clone());
            self.differing.insert(number);
            let subject = number.map_or("node".to_owned(), |number| format!("life {number}"));
            let example = format!(
                "  {subject}, {round}: {path}\n    upstream {upstream:?}\n    keelson  {keelson:?}\n"
            );
            self.unexplained.entry(shape(path)).or_default().push(example);
        }
    }

    pub fn passed(&self) -> bool {
        self.unexplained.is_empty()
    }

    pub fn render(&self, examples: usize) -> String {
        let mut out = String::new();
        // Writing to a String cannot fail.
        for (shape, all) in &self.unexplained {
            let _ = write!(
                out,
                "{} x {shape}\n{}",
                all.len(),
                all[..examples.min(all.len())].concat()
            );
        }
        for (index, lives) in &self.explained {
            let Deviation { reason, why, .. } = &self.deviations[*index];
            let _ = writeln!(out, "{reason:?} in {} lives: {why}", lives.len());
        }
        if !self.varying.is_empty() {
            let _ = writeln!(
                out,
                "Upstream's own runs differ in lives {:?}, and one of them matches",
                self.varying
            );
        }
        let differing: Vec<_> = self.differing.iter().flatten().collect();
        let _ = writeln!(
            out,
            "{} lives, {} of them compared only up to a known cause; {} values compared, {} kinds of unexplained \
             differences in {} lives {differing:?}",
            self.lives,
            self.ended,
            self.values,
            self.unexplained.len(),
            differing.len(),
        );
        out
    }
}

/// Some annotations hold JSON, whose keys may come in any order.
fn is_same_json(upstream: &str, keelson: &str) -> bool {
    let [upstream, keelson] =
        [upstream, keelson].map(|text| serde_json::from_str::<serde_json::Value>(text).ok());
    upstream.is_some() && upstream == keelson
}

/// Whether one side lacks some of the other's events after it has reached the limit on their number.
fn is_dropped_event(deviations: &[Deviation], life: &str, path: &str, sides: [&Snapshot; 2]) -> bool {
    let Some((kind, reason)) = path
        .strip_prefix("events/")
        .and_then(|event| event.split_once(' '))
    else {
        return false;
    };
    let messages =
        sides.map(|side| BTreeSet::from_iter(side.get(path).into_iter().flat_map(|all| all.split(" | "))));
    let is_throttled = |side: usize| sides[side].contains_key(&format!("events/{kind} {THROTTLED}"));
    let is_known = |side: usize, own: &str| {
        messages[1 - side].iter().any(|&other| {
            let [upstream, keelson] = if side == 0 { [own, other] } else { [other, own] };
            own == other
                || explain(
                    deviations,
                    &Difference {
                        path,
                        upstream,
                        keelson,
                        life,
                    },
                )
                .is_some()
        })
    };
    reason == THROTTLED
        || (0..2).any(|side| is_throttled(side) && messages[side].iter().all(|own| is_known(side, own)))
}

/// The entries that together account for a difference.
fn explain(deviations: &[Deviation], difference: &Difference) -> Option<Vec<usize>> {
    let sides = [difference.upstream, difference.keelson];
    let mut values = sides.map(str::to_owned);
    let mut used = Vec::new();
    for (index, entry) in deviations.iter().enumerate() {
        if !entry.selects(difference.life, difference.path, sides) {
            continue;
        }
        let Some(ignore) = &entry.ignore else {
            return Some(vec![index]);
        };
        let rest = values
            .each_ref()
            .map(|value| ignore.0.replace_all(value, "").into_owned());
        if rest != values {
            used.push(index);
            values = rest;
        }
        // Nothing may remain of a value that the other side lacks.
        if values[0] == values[1] || (!used.is_empty() && values.concat() == ABSENT) {
            return Some(used);
        }
    }
    None
}

/// The path without the names of containers and without numbers, which groups similar differences.
fn shape(path: &str) -> String {
    let words = path.split_inclusive(|c: char| !c.is_ascii_alphanumeric());
    let general = |word: &str| {
        let name = word.trim_end_matches(|c: char| !c.is_ascii_alphanumeric());
        match CONTAINERS.contains(&name) || name == "debug" || name.parse::<u32>().is_ok() {
            true => format!("*{}", &word[name.len()..]),
            false => word.to_owned(),
        }
    };
    words.map(general).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_explains_only_its_own_difference() {
        let entries: Vec<Deviation> =
            serde_yaml::from_str("[{reason: version, why: '', at: ^handlers/, ignore: 'probe/1\\.3[46]'}]")
                .unwrap();
        let explained = |path, keelson| {
            let difference = Difference {
                path,
                upstream: "GET / probe/1.34",
                keelson,
                life: "",
            };
            explain(&entries, &difference).is_some()
        };
        assert!(explained("handlers/app", "GET / probe/1.36"));
        assert!(!explained("handlers/app", "GET /other probe/1.36"));
        assert!(!explained("events/app", "GET / probe/1.36"));
    }

    #[test]
    fn comparison_ends_only_at_a_known_cause() {
        let entry = "[{reason: upstream-bug, why: '', at: ^order/, upstream: Start, keelson: absent, endsLife: true}]";
        let entries: Vec<Deviation> = serde_yaml::from_str(entry).unwrap();
        let life = Life::default();
        let recording = |paths: &[&str], value: &str| {
            let snapshot = paths.iter().map(|path| ((*path).to_owned(), value.to_owned()));
            Recording {
                rounds: vec![("start".into(), [(life.number, snapshot.collect())].into())],
                ..Recording::default()
            }
        };
        let (report, keelson) = (Report::with(entries.into()), recording(&[], ""));
        assert!(report.matches(&life, &recording(&["order/app", "phases"], "Start"), &keelson));
        assert!(!report.matches(&life, &recording(&["order/app", "phases"], "Stop"), &keelson));
        assert!(!report.matches(&life, &recording(&["phases"], "Start"), &keelson));
    }

    #[test]
    fn bugs_and_directed_lives_name_each_other() {
        let (report, lives) = (Report::new().unwrap(), crate::directed::all().unwrap());
        let named = BTreeSet::from_iter(report.deviations.iter().flat_map(|entry| &entry.shown_by));
        assert_eq!(named, lives.keys().collect());
    }
}
