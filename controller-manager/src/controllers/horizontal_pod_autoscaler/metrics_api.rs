//! Clients of the resource, custom and external metrics APIs.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v2::{CrossVersionObjectReference, MetricIdentifier};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as ApiQuantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{APIGroup, LabelSelector, ObjectMeta};
use keelson_client::path_segment;
use keelson_machinery::labels::Selector;
use keelson_machinery::quantity::Quantity;
use kube::Client;
use parking_lot::Mutex;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::error::{FetchError, RequestError};
use super::usage::{Sample, Subject};
use crate::{discovery, requests};

const CUSTOM: &str = "custom.metrics.k8s.io";
const EXTERNAL: &str = "/apis/external.metrics.k8s.io/v1beta1";
/// The supported versions of the custom metrics API.
const CUSTOM_VERSIONS: [&str; 2] = ["v1beta2", "v1beta1"];
/// The window of a sample that states none.
const WINDOW_S: i64 = 60;

#[derive(Deserialize)]
struct List<T> {
    #[serde(default = "Vec::new")]
    items: Vec<T>,
}

/// The resource usage of one pod.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct PodMetrics {
    metadata: ObjectMeta,
    timestamp: Timestamp,
    window: String,
    containers: Vec<ContainerMetrics>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ContainerMetrics {
    name: String,
    usage: BTreeMap<String, ApiQuantity>,
}

/// A value of the custom or the external metrics API. Taking a missing value for zero would remove pods, so it fails.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct MetricValue {
    described_object: Described,
    timestamp: Timestamp,
    window_seconds: Option<i64>,
    value: ApiQuantity,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Described {
    name: String,
}

impl PodMetrics {
    /// The pod's name and its usage of the subject; `None` if any part is missing.
    pub fn sample(&self, subject: Subject<'_>) -> Option<(String, Sample)> {
        let (mut milli, mut is_measured) = (0, false);
        let counted =
            |container: &&ContainerMetrics| subject.container.is_none_or(|only| only == container.name);
        for container in self.containers.iter().filter(counted) {
            let usage = Quantity::parse(&container.usage.get(subject.resource)?.0).ok()?;
            milli = usage.milli_value().saturating_add(milli);
            is_measured = true;
        }
        if !is_measured {
            return None;
        }
        let window = crate::duration::parse(&self.window).unwrap_or_default();
        let sample = Sample {
            milli,
            at: self.timestamp,
            window_s: i64::try_from(window.as_secs()).unwrap_or(0),
        };
        Some((self.metadata.name.clone()?, sample))
    }
}

/// The resource usage of the selected pods.
pub async fn resources(
    client: &Client,
    namespace: &str,
    selector: &str,
) -> Result<Vec<PodMetrics>, FetchError> {
    let path = format!("/apis/metrics.k8s.io/v1beta1/namespaces/{namespace}/pods");
    let items = list(client, &path, &[("labelSelector", selector)]).await;
    let items = items.map_err(|error| match error {
        // client-go names the request if the response is not a Status.
        RequestError::UnknownResource => FetchError::Request("resource", RequestError::NoResourceApi),
        error => FetchError::Request("resource", error),
    })?;
    some(items, "resource")
}

/// A metric of the selected pods, by pod name.
pub async fn pods(
    client: &Client,
    namespace: &str,
    selector: &str,
    metric: &MetricIdentifier,
) -> Result<BTreeMap<String, Sample>, FetchError> {
    let items = custom(
        client,
        &format!("namespaces/{namespace}/pods/*"),
        Some(selector),
        metric,
    )
    .await?;
    let mut samples = BTreeMap::new();
    for item in some(items, "custom")? {
        let sample = Sample {
            milli: milli(&item.value)?,
            at: item.timestamp,
            window_s: item.window_seconds.unwrap_or(WINDOW_S),
        };
        samples.insert(item.described_object.name, sample);
    }
    Ok(samples)
}

/// A metric of one object, in thousandths.
pub async fn object(
    client: &Client,
    namespace: &str,
    object: &CrossVersionObjectReference,
    metric: &MetricIdentifier,
) -> Result<i64, FetchError> {
    let group = discovery::group_of(object.api_version.as_deref().unwrap_or_default());
    let place = if (group, object.kind.as_str()) == ("", "Namespace") {
        // Only the autoscaler's own namespace can be described.
        format!("namespaces/{namespace}/metrics")
    } else {
        let resource = resource(client, group, &object.kind).await?;
        format!("namespaces/{namespace}/{resource}/{}", path_segment(&object.name))
    };
    let items = custom(client, &place, None, metric).await?;
    match items.as_slice() {
        [one] => milli(&one.value),
        several => Err(FetchError::Request(
            "custom",
            RequestError::NotOneResult(several.len()),
        )),
    }
}

/// The sum of an external metric's values, in thousandths.
pub async fn external(
    client: &Client,
    namespace: &str,
    metric: &MetricIdentifier,
) -> Result<i64, FetchError> {
    let path = format!("{EXTERNAL}/namespaces/{namespace}/{}", path_segment(&metric.name));
    let selector = selector_text(metric.selector.as_ref())?;
    let items: Vec<MetricValue> = list(client, &path, &[("labelSelector", &selector)])
        .await
        .map_err(|error| FetchError::Request("external", error))?;
    let mut sum = 0i64;
    for item in some(items, "external")? {
        sum = sum.saturating_add(milli(&item.value)?);
    }
    Ok(sum)
}

async fn custom(
    client: &Client,
    place: &str,
    selector: Option<&str>,
    metric: &MetricIdentifier,
) -> Result<Vec<MetricValue>, FetchError> {
    let metrics = selector_text(metric.selector.as_ref())?;
    let mut query = vec![("metricLabelSelector", metrics.as_str())];
    query.extend(selector.map(|selector| ("labelSelector", selector)));
    let request = async {
        let version = custom_version(client).await?;
        let path = format!("/apis/{CUSTOM}/{version}/{place}/{}", path_segment(&metric.name));
        list(client, &path, &query).await
    };
    request
        .await
        .map_err(|error| FetchError::Request("custom", error))
}

/// The server's preferred version if it is supported, or else another supported one.
async fn custom_version(client: &Client) -> Result<String, RequestError> {
    let group: APIGroup = match requests::get(client, &format!("/apis/{CUSTOM}"), requests::JSON).await {
        Ok(group) => group,
        Err(kube::Error::Api(status)) if status.code == 404 => return Err(RequestError::NoCustomApi),
        Err(error) => return Err(error.into()),
    };
    let offered = group.preferred_version.into_iter().chain(group.versions);
    let mut understood = offered.filter(|one| CUSTOM_VERSIONS.contains(&one.version.as_str()));
    let version = understood.next().map(|one| one.version);
    version.ok_or(RequestError::NoCustomVersion)
}

/// Caches the results of `resource` by group and kind. It is bounded by the number of kinds in the cluster.
static RESOURCES: Mutex<BTreeMap<(String, String), String>> = Mutex::new(BTreeMap::new());

/// "ingresses.networking.k8s.io" for its kind.
async fn resource(client: &Client, group: &str, kind: &str) -> Result<String, FetchError> {
    let key = (group.to_owned(), kind.to_owned());
    let known = RESOURCES.lock().get(&key).cloned();
    if let Some(known) = known {
        return Ok(known);
    }
    let found = discovery::fetch(client)
        .await
        .map_err(|error| FetchError::Discovery(error.into()))?;
    let mut resources = found.resources.into_iter();
    let resource = resources.find(|resource| resource.group == group && resource.has_kind(kind));
    let plural = resource.map(|resource| resource.plural);
    let plural = plural.ok_or_else(|| {
        let (kind, group) = (kind.to_owned(), group.to_owned());
        FetchError::Request("custom", RequestError::UnmappedKind { kind, group })
    })?;
    let resource = match group {
        "" => plural,
        group => format!("{plural}.{group}"),
    };
    RESOURCES.lock().insert(key, resource.clone());
    Ok(resource)
}

async fn list<T: DeserializeOwned>(
    client: &Client,
    path: &str,
    query: &[(&str, &str)],
) -> Result<Vec<T>, RequestError> {
    let given = query.iter().filter(|(_, value)| !value.is_empty());
    let query = form_urlencoded::Serializer::new(String::new())
        .extend_pairs(given)
        .finish();
    let list = requests::get::<List<T>>(client, &format!("{path}?{query}"), requests::JSON).await?;
    Ok(list.items)
}

fn some<T>(items: Vec<T>, api: &'static str) -> Result<Vec<T>, FetchError> {
    match items.is_empty() {
        true => Err(FetchError::Empty(api)),
        false => Ok(items),
    }
}

fn milli(ApiQuantity(value): &ApiQuantity) -> Result<i64, FetchError> {
    let quantity = Quantity::parse(value).map_err(|why| FetchError::Value(value.clone(), why))?;
    Ok(quantity.milli_value())
}

fn selector_text(selector: Option<&LabelSelector>) -> Result<String, FetchError> {
    let Some(selector) = selector else {
        return Ok(String::new());
    };
    let selector = serde_json::to_value(selector).map_err(|error| FetchError::Selector(error.to_string()))?;
    Ok(Selector::from_label_selector(&selector)
        .map_err(FetchError::Selector)?
        .to_string())
}
