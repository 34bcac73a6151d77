//! Prometheus's protobuf format, with the same series as the text.

use std::collections::BTreeMap;

use prometheus_client::encoding::prometheus_protobuf::{self, prometheus_data_model as model};
use prometheus_client::registry::Registry;
use prost::Message;

use super::Sample;

pub(super) const CONTENT_TYPE: &str =
    "application/vnd.google.protobuf; proto=io.prometheus.client.MetricFamily; encoding=delimited";

/// Whether this format is the first of the clauses of `Accept` that have the highest quality.
pub(super) fn is_preferred(accept: &str) -> bool {
    crate::headers::accept_clauses(accept)
        .first()
        .is_some_and(|best| {
            let has = |wanted| best.split(';').any(|part| part.trim() == wanted);
            CONTENT_TYPE.split("; ").all(has)
        })
}

pub(super) fn encode<'a>(
    registry: &Registry,
    samples: impl Iterator<Item = &'a Sample>,
) -> Result<Vec<u8>, std::fmt::Error> {
    let mut families = prometheus_protobuf::encode(registry)?;
    families.retain(|family| !family.metric.is_empty());
    families.iter_mut().for_each(match_text);
    families.extend(group(samples));
    let encoded = families.iter().map(Message::encode_length_delimited_to_vec);
    Ok(encoded.collect::<Vec<_>>().concat())
}

/// Corrects what the library encodes differently in its two formats.
fn match_text(family: &mut model::MetricFamily) {
    // Counters that upstream names without `_total` are written as gauges, so that the text lacks the suffix.
    if family.r#type() == model::MetricType::Counter && family.metric[0].gauge.is_some() {
        family.name.truncate(family.name.len() - "_total".len());
        for metric in &mut family.metric {
            metric.counter = metric.gauge.take().map(|gauge| counter(gauge.value));
        }
    }
    // The library ends the classic buckets with the largest finite number.
    let histograms = family
        .metric
        .iter_mut()
        .filter_map(|metric| metric.histogram.as_mut());
    for last in histograms.filter_map(|histogram| histogram.bucket.last_mut()) {
        last.upper_bound = f64::INFINITY;
    }
}

fn group<'a>(samples: impl Iterator<Item = &'a Sample>) -> impl Iterator<Item = model::MetricFamily> {
    let mut families = BTreeMap::<String, model::MetricFamily>::new();
    for sample in samples {
        let (value, is_counter) = (sample.value, sample.name.ends_with("_total"));
        let family = families.entry(sample.name.clone()).or_default();
        (family.name, family.help) = (sample.name.clone(), sample.help.to_owned());
        family.set_type(match is_counter {
            true => model::MetricType::Counter,
            false => model::MetricType::Gauge,
        });
        let labels = sample.labels.iter().cloned();
        family.metric.push(model::Metric {
            label: labels
                .map(|(name, value)| model::LabelPair { name, value })
                .collect(),
            counter: is_counter.then(|| counter(value)),
            gauge: (!is_counter).then_some(model::Gauge { value }),
            ..Default::default()
        });
    }
    families.into_values()
}

fn counter(value: f64) -> model::Counter {
    model::Counter {
        value,
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn negotiates_by_quality() {
        let protobuf = CONTENT_TYPE.replace(' ', "");
        for (accept, expected) in [
            (
                format!("{protobuf};q=0.6,application/openmetrics-text;version=1.0.0;q=0.5"),
                true,
            ),
            (format!("text/plain;q=0.3, {CONTENT_TYPE}"), true),
            (format!("{protobuf};q=0.2,text/plain;version=0.0.4;q=0.3"), false),
            (format!("*/*,{protobuf}"), false),
            (format!("{protobuf};q=0"), false),
            (protobuf.replace("delimited", "text"), false),
            ("application/vnd.kubernetes.protobuf".into(), false),
            (String::new(), false),
        ] {
            assert_eq!(is_preferred(&accept), expected, "{accept}");
        }
    }

    #[test]
    fn native_histogram_is_bounded_and_keeps_classic_buckets() {
        let (mut registry, histogram) = (Registry::default(), super::super::histogram([1.0]));
        registry.register("seconds", "Durations", histogram.clone());
        let encoded = || {
            let bytes = encode(&registry, [].iter()).unwrap();
            let mut family = model::MetricFamily::decode_length_delimited(&*bytes).unwrap();
            family.metric.remove(0).histogram.unwrap()
        };
        histogram.observe(2.0);
        let one = encoded();
        assert_eq!((one.schema, one.positive_span[0].offset), (3, 8));
        let classic = one.bucket.iter().map(|it| (it.upper_bound, it.cumulative_count));
        assert_eq!(Vec::from_iter(classic), [(1.0, 0), (f64::INFINITY, 1)]);
        (0..1000).for_each(|power| histogram.observe(1.1_f64.powi(power)));
        let many = encoded();
        let counts = many.positive_delta.iter().scan(0, |count, delta| {
            *count += delta;
            Some(*count)
        });
        let used = Vec::from_iter(counts.filter(|count| *count > 0));
        assert!(used.len() <= super::super::NATIVE_BUCKETS_MAX, "{}", used.len());
        assert_eq!(used.iter().sum::<i64>(), 1001);
    }
}
