//! Parses a kubelet's `/metrics/resource`.

use std::collections::BTreeMap;

use jiff::Timestamp;
use keelson_client::Key;
use keelson_machinery::names::{is_dns1123_label, is_dns1123_subdomain};

use crate::limits::CONTAINERS_MAX;

/// 1970 to 2200. Go clients reject a whole list for one earlier year or one window of more than 292 years.
const TIMES_MS: std::ops::Range<i64> = 0..7_258_118_400_000;

/// A value for a node and for each container on it.
#[derive(Debug, Default, PartialEq)]
pub struct PerNode<T> {
    pub node: T,
    /// By pod, then by container name.
    pub pods: BTreeMap<Key, BTreeMap<String, T>>,
}

/// The counters of a node or container at one time.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Sample {
    pub time: Timestamp,
    pub cpu_s: Option<f64>,
    pub memory_bytes: Option<f64>,
    pub started: Option<Timestamp>,
}

/// Skips unknown series, malformed lines and containers over the limit. `now` is the time of lines without a timestamp.
pub fn parse(text: &str, now: Timestamp) -> PerNode<Sample> {
    let (mut samples, mut room) = (PerNode::default(), CONTAINERS_MAX);
    for line in text.lines() {
        add_line(&mut samples, &mut room, line, now);
    }
    samples
}

fn add_line(samples: &mut PerNode<Sample>, room: &mut usize, line: &str, now: Timestamp) -> Option<()> {
    // The label values are Kubernetes names, which contain no space, comma or escape.
    let mut words = line.split_ascii_whitespace();
    let series = words.next()?;
    let value = words
        .next()?
        .parse()
        .ok()
        .filter(|value: &f64| value.is_finite() && *value >= 0.0)?;
    let time = match words.next() {
        Some(millis) => timestamp(millis.parse().ok()?)?,
        None => now,
    };
    let (name, labels) = series
        .trim_end_matches('}')
        .split_once('{')
        .unwrap_or((series, ""));
    let label = |key: &str| {
        labels
            .split(',')
            .find_map(|pair| pair.strip_prefix(key)?.strip_prefix("=\"")?.strip_suffix('"'))
    };
    let (scope, metric) = name.split_once('_')?;
    let set: fn(&mut Sample, f64, Timestamp) = match metric {
        "cpu_usage_seconds_total" => |sample, value, time| (sample.cpu_s, sample.time) = (Some(value), time),
        "memory_working_set_bytes" => |sample, value, _| sample.memory_bytes = Some(value),
        "start_time_seconds" => |sample, value, _| sample.started = timestamp((value * 1e3) as i64),
        _ => return None,
    };
    let sample = match scope {
        "node" => &mut samples.node,
        "container" => {
            let (namespace, name, container) = (label("namespace")?, label("pod")?, label("container")?);
            let pod = Key::new(namespace, name);
            if !samples
                .pods
                .get(&pod)
                .is_some_and(|known| known.contains_key(container))
            {
                let is_label = |text| is_dns1123_label(text).is_empty();
                if *room == 0
                    || !is_label(namespace)
                    || !is_label(container)
                    || !is_dns1123_subdomain(name).is_empty()
                {
                    return None;
                }
                *room -= 1;
            }
            samples
                .pods
                .entry(pod)
                .or_default()
                .entry(container.to_owned())
                .or_default()
        }
        _ => return None,
    };
    set(sample, value, time);
    Some(())
}

fn timestamp(ms: i64) -> Option<Timestamp> {
    Timestamp::from_millisecond(ms)
        .ok()
        .filter(|_| TIMES_MS.contains(&ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_exponents_timestamps_and_labels_in_any_order() {
        let text = r#"# TYPE container_cpu_usage_seconds_total counter
container_cpu_usage_seconds_total{container="c",namespace="n",pod="p"} 1.5 20000
container_memory_working_set_bytes{pod="p",namespace="n",container="c"} 1.048576e+06 20000
container_start_time_seconds{container="c",namespace="n",pod="p"} 7
pod_cpu_usage_seconds_total{namespace="n",pod="p"} 9 20000
node_cpu_usage_seconds_total 3"#;
        let samples = parse(text, Timestamp::constant(21, 0));
        let expected = Sample {
            time: Timestamp::constant(20, 0),
            cpu_s: Some(1.5),
            memory_bytes: Some(1048576.0),
            started: Some(Timestamp::constant(7, 0)),
        };
        assert_eq!(samples.pods[&Key::new("n", "p")]["c"], expected);
        assert_eq!(
            (samples.node.cpu_s, samples.node.time.as_second()),
            (Some(3.0), 21)
        );
    }

    #[test]
    fn keeps_a_bounded_number_of_validly_named_containers() {
        let line = |pod: &str, container: &str| {
            format!(
                "container_cpu_usage_seconds_total{{container=\"{container}\",namespace=\"n\",pod=\"{pod}\"}} 1\n"
            )
        };
        let invalid = line("p", "\x1b[2J") + &line("p", &"c".repeat(64)) + &line(&"p".repeat(254), "c");
        assert_eq!(parse(&invalid, Timestamp::UNIX_EPOCH), PerNode::default());
        let many: String = (0..2 * CONTAINERS_MAX)
            .map(|number| line(&format!("p{number}"), "c"))
            .collect();
        let samples = parse(&(many + "node_cpu_usage_seconds_total 3"), Timestamp::UNIX_EPOCH);
        assert_eq!(
            (samples.pods.len(), samples.node.cpu_s),
            (CONTAINERS_MAX, Some(3.0))
        );
    }

    #[test]
    fn skips_times_that_clients_cannot_decode() {
        for ms in ["-99999999999999", "99999999999999"] {
            let text = format!("node_cpu_usage_seconds_total 1 {ms}");
            assert_eq!(parse(&text, Timestamp::UNIX_EPOCH), PerNode::default(), "{ms}");
        }
    }

    #[test]
    fn skips_malformed_lines() {
        for rest in ["", "NaN", "+Inf", "-1", "1 soon", "1 9000000000000000000"] {
            let text = format!(
                "node_cpu_usage_seconds_total {rest}\ncontainer_cpu_usage_seconds_total{{pod=\"p\" 1"
            );
            assert_eq!(parse(&text, Timestamp::UNIX_EPOCH), PerNode::default(), "{rest}");
        }
    }
}
