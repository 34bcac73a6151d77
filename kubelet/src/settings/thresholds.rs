//! Parses and evaluates the hard and soft eviction thresholds. Pure.

use crate::settings::file::{self, Error, KubeletConfiguration, invalid};
use crate::system::machine::FsFigures;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use std::collections::BTreeMap;
use std::time::Duration;

/// Eviction signals, most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Signal {
    Memory,
    NodeFs,
    NodeFsInodes,
    ImageFs,
    ImageFsInodes,
    Pids,
}

const SIGNALS: [(&str, Signal); 6] = [
    ("memory.available", Signal::Memory),
    ("nodefs.available", Signal::NodeFs),
    ("nodefs.inodesFree", Signal::NodeFsInodes),
    ("imagefs.available", Signal::ImageFs),
    ("imagefs.inodesFree", Signal::ImageFsInodes),
    ("pid.available", Signal::Pids),
];

/// Accepted without effect, as upstream: the writable layers get the thresholds of nodefs or imagefs.
const DERIVED_SIGNALS: [&str; 2] = ["containerfs.available", "containerfs.inodesFree"];

/// Upstream's, where the configuration names none.
pub(crate) const DEFAULTS: [(&str, &str); 5] = [
    ("memory.available", "100Mi"),
    ("nodefs.available", "10%"),
    ("nodefs.inodesFree", "5%"),
    ("imagefs.available", "15%"),
    ("imagefs.inodesFree", "5%"),
];
const DEFAULT_TRANSITION: Duration = Duration::from_secs(300);

impl Signal {
    fn named(field: &str, name: &str) -> Result<Self, Error> {
        let found = SIGNALS.iter().find(|(known, _)| *known == name);
        found.map(|(_, signal)| *signal).ok_or_else(|| {
            let known = SIGNALS.map(|(name, _)| name).join(", ");
            invalid(
                field,
                format!("unknown eviction signal {name:?}; use one of {known}"),
            )
        })
    }

    /// The names of all signals, in the order of the variants.
    pub(crate) fn names() -> [&'static str; 6] {
        SIGNALS.map(|(name, _)| name)
    }

    /// The name upstream gives to what is short.
    pub fn resource(self) -> &'static str {
        match self {
            Signal::Memory => "memory",
            Signal::NodeFs | Signal::ImageFs => "ephemeral-storage",
            Signal::NodeFsInodes | Signal::ImageFsInodes => "inodes",
            Signal::Pids => "pids",
        }
    }

    pub fn is_disk(self) -> bool {
        !matches!(self, Signal::Memory | Signal::Pids)
    }
}

/// The node's available and total resources.
#[derive(Clone, Copy, Debug, Default)]
pub struct Left {
    pub memory_bytes: (u64, u64),
    pub nodefs: FsFigures,
    pub imagefs: FsFigures,
    pub threads: (u64, u64),
}

impl Left {
    /// Available and in all.
    pub fn of(&self, signal: Signal) -> (u64, u64) {
        let bytes = |fs: &FsFigures| (fs.bytes_available, fs.bytes);
        let inodes = |fs: &FsFigures| (fs.inodes_free, fs.inodes);
        match signal {
            Signal::Memory => self.memory_bytes,
            Signal::NodeFs => bytes(&self.nodefs),
            Signal::NodeFsInodes => inodes(&self.nodefs),
            Signal::ImageFs => bytes(&self.imagefs),
            Signal::ImageFsInodes => inodes(&self.imagefs),
            Signal::Pids => self.threads,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Amount {
    Number(u64),
    Percent(f64),
}

impl Amount {
    fn parse(field: &str, signal: &str, text: &str) -> Result<Self, Error> {
        let parsed = match text.strip_suffix('%') {
            Some(percent) => (percent.parse().ok())
                .filter(|percent| (0.0..=100.0).contains(percent))
                .map(Self::Percent),
            None => (text.starts_with(|c: char| c.is_ascii_digit()))
                .then(|| crate::quantity::value(&Quantity(text.to_owned())))
                .and_then(|amount| u64::try_from(amount).ok())
                .map(Self::Number),
        };
        parsed.ok_or_else(|| {
            invalid(
                field,
                format!("{signal}: {text:?} is neither a quantity nor a percentage"),
            )
        })
    }

    fn of(self, total: u64) -> u64 {
        match self {
            Self::Number(number) => number,
            Self::Percent(percent) => (total as f64 * percent / 100.0) as u64,
        }
    }
}

/// The least there may be of one thing.
#[derive(Clone, Debug, PartialEq)]
pub struct Threshold {
    pub signal: Signal,
    least: Amount,
    /// How long there may be less, of a soft threshold.
    pub grace: Option<Duration>,
    /// How much more there has to be again, once it was acted on.
    reclaim: Amount,
}

impl Threshold {
    /// The least, of so much in all.
    pub fn least(&self, total: u64) -> u64 {
        self.least.of(total)
    }

    /// Whether there is less; `resolving` when that was so before and is to end.
    pub fn is_crossed(&self, left: &Left, resolving: bool) -> bool {
        let (available, total) = left.of(self.signal);
        let wanted = if resolving {
            self.target(total)
        } else {
            self.least(total)
        };
        total > 0 && available < wanted
    }

    /// How much must be available to end a shortage.
    pub(crate) fn target(&self, total: u64) -> u64 {
        self.least(total).saturating_add(self.reclaim.of(total))
    }
}

/// The eviction settings.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Thresholds {
    pub all: Vec<Threshold>,
    /// How long a condition stays after the last time it was so (`evictionPressureTransitionPeriod`).
    pub transition: Duration,
    /// The longest grace period of a pod ended for a soft threshold (`evictionMaxPodGracePeriod`).
    pub soft_grace_max_s: i64,
}

impl Thresholds {
    /// As upstream: signals `evictionHard` does not name have no threshold, unless defaults are to be merged in.
    pub(crate) fn from_file(file: &KubeletConfiguration) -> Result<Self, Error> {
        let defaults = || {
            DEFAULTS
                .map(|(signal, text)| (signal.to_owned(), text.to_owned()))
                .into()
        };
        let hard = match &file.eviction_hard {
            Some(given) => {
                let mut hard: BTreeMap<String, String> = BTreeMap::new();
                if file.merge_default_eviction_settings == Some(true) {
                    hard = defaults();
                }
                hard.extend(given.clone());
                hard
            }
            None => defaults(),
        };
        for (field, signal) in ineffective(file) {
            tracing::warn!("{field} has no effect for the signal {signal:?}");
        }
        let mut all = read("evictionHard", &hard, file)?;
        for mut soft in read("evictionSoft", &file.eviction_soft, file)? {
            soft.grace = Some(soft_grace(soft.signal, file)?);
            all.push(soft);
        }
        let transition = file.eviction_pressure_transition_period.as_deref();
        Ok(Thresholds {
            all,
            transition: file::duration("evictionPressureTransitionPeriod", transition)?
                .unwrap_or(DEFAULT_TRANSITION),
            soft_grace_max_s: file.eviction_max_pod_grace_period,
        })
    }

    fn kept(&self, signal: Signal, total: u64) -> u64 {
        let hard = |t: &&Threshold| t.signal == signal && t.grace.is_none();
        self.all.iter().find(hard).map_or(0, |t| t.least(total))
    }

    /// Bytes of memory that pods cannot count on.
    pub fn memory_kept(&self, total: u64) -> u64 {
        self.kept(Signal::Memory, total)
    }

    /// Bytes of the node's file system that pods cannot count on.
    pub fn disk_kept(&self, total: u64) -> u64 {
        self.kept(Signal::NodeFs, total)
    }
}

/// The field and the signal of each entry that no threshold can use.
fn ineffective(file: &KubeletConfiguration) -> Vec<(&'static str, &str)> {
    let fields = [
        ("evictionHard", file.eviction_hard.as_ref()),
        ("evictionSoft", Some(&file.eviction_soft)),
        ("evictionSoftGracePeriod", Some(&file.eviction_soft_grace_period)),
        ("evictionMinimumReclaim", Some(&file.eviction_minimum_reclaim)),
    ];
    let mut entries = Vec::new();
    for (field, given) in fields {
        let signals = given.into_iter().flat_map(BTreeMap::keys).map(String::as_str);
        entries.extend(
            signals
                .filter(|name| !Signal::names().contains(name))
                .map(|name| (field, name)),
        );
    }
    entries
}

/// The thresholds of one field. Upstream takes 0% and 100% for none.
fn read(
    field: &str,
    given: &BTreeMap<String, String>,
    file: &KubeletConfiguration,
) -> Result<Vec<Threshold>, Error> {
    let mut out = Vec::new();
    for (name, text) in given {
        if DERIVED_SIGNALS.contains(&name.as_str()) {
            continue;
        }
        let signal = Signal::named(field, name)?;
        let least = Amount::parse(field, name, text)?;
        let reclaim = match file.eviction_minimum_reclaim.get(name) {
            Some(text) => Amount::parse("evictionMinimumReclaim", name, text)?,
            None => Amount::Number(0),
        };
        if !matches!(text.as_str(), "0%" | "100%") {
            out.push(Threshold {
                signal,
                least,
                grace: None,
                reclaim,
            });
        }
    }
    Ok(out)
}

fn soft_grace(signal: Signal, file: &KubeletConfiguration) -> Result<Duration, Error> {
    const FIELD: &str = "evictionSoftGracePeriod";
    let name = SIGNALS
        .iter()
        .find(|(_, known)| *known == signal)
        .map_or("", |(name, _)| name);
    let text = file.eviction_soft_grace_period.get(name);
    let text = text.ok_or_else(|| {
        invalid(
            FIELD,
            format!("a grace period is required for the soft threshold {name}"),
        )
    })?;
    Ok(file::duration(FIELD, Some(text))?.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn thresholds(file: Value) -> anyhow::Result<Thresholds> {
        Thresholds::from_file(&file::typed(file).unwrap().0).map_err(Into::into)
    }

    fn left(memory: u64, disk_percent: u64) -> Left {
        let fs = FsFigures {
            bytes: 1000,
            bytes_available: disk_percent * 10,
            inodes: 100,
            inodes_free: 100,
        };
        Left {
            memory_bytes: (memory, 1 << 33),
            nodefs: fs,
            imagefs: fs,
            threads: (10, 100),
        }
    }

    fn crossed(file: Value, left: &Left) -> Vec<Signal> {
        let thresholds = thresholds(file).unwrap();
        let crossed = thresholds.all.iter().filter(|t| t.is_crossed(left, false));
        crossed.map(|t| t.signal).collect()
    }

    #[test]
    fn pressure_begins_below_the_threshold() {
        use Signal::{ImageFs, Memory, Pids};
        assert_eq!(crossed(json!({}), &left(100 << 20, 15)), []);
        assert_eq!(crossed(json!({}), &left((100 << 20) - 1, 14)), [ImageFs, Memory]);
        let mut own = json!({"evictionHard": {"nodefs.available": "0%", "pid.available": "20%"}});
        assert_eq!(crossed(own.clone(), &left(0, 0)), [Pids]);
        own["mergeDefaultEvictionSettings"] = true.into();
        assert_eq!(crossed(own.clone(), &left(0, 0)), [ImageFs, Memory, Pids]);
        let merged = thresholds(own).unwrap();
        assert_eq!(
            (merged.memory_kept(1 << 33), merged.disk_kept(1000)),
            (100 << 20, 0)
        );
    }

    #[test]
    fn minimum_reclaim_raises_a_crossed_threshold() {
        let file = json!({"evictionHard": {"memory.available": "1Gi"},
            "evictionMinimumReclaim": {"memory.available": "1Gi"}});
        let memory = &thresholds(file).unwrap().all[0];
        let enough = left(1 << 30, 50);
        assert_eq!(
            (
                memory.is_crossed(&enough, false),
                memory.is_crossed(&enough, true)
            ),
            (false, true)
        );
        assert!(!memory.is_crossed(&left(2 << 30, 50), true));
    }

    #[test]
    fn rejects_invalid_values() {
        for (field, signal, least) in [
            ("evictionHard", "nodefs", "10%"),
            ("evictionHard", "nodefs.available", "ten"),
            ("evictionHard", "pid.available", "101%"),
            ("evictionSoft", "memory.available", "1Gi"),
        ] {
            assert!(
                thresholds(json!({field: {signal: least}})).is_err(),
                "{field} {signal} {least}"
            );
        }
        let soft = json!({"evictionSoft": {"memory.available": "1Gi"},
            "evictionSoftGracePeriod": {"memory.available": "1m30s"}});
        let soft = thresholds(soft).unwrap();
        assert_eq!(soft.all.last().unwrap().grace, Some(Duration::from_secs(90)));
    }

    #[test]
    fn containerfs_thresholds_are_accepted_without_effect() {
        let plain = json!({"evictionHard": {"nodefs.available": "20%"}});
        let with_containerfs = json!({
            "evictionHard": {"nodefs.available": "20%", "containerfs.available": "40%"},
            "evictionSoft": {"containerfs.inodesFree": "50%"},
            "evictionSoftGracePeriod": {"containerfs.inodesFree": "1m"},
        });
        assert_eq!(thresholds(with_containerfs).unwrap(), thresholds(plain).unwrap());
    }

    #[test]
    fn reports_entries_without_effect() {
        let file = json!({
            "evictionHard": {"nodefs.available": "20%", "containerfs.available": "40%"},
            "evictionMinimumReclaim": {"nodefs.availabel": "1Gi", "pid.available": "10"},
        });
        let expected = [
            ("evictionHard", "containerfs.available"),
            ("evictionMinimumReclaim", "nodefs.availabel"),
        ];
        assert_eq!(ineffective(&file::typed(file).unwrap().0), expected);
    }

    #[test]
    fn empty_eviction_hard_has_no_thresholds() {
        assert_eq!(crossed(json!({"evictionHard": {}}), &left(0, 0)), []);
        assert_eq!(
            crossed(json!({"evictionHard": null}), &left(0, 50)),
            [Signal::Memory]
        );
    }
}
