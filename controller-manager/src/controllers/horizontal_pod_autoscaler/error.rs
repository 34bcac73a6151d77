//! Why an autoscaler cannot read its target or a metric. The texts appear in conditions and events, and are upstream's.

const UNKNOWN_RESOURCE: &str = "the server could not find the requested resource";

/// Why a request for a scale or a metric has no usable response.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum RequestError {
    #[error("{UNKNOWN_RESOURCE}")]
    UnknownResource,
    #[error("{UNKNOWN_RESOURCE} (get pods.metrics.k8s.io)")]
    NoResourceApi,
    #[error("no custom metrics API (custom.metrics.k8s.io) registered")]
    NoCustomApi,
    #[error("no known available metric versions found for custom.metrics.k8s.io")]
    NoCustomVersion,
    #[error("no matches for kind \"{kind}\" in group \"{group}\"")]
    UnknownKind { kind: String, group: String },
    #[error(
        "unable to map kind {kind}.{group} to resource: no matches for kind \"{kind}\" in group \"{group}\""
    )]
    UnmappedKind { kind: String, group: String },
    #[error("the custom metrics API server returned {0} results when we asked for exactly one")]
    NotOneResult(usize),
    /// The server's message, or any other error with its causes.
    #[error("{0}")]
    Other(String),
}

impl From<kube::Error> for RequestError {
    fn from(error: kube::Error) -> Self {
        match &error {
            // An unknown API group gives plain text, which client-go words this way.
            kube::Error::Api(status) if status.code == 404 && status.reason != "NotFound" => {
                Self::UnknownResource
            }
            kube::Error::Api(status) if status.message == UNKNOWN_RESOURCE => Self::UnknownResource,
            kube::Error::Api(status) => Self::Other(status.message.clone()),
            other => Self::Other(keelson_base::error::chain(other)),
        }
    }
}

/// Why a metrics API gives no value. An API is named `resource`, `custom` or `external`.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum FetchError {
    #[error("unable to fetch metrics from {0} metrics API: {1}")]
    Request(&'static str, RequestError),
    #[error(transparent)]
    Discovery(RequestError),
    #[error("no metrics returned from {0} metrics API")]
    Empty(&'static str),
    #[error("invalid metric value {0:?}: {1}")]
    Value(String, String),
    #[error("{0}")]
    Selector(String),
}

/// Why metrics yield no replica count.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum MetricError {
    #[error("unable to get {0}: {1}")]
    Fetch(String, FetchError),
    #[error("unable to get metric {0}/{1}")]
    FetchOfObject(String, FetchError),
    #[error("failed to get {0} {1}: {2}")]
    Resource(String, &'static str, Box<MetricError>),
    #[error("unknown metric source type {0:?}")]
    UnknownType(String),
    #[error("only the first {0} metrics are read")]
    TooMany(usize),
    #[error("no metrics are specified")]
    NoMetrics,
    #[error("invalid metrics ({failed} invalid out of {all}), first error is: {first}")]
    Invalid {
        failed: usize,
        all: usize,
        first: String,
    },
    #[error(
        "invalid resource metric source: neither an average utilization target nor an average value (usage) \
         target was set"
    )]
    NoUsageTarget,
    #[error("invalid {0} metric source: neither a value target nor an average value target was set")]
    NoValueTarget(&'static str),
    #[error("no pods returned by selector while calculating replica count")]
    NoPods,
    #[error("unable to calculate ready pods: no pods returned by selector while calculating replica count")]
    NoPodsToCount,
    #[error("did not receive metrics for targeted pods (pods might be unready)")]
    NoSamples,
    #[error("no metrics returned matched known pods")]
    NoKnownPods,
    #[error("missing pod-level request for {resource} in Pod {pod}")]
    NoPodRequest { resource: String, pod: String },
    #[error("missing request for {resource} in container {container} of Pod {pod}")]
    NoContainerRequest {
        resource: String,
        container: String,
        pod: String,
    },
    #[error("container {container} not found in Pod {pod}")]
    NoContainer { container: String, pod: String },
}
