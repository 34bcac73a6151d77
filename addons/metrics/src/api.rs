//! The request handler: joins cached nodes and pods with their readings.

use std::collections::HashMap;

use http::request::Parts;
use http::{Method, header};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Pod};
use keelson_client::{Informer, Key};
use keelson_machinery::Status;
use keelson_serving::{Attributes, Reply, Routes, ok_response};
use parking_lot::RwLock;

use crate::history::History;
use crate::render::{self, Measured};
use crate::route::{Resource, Route};
use crate::samples::PerNode;
use crate::scrape::Readings;
use crate::usage::Reading;

pub struct MetricsApi {
    pub nodes: Informer<Node>,
    pub pods: Informer<Pod>,
    pub readings: Readings,
    pub history: RwLock<History>,
}

impl Routes for MetricsApi {
    fn attributes(&self, request: &Parts) -> Option<Attributes> {
        Some(Route::parse(&request.uri)?.attributes())
    }

    fn respond(&self, request: &Parts) -> Option<Reply<'_>> {
        let body = match Route::parse(&request.uri) {
            Some(route) => self.read(&route, request),
            None => Ok(render::discovery(request.uri.path())?.to_string()),
        };
        Some(Box::pin(async { Ok(ok_response("application/json", body?)) }))
    }
}

impl MetricsApi {
    pub fn has_synced(&self) -> bool {
        self.nodes.has_synced() && self.pods.has_synced()
    }

    fn read(&self, route: &Route, request: &Parts) -> Result<String, Status> {
        if request.method != Method::GET {
            return Err(Status::method_not_allowed(
                "the server does not allow this method on the requested resource",
            ));
        }
        if !matches!(&*route.parameter("watch").to_lowercase(), "" | "false" | "0") {
            return Err(Status::method_not_supported(&route.resource.qualified(), "watch"));
        }
        if !self.has_synced() {
            return Err(Status::service_unavailable("nodes and pods are not loaded yet"));
        }
        let selection = route.selection()?;
        if route.parameter("history") == "true" {
            let history = self.history.read();
            return Ok(history
                .render(route.resource, route.namespace, &selection)
                .to_string());
        }
        let readings = self.readings.read();
        match route.resource {
            Resource::Nodes => {
                let nodes = self.nodes.list();
                let selected = nodes
                    .iter()
                    .filter(|node| selection.matches_object(&node.metadata));
                let measured = selected.filter_map(|node| measure_node(node, &readings));
                body(route, request, measured.collect())
            }
            Resource::Pods => {
                let pods = route
                    .namespace
                    .map_or_else(|| self.pods.list(), |name| self.pods.list_namespace(name));
                let selected = pods.iter().filter(|pod| selection.matches_object(&pod.metadata));
                let measured = selected.filter_map(|pod| measure_pod(pod, &readings));
                body(route, request, measured.collect())
            }
        }
    }

    /// Adds the current usage of all nodes and pods to the history.
    pub fn record_history(&self) {
        let (nodes, pods, readings) = (self.nodes.list(), self.pods.list(), self.readings.read());
        let nodes = nodes
            .iter()
            .map(|node| (&node.metadata, measure_node(node, &readings)));
        let pods = pods
            .iter()
            .map(|pod| (&pod.metadata, measure_pod(pod, &readings)));
        let usages = nodes
            .chain(pods)
            .map(|(meta, measured)| (meta, measured.map(|one| one.total())));
        self.history.write().record(Timestamp::now(), usages);
    }
}

type ByNode = HashMap<String, PerNode<Reading>>;

fn measure_node<'a>(node: &'a Node, readings: &ByNode) -> Option<Measured<'a>> {
    Measured::node(&node.metadata, &readings.get(node.metadata.name.as_ref()?)?.node)
}

/// Only the pod's own node may report its usage.
fn measure_pod<'a>(pod: &'a Pod, readings: &'a ByNode) -> Option<Measured<'a>> {
    let node = readings.get(pod.spec.as_ref()?.node_name.as_ref()?)?;
    Measured::pod(&pod.metadata, node.pods.get(&Key::of(pod))?)
}

fn body(route: &Route, request: &Parts, found: Vec<Measured>) -> Result<String, Status> {
    let (resource, now) = (route.resource, Timestamp::now());
    match (route.name, found.first()) {
        (Some(name), None) => Err(Status::not_found(&resource.qualified(), name)),
        _ if prefers_table(request) => {
            let include = route.parameter("includeObject");
            Ok(render::table(
                found.iter().map(|one| one.row(route, &include, now)),
            ))
        }
        (Some(_), Some(one)) => Ok(one.object(route, now).to_string()),
        (None, _) => Ok(render::list(
            route,
            found.iter().map(|one| one.object(route, now)),
        )),
    }
}

fn prefers_table(request: &Parts) -> bool {
    let accept = request
        .headers
        .get(header::ACCEPT)
        .and_then(|value| value.to_str().ok());
    let first = accept.unwrap_or_default().split(',').next().unwrap_or_default();
    ["as=Table", "v=v1"]
        .iter()
        .all(|wanted| first.split(';').any(|part| part.trim() == *wanted))
}
