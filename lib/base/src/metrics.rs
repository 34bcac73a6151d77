//! The process's metrics, exposed as Prometheus text or protobuf.
//!
//! A thin face on `prometheus-client`: what it adds is the content type, the process's own figures, and one place
//! to change the exposition.

mod process;
mod protobuf;

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Response, header};
use http_body_util::Full;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::histogram::{Histogram, NativeHistogramConfig};
use prometheus_client::registry::{Metric, Registry as Inner};

/// Content type of what `render` gives.
pub const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// A native histogram that would have more buckets halves its resolution.
const NATIVE_BUCKETS_MAX: usize = 160;

/// A histogram with these classic buckets, and native ones that are at most 10% wide, as upstream's.
pub fn histogram(buckets: impl IntoIterator<Item = f64>) -> Histogram {
    let native = NativeHistogramConfig::new(1.1).max_buckets(NATIVE_BUCKETS_MAX);
    Histogram::new_classic_and_native(buckets, native)
}

/// A value that is computed for one scrape. It is a counter if its name ends in `_total`, and otherwise a gauge.
#[derive(Clone, Debug)]
pub struct Sample {
    name: String,
    help: &'static str,
    labels: Vec<(String, String)>,
    value: f64,
}

impl Sample {
    pub fn new(name: &str, labels: &[(&str, &str)], value: f64) -> Self {
        let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        Self {
            name: name.to_owned(),
            help: "",
            labels: labels.iter().map(owned).collect(),
            value,
        }
    }
}

/// Metrics of one process; clones share them.
#[derive(Clone, Default)]
pub struct Registry {
    /// Guards registration against rendering; held for the length of either, never across an await.
    inner: Arc<Mutex<Inner>>,
}

impl std::fmt::Debug for Registry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Registry")
    }
}

impl Registry {
    /// Adds a metric; counters get `_total` appended when rendered.
    pub fn register(&self, name: &str, help: &str, metric: impl Metric) {
        self.lock().register(name, help, metric);
    }

    /// What was registered, as text.
    pub fn render_registered(&self) -> String {
        let mut text = String::new();
        if encode(&mut text, &self.lock()).is_err() {
            tracing::error!("cannot encode metrics");
        }
        text
    }

    /// The same with the process's own figures.
    pub fn render(&self) -> String {
        let text = self.render_registered();
        let own = process::render();
        match text.strip_suffix("# EOF\n") {
            Some(body) => format!("{body}{own}# EOF\n"),
            None => text + &own,
        }
    }

    /// The series of [`Self::render`] and `extra`, if the request prefers protobuf. Only that format has native histograms.
    pub fn respond_in_protobuf(
        &self,
        request: &HeaderMap,
        extra: &[Sample],
    ) -> Option<Response<Full<Bytes>>> {
        let accept = request.get(header::ACCEPT)?.to_str().ok()?;
        if !protobuf::is_preferred(accept) {
            return None;
        }
        let samples = process::samples();
        let encoded = protobuf::encode(&self.lock(), samples.iter().chain(extra));
        let body = encoded
            .inspect_err(|_| tracing::error!("cannot encode metrics as protobuf; sending text"))
            .ok()?;
        let mut response = Response::new(Full::from(body));
        let content_type = HeaderValue::from_static(protobuf::CONTENT_TYPE);
        response.headers_mut().insert(header::CONTENT_TYPE, content_type);
        Some(response)
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Inner> {
        self.inner
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use prometheus_client::metrics::counter::Counter;

    #[test]
    fn a_counter_shows_its_value_before_the_end_mark() {
        let registry = Registry::default();
        let counter: Counter = Counter::default();
        registry.register("requests", "Requests served.", counter.clone());
        counter.inc();
        let text = registry.render();
        assert!(text.contains("requests_total 1\n"), "{text}");
        for own in [
            "resident_memory_bytes",
            "start_time_seconds",
            "open_fds",
            "max_fds",
        ] {
            assert!(text.contains(&format!("\nprocess_{own} ")), "{own}: {text}");
        }
        assert!(text.ends_with("# EOF\n"), "{text}");
    }

    #[tokio::test]
    async fn counts_unfinished_tasks() {
        assert!(Registry::default().render().contains("\nkeelson_tasks 0\n"));
        tokio::spawn(std::future::pending::<()>());
        assert!(Registry::default().render().contains("\nkeelson_tasks 1\n"));
    }
}
