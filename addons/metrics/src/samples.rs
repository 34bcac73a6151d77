//! Parses a kubelet's `/metrics/resource`.

use std::collections::BTreeMap;

use jiff::Timestamp;
use keelson_client::Key;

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

/// Skips unknown series and malformed lines. `now` is the time of lines without a timestamp.
pub fn parse(text: &str, now: Timestamp) -> PerNode<Sample> {
    let mut samples = PerNode::default();
    for line in text.lines() {
        add_line(&mut samples, line, now);
    }
    samples
}

fn add_line(samples: &mut PerNode<Sample>, line: &str, now: Timestamp) -> Option<()> {
    // The label values are Kubernetes names, which contain no space, comma or escape.
    let mut words = line.split_ascii_whitespace();
    let series = words.next()?;
    let value = words
        .next()?
        .parse()
        .ok()
        .filter(|value: &f64| value.is_finite() && *value >= 0.0)?;
    let time = match words.next() {
        Some(millis) => Timestamp::from_millisecond(millis.parse().ok()?).ok()?,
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
        "start_time_seconds" => {
            |sample, value, _| sample.started = Timestamp::from_millisecond((value * 1e3) as i64).ok()
        }
        _ => return None,
    };
    let sample = match scope {
        "node" => &mut samples.node,
        "container" => {
            let (pod, container) = (Key::new(label("namespace")?, label("pod")?), label("container")?);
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
    fn skips_malformed_lines() {
        for rest in ["", "NaN", "+Inf", "-1", "1 soon", "1 9000000000000000000"] {
            let text = format!(
                "node_cpu_usage_seconds_total {rest}\ncontainer_cpu_usage_seconds_total{{pod=\"p\" 1"
            );
            assert_eq!(parse(&text, Timestamp::UNIX_EPOCH), PerNode::default(), "{rest}");
        }
    }
}
