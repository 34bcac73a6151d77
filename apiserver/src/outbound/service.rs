//! Resolves a Service port to an address: its cluster IP or a ready endpoint.

use std::sync::Arc;

use keelson_machinery::{GroupResource, ObjectReader, Status, Value, meta};
use rand::seq::IndexedRandom;

pub const SERVICES: GroupResource = GroupResource::new("", "services");
pub const SLICES: GroupResource = GroupResource::new("discovery.k8s.io", "endpointslices");

/// The label that ties an EndpointSlice to its Service.
pub(super) const SERVICE_NAME: &str = "kubernetes.io/service-name";

/// A port of a Service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Service {
    pub namespace: String,
    pub name: String,
    pub port: u16,
}

/// `HOST:PORT`: the cluster IP, or, where it is ours to choose, one of the endpoints that are ready.
///
/// # Errors
/// Why there is none.
pub fn resolve(reader: &dyn ObjectReader, wanted: &Service, by_endpoint: bool) -> Result<String, String> {
    let Service {
        namespace,
        name,
        port,
    } = wanted;
    let service = reader
        .get(&SERVICES, Some(namespace), name)
        .ok_or_else(|| Status::not_found(&SERVICES, name).message)?;
    let spec = &service["spec"];
    let kind = spec["type"].as_str().unwrap_or("ClusterIP");
    if kind == "ExternalName" {
        return match by_endpoint {
            true => Err(format!("unsupported service type {kind:?}")),
            false => Ok(authority(
                spec["externalName"].as_str().unwrap_or_default(),
                *port,
            )),
        };
    }
    let address = spec["clusterIP"].as_str().unwrap_or_default();
    if !by_endpoint && address == "None" {
        return Err("cannot route to service with ClusterIP \"None\"".to_owned());
    }
    let own = port_of(&service, *port)
        .ok_or_else(|| format!("no service port {port} found for service {name:?}"))?;
    if !by_endpoint {
        return Ok(authority(address, *port));
    }
    let slices = reader.list(&SLICES, Some(namespace));
    let ready = endpoints(&slices, name, own["name"].as_str().unwrap_or_default());
    match ready.choose(&mut rand::rng()) {
        Some((host, port)) => Ok(authority(host, *port)),
        None => Err(format!("no endpoints available for service {name:?}")),
    }
}

/// The port of a Service that has this number.
pub fn port_of(service: &Value, number: u16) -> Option<&Value> {
    let ports = service["spec"]["ports"].as_array();
    ports.into_iter().flatten().find(|port| port["port"] == number)
}

pub(super) fn authority(host: &str, port: u16) -> String {
    match host.contains(':') {
        true => format!("[{host}]:{port}"),
        false => format!("{host}:{port}"),
    }
}

/// The ready endpoints of a service's port, by the port's name.
pub fn endpoints(slices: &[Arc<Value>], service: &str, port: &str) -> Vec<(String, u16)> {
    let mut found = Vec::new();
    for slice in slices {
        if meta::label(slice, SERVICE_NAME) != Some(service) {
            continue;
        }
        let ports = slice["ports"].as_array().into_iter().flatten();
        let Some(number) = ports
            .filter(|one| one["name"].as_str().unwrap_or_default() == port)
            .find_map(|one| u16::try_from(one["port"].as_u64()?).ok())
        else {
            continue;
        };
        let endpoints = slice["endpoints"].as_array().into_iter().flatten();
        for endpoint in endpoints.filter(|endpoint| endpoint["conditions"]["ready"] != false) {
            if let Some(address) = endpoint["addresses"][0].as_str() {
                found.push((address.to_owned(), number));
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use serde_json::json;

    /// One Service and one slice of endpoints.
    struct Cluster(Value);

    impl ObjectReader for Cluster {
        fn get(&self, _: &GroupResource, _: Option<&str>, name: &str) -> Option<Arc<Value>> {
            (name == "s").then(|| Arc::new(json!({"spec": self.0})))
        }

        fn list(&self, _: &GroupResource, _: Option<&str>) -> Vec<Arc<Value>> {
            vec![Arc::new(json!({
                "metadata": {"labels": {"kubernetes.io/service-name": "s"}},
                "ports": [{"name": "https", "port": 8443}],
                "endpoints": [{"addresses": ["fd00::1"], "conditions": {"ready": true}}],
            }))]
        }

        fn generation(&self, _: &GroupResource) -> u64 {
            0
        }
    }

    #[test]
    fn services_lead_where_upstream_goes() {
        let ports = json!([{"name": "https", "port": 443}]);
        let normal = json!({"type": "ClusterIP", "clusterIP": "10.0.0.1", "ports": ports});
        let headless = json!({"type": "ClusterIP", "clusterIP": "None", "ports": ports});
        let outside = json!({"type": "ExternalName", "externalName": "a.example"});
        for (spec, name, port, by_endpoint, wanted) in [
            (&normal, "s", 443, false, Ok("10.0.0.1:443")),
            (&normal, "s", 443, true, Ok("[fd00::1]:8443")),
            (&headless, "s", 443, true, Ok("[fd00::1]:8443")),
            (&outside, "s", 444, false, Ok("a.example:444")),
            (
                &headless,
                "s",
                443,
                false,
                Err("cannot route to service with ClusterIP \"None\""),
            ),
            (
                &normal,
                "s",
                444,
                false,
                Err("no service port 444 found for service \"s\""),
            ),
            (
                &outside,
                "s",
                443,
                true,
                Err("unsupported service type \"ExternalName\""),
            ),
            (&normal, "t", 443, false, Err("services \"t\" not found")),
        ] {
            let service = Service {
                namespace: "ns".to_owned(),
                name: name.to_owned(),
                port,
            };
            let got = resolve(&Cluster(spec.clone()), &service, by_endpoint);
            assert_eq!(got.as_deref().map_err(String::as_str), wanted, "{spec}");
        }
    }
}
