//! The last hour of usage of each node and pod, for the dashboard's graphs. It is kept in memory only.
//!
//! A pod's series outlives the pod, so that a workload's graph spans its rollouts. When the budget is used up, such
//! series go first, oldest first; then further objects are left out, and responses for their namespace say so.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use jiff::Timestamp;
use kube::api::ObjectMeta;
use serde_json::{Value, json};

use crate::limits::{HISTORY_BYTES_MAX, HISTORY_LABEL_BYTES_MAX, HISTORY_POINTS};
use crate::route::{Resource, Selection};
use crate::usage::Usage;

/// An upper estimate of what the map and the allocator add to a series.
const SERIES_OVERHEAD_BYTES: usize = 256;

/// Namespace and name. Nodes have an empty namespace, so they sort first and get room first.
type Id = (Box<str>, Box<str>);

#[derive(Default)]
pub struct History {
    /// The number of recordings so far.
    round: usize,
    /// The times of the last recordings, oldest first.
    times: VecDeque<Timestamp>,
    series: BTreeMap<Id, Series>,
    /// The namespaces in which the last recording left something out.
    incomplete: BTreeSet<Box<str>>,
}

struct Series {
    /// `key=value,key=value`.
    labels: Box<str>,
    last_round: usize,
    /// Cores and bytes, at the index `round % HISTORY_POINTS`. Negative where there is no measurement.
    points: Box<[[f32; 2]; HISTORY_POINTS]>,
}

const MISSING: [f32; 2] = [-1.0; 2];

impl History {
    /// Adds one point for each running object that is measured.
    pub fn record<'a>(
        &mut self,
        now: Timestamp,
        objects: impl Iterator<Item = (&'a ObjectMeta, Option<Usage>)>,
    ) {
        self.round += 1;
        self.times.push_back(now);
        self.times
            .drain(..self.times.len().saturating_sub(HISTORY_POINTS));
        self.incomplete.clear();
        let (round, index) = (self.round, self.round % HISTORY_POINTS);
        for series in self.series.values_mut() {
            series.points[index] = MISSING;
        }
        let (mut in_use, mut new) = (BTreeSet::new(), Vec::new());
        for (meta, usage) in objects {
            let namespace = meta.namespace.as_deref().unwrap_or_default();
            in_use.insert(namespace);
            let Some(usage) = usage else { continue };
            let id: Id = (namespace.into(), meta.name.as_deref().unwrap_or_default().into());
            let point = [usage.cpu_nanocores as f32 / 1e9, usage.memory_bytes as f32];
            match (joined_labels(meta), self.series.get_mut(&id)) {
                (None, _) => _ = self.incomplete.insert(id.0),
                (Some(labels), Some(series)) => {
                    (series.labels, series.last_round, series.points[index]) = (labels, round, point);
                }
                (Some(labels), None) => new.push((id, labels, point)),
            }
        }
        // A namespace without pods may be deleted, and its name given to another tenant.
        self.series.retain(|(namespace, _), series| {
            in_use.contains(&**namespace) && round - series.last_round < HISTORY_POINTS
        });
        self.admit(new);
    }

    fn admit(&mut self, mut new: Vec<(Id, Box<str>, [f32; 2])>) {
        let mut used: usize = self.series.iter().map(|(id, old)| cost(id, &old.labels)).sum();
        let wanted: usize = new.iter().map(|(id, labels, _)| cost(id, labels)).sum();
        if used + wanted > HISTORY_BYTES_MAX {
            let mut by_age: Vec<_> = self
                .series
                .iter()
                .map(|(id, old)| (old.last_round, id.clone()))
                .collect();
            by_age.sort_by_key(|(round, (namespace, _))| (*round, namespace.is_empty()));
            let for_nodes = new.iter().filter(|(id, ..)| id.0.is_empty());
            let for_nodes: usize = for_nodes.map(|(id, labels, _)| cost(id, labels)).sum();
            for (round, id) in by_age {
                // A running pod gives way only to a node, or if labels have grown past the budget.
                let is_running = round == self.round;
                if used + if is_running { for_nodes } else { wanted } <= HISTORY_BYTES_MAX {
                    break;
                }
                used -= self.series.remove(&id).map_or(0, |old| cost(&id, &old.labels));
                if is_running {
                    self.incomplete.insert(id.0);
                }
            }
        }
        new.sort_by(|a, b| a.0.cmp(&b.0));
        for (id, labels, point) in new {
            if used + cost(&id, &labels) > HISTORY_BYTES_MAX {
                self.incomplete.insert(id.0);
                continue;
            }
            used += cost(&id, &labels);
            let (last_round, mut points) = (self.round, Box::new([MISSING; HISTORY_POINTS]));
            points[last_round % HISTORY_POINTS] = point;
            self.series.insert(
                id,
                Series {
                    labels,
                    last_round,
                    points,
                },
            );
        }
    }

    /// The total of the selected nodes or pods at each time at which one of them was measured.
    pub fn render(&self, resource: Resource, namespace: Option<&str>, selection: &Selection) -> Value {
        let in_scope = |own: &str| match resource {
            Resource::Nodes => own.is_empty(),
            Resource::Pods => !own.is_empty() && namespace.is_none_or(|wanted| wanted == own),
        };
        let mut totals = [None::<[f64; 2]>; HISTORY_POINTS];
        for ((namespace, name), series) in self.series.iter().filter(|(id, _)| in_scope(&id.0)) {
            let label = |key: &str| {
                let mut pairs = series.labels.split(',');
                pairs.find_map(|pair| pair.strip_prefix(key)?.strip_prefix('='))
            };
            if !selection.matches(namespace, name, label) {
                continue;
            }
            for (total, [cpu, memory]) in totals.iter_mut().zip(*series.points) {
                if memory >= 0.0 {
                    let sum = total.get_or_insert_default();
                    *sum = [sum[0] + f64::from(cpu), sum[1] + f64::from(memory)];
                }
            }
        }
        let rounds = self.round + 1 - self.times.len()..;
        let samples = rounds.zip(&self.times).filter_map(|(round, time)| {
            let [cpu, memory] = totals[round % HISTORY_POINTS]?;
            Some(json!({"time": time.as_millisecond(), "cpu": (cpu * 1e6).round() / 1e6, "memory": memory as u64}))
        });
        json!({
            "apiVersion": "metrics.keelson.io/v1alpha1",
            "kind": "UsageHistory",
            "complete": !self.incomplete.iter().any(|own| in_scope(own)),
            "samples": samples.collect::<Vec<_>>(),
        })
    }
}

fn cost((namespace, name): &Id, labels: &str) -> usize {
    SERIES_OVERHEAD_BYTES
        + size_of::<[[f32; 2]; HISTORY_POINTS]>()
        + namespace.len()
        + name.len()
        + labels.len()
}

/// `None` if they are too long to keep.
fn joined_labels(meta: &ObjectMeta) -> Option<Box<str>> {
    let pairs = || meta.labels.iter().flatten();
    let bytes: usize = pairs().map(|(key, value)| key.len() + value.len() + 2).sum();
    let join = || {
        pairs()
            .map(|(key, value)| format!("{key}={value}"))
            .collect::<Vec<_>>()
            .join(",")
    };
    (bytes <= HISTORY_LABEL_BYTES_MAX).then(|| join().into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::route::{GROUP, Route};

    fn meta(namespace: &str, name: &str, app: &str) -> ObjectMeta {
        ObjectMeta {
            namespace: Some(namespace.to_owned()).filter(|name| !name.is_empty()),
            name: Some(name.to_owned()),
            labels: Some([("app".to_owned(), app.to_owned())].into()),
            ..ObjectMeta::default()
        }
    }

    /// Records one byte of memory for each object.
    fn record(history: &mut History, objects: &[ObjectMeta]) {
        let time = Timestamp::constant(history.round as i64, 0);
        let usage = Usage {
            time,
            window: jiff::SignedDuration::ZERO,
            cpu_nanocores: 250_000_000,
            memory_bytes: 1,
        };
        history.record(time, objects.iter().map(|meta| (meta, Some(usage))));
    }

    fn get(history: &History, path: &str) -> Value {
        let uri = format!("/apis/{GROUP}/v1beta1/{path}").parse().unwrap();
        let route = Route::parse(&uri).unwrap();
        history.render(route.resource, route.namespace, &route.selection().unwrap())
    }

    fn memory(history: &History, path: &str) -> Vec<u64> {
        let body = get(history, path);
        let samples = body["samples"].as_array().unwrap().iter();
        samples.map(|sample| sample["memory"].as_u64().unwrap()).collect()
    }

    #[test]
    fn sums_only_what_the_request_selects_including_deleted_pods() {
        let [node, old, new, other, foreign] = [
            meta("", "n", "web"),
            meta("a", "old", "web"),
            meta("a", "new", "web"),
            meta("a", "db", "db"),
            meta("b", "old", "web"),
        ];
        let mut history = History::default();
        record(&mut history, &[node.clone(), old.clone(), foreign.clone()]);
        record(&mut history, &[node.clone(), old, new.clone(), foreign.clone()]);
        record(&mut history, &[node, new, other, foreign]);
        assert_eq!(memory(&history, "nodes"), [1, 1, 1]);
        assert_eq!(memory(&history, "pods"), [2, 3, 3]);
        assert_eq!(
            memory(&history, "namespaces/a/pods?labelSelector=app%3Dweb"),
            [1, 2, 1]
        );
        assert_eq!(
            memory(&history, "namespaces/a/pods?fieldSelector=metadata.name%3Dold"),
            [1, 1]
        );
        assert_eq!(memory(&history, "namespaces/c/pods"), [0; 0]);
        assert_eq!(
            get(&history, "namespaces/a/pods/db")["samples"],
            json!([{"time": 2000, "cpu": 0.25, "memory": 1}])
        );
    }

    #[test]
    fn forgets_old_points_and_empty_namespaces() {
        let mut history = History::default();
        record(&mut history, &[meta("a", "old", ""), meta("b", "p", "")]);
        record(&mut history, &[meta("a", "new", "")]);
        assert_eq!(memory(&history, "namespaces/b/pods"), [0; 0]);
        for _ in 0..HISTORY_POINTS {
            record(&mut history, &[meta("a", "new", "")]);
        }
        assert_eq!(memory(&history, "pods"), [1; HISTORY_POINTS]);
        assert_eq!(get(&history, "pods")["samples"][0]["time"], 2000);
        assert_eq!(history.series.len(), 1);
    }

    #[test]
    fn stays_within_its_budget_and_reports_what_it_left_out() {
        let flood = |round, count| (0..count).map(move |index| meta("a", &format!("{round}-{index}"), ""));
        let steady = [
            meta("b", "p", ""),
            meta("c", "p", &"x".repeat(HISTORY_LABEL_BYTES_MAX)),
        ];
        let mut history = History::default();
        record(&mut history, &steady);
        for round in 0..2 {
            record(
                &mut history,
                &flood(round, 20_000).chain(steady.clone()).collect::<Vec<_>>(),
            );
        }
        let late_node = [meta("", "n", &"x".repeat(1000))];
        record(
            &mut history,
            &flood(1, 20_000)
                .chain(steady.clone())
                .chain(late_node)
                .collect::<Vec<_>>(),
        );
        let used: usize = history
            .series
            .iter()
            .map(|(id, series)| cost(id, &series.labels))
            .sum();
        assert!(used <= HISTORY_BYTES_MAX && history.series.len() > 10_000);
        assert_eq!(memory(&history, "namespaces/b/pods"), [1; 4]);
        assert_eq!(memory(&history, "nodes"), [1]);
        let complete =
            ["a", "b", "c"].map(|name| get(&history, &format!("namespaces/{name}/pods"))["complete"].take());
        assert_eq!(complete, [false, true, false]);
    }
}
