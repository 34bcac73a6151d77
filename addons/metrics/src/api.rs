//! The request handler: joins cached nodes and pods with their readings.

use http::request::Parts;
use http::{Method, header};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Pod};
use keelson_client::{Informer, Key};
use keelson_machinery::Status;
use keelson_serving::{Attributes, Reply, Routes, ok_response};

use crate::render::{self, Measured};
use crate::route::{Resource, Route};
use crate::scrape::Readings;

pub struct MetricsApi {
    pub nodes: Informer<Node>,
    pub pods: Informer<Pod>,
    pub readings: Readings,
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
        let (selects, readings) = (route.filter()?, self.readings.read());
        match route.resource {
            Resource::Nodes => {
                let nodes = self.nodes.list();
                let selected = nodes
                    .iter()
                    .map(|node| &node.metadata)
                    .filter(|meta| selects(meta));
                let measured = selected
                    .filter_map(|meta| Measured::node(meta, &readings.get(meta.name.as_ref()?)?.node));
                body(route, request, measured.collect())
            }
            Resource::Pods => {
                let pods = route
                    .namespace
                    .map_or_else(|| self.pods.list(), |name| self.pods.list_namespace(name));
                let measured = pods
                    .iter()
                    .filter(|pod| selects(&pod.metadata))
                    .filter_map(|pod| {
                        // Only the pod's own node may report its usage.
                        let node = readings.get(pod.spec.as_ref()?.node_name.as_ref()?)?;
                        Measured::pod(&pod.metadata, node.pods.get(&Key::of(&**pod))?)
                    });
                body(route, request, measured.collect())
            }
        }
    }
}

fn body(route: &Route, request: &Parts, found: Vec<Measured>) -> Result<String, Status> {
    let (resource, now) = (route.resource, Timestamp::now());
    match (route.name, found.first()) {
        (Some(name), None) => Err(Status::not_found(&resource.qualified(), name)),
        _ if prefers_table(request) => {
            let include = route.parameter("includeObject");
            Ok(render::table(
                found.iter().map(|one| one.row(resource, &include, now)),
            ))
        }
        (Some(_), Some(one)) => Ok(one.object(resource, now).to_string()),
        (None, _) => Ok(render::list(
            resource,
            found.iter().map(|one| one.object(resource, now)),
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
