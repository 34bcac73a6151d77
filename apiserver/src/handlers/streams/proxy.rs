//! The `proxy` subresource of pods, services and nodes: `[scheme:]name[:port]` and a path.

use std::net::{IpAddr, SocketAddr};

use keelson_base::dial;
use keelson_machinery::{GroupResource, ObjectReader, Status, Value};
use keelson_streams::{Backend, Tls};
use rand::seq::IndexedRandom;

use super::kubelet::any_server;
use crate::handlers::Api;
use crate::handlers::verbs::{Target, method_not_allowed};
use crate::limits::DIAL_TIMEOUT;
use crate::outbound::service::endpoints;
use crate::request::context::Context;
use crate::wire::{Body, Response};

const PODS: GroupResource = GroupResource::new("", "pods");
const SERVICES: GroupResource = GroupResource::new("", "services");
const SLICES: GroupResource = GroupResource::new("discovery.k8s.io", "endpointslices");

/// A proxy request's name: which scheme, object and port.
#[derive(Debug, PartialEq)]
struct ProxyId<'a> {
    scheme: &'a str,
    name: &'a str,
    port: &'a str,
}

/// Splits `[scheme:]name[:port]`.
fn split(id: &str) -> Option<ProxyId<'_>> {
    let parts: Vec<&str> = id.split(':').collect();
    match parts[..] {
        [name] => Some(ProxyId {
            scheme: "",
            name,
            port: "",
        }),
        [name, port] => Some(ProxyId {
            scheme: "",
            name,
            port,
        }),
        [scheme @ ("http" | "https" | ""), name, port] => Some(ProxyId { scheme, name, port }),
        _ => None,
    }
}

pub async fn serve(api: &Api, context: &mut Context, target: &Target) -> Result<Response, Status> {
    let proxy_id = split(&target.name).ok_or_else(|| {
        Status::bad_request(format!(
            "invalid {} request {:?}",
            target.served.info.singular, target.name
        ))
    })?;
    api.progress.wait_current().await?;
    let backend = match target.served.info.resource.as_ref() {
        "pods" => pod(api, target, &proxy_id)?,
        "services" => service(api, target, &proxy_id)?,
        "nodes" => node(api.kubelets.backend(&*api.reader, proxy_id.name)?, &proxy_id).await?,
        _ => return Err(method_not_allowed()),
    };
    let (mount, rest) = context.info.split_at_rest();
    let query = context
        .parts
        .uri
        .query()
        .map_or_else(String::new, |query| format!("?{query}"));
    let (mount, path_and_query) = (mount.to_owned(), format!("{rest}{query}"));
    let onward = keelson_streams::Target {
        backend,
        path_and_query,
    };
    let answer = keelson_streams::proxy(super::request(api, context), onward, &mount).await?;
    Ok(answer.map(Body::wrap))
}

fn with_scheme(scheme: &str, host: String, port: u16) -> Result<Backend, Status> {
    let tls = match scheme {
        "https" => Some(Tls {
            config: any_server().map_err(|error| Status::internal(error.to_string()))?,
            server_name: None,
        }),
        _ => None,
    };
    Ok(Backend { host, port, tls })
}

/// The kubelet, or another port of its node, which is not shown the client certificate.
async fn node(kubelet: Backend, proxy_id: &ProxyId<'_>) -> Result<Backend, Status> {
    let mut backend = match proxy_id.port.parse() {
        Ok(port) if port != kubelet.port => with_scheme(proxy_id.scheme, kubelet.host, port)?,
        Err(_) if !proxy_id.port.is_empty() => {
            return Err(Status::bad_request(format!("invalid port {:?}", proxy_id.port)));
        }
        _ => kubelet,
    };
    // The checked address is the one dialled: a second lookup could return another.
    let address = proxyable_address(&backend.host, backend.port).await?;
    let name = std::mem::replace(&mut backend.host, address.to_string());
    if let Some(tls) = &mut backend.tls {
        tls.server_name = Some(name);
    }
    Ok(backend)
}

/// An address of `host`, if all of them may be proxied to. Of several, the first that accepts a connection.
async fn proxyable_address(host: &str, port: u16) -> Result<IpAddr, Status> {
    let found = dial::lookup((host, port)).await;
    let addresses: Vec<SocketAddr> =
        found.map_err(|error| Status::bad_request(format!("lookup {host}: {error}")))?;
    if !addresses.iter().all(|address| is_global_unicast(address.ip())) {
        return Err(Status::bad_request("address not allowed"));
    }
    if let [only] = addresses[..] {
        return Ok(only.ip());
    }
    let connected = tokio::time::timeout(DIAL_TIMEOUT, dial::connect_any(&addresses)).await;
    let peer = connected
        .unwrap_or_else(|elapsed| Err(elapsed.into()))
        .and_then(|stream| stream.peer_addr());
    let peer =
        peer.map_err(|error| Status::service_unavailable(format!("dial tcp {host}:{port}: {error}")))?;
    Ok(peer.ip())
}

fn pod(api: &Api, target: &Target, proxy_id: &ProxyId<'_>) -> Result<Backend, Status> {
    let pod = api
        .reader
        .get(&PODS, Some(&target.namespace), proxy_id.name)
        .ok_or_else(|| Status::not_found(&PODS, proxy_id.name))?;
    let ip = pod["status"]["podIP"].as_str().unwrap_or_default();
    if !is_proxyable(ip) {
        return Err(Status::bad_request("address not allowed"));
    }
    let port = match proxy_id.port {
        "" => first_port(&pod).unwrap_or(80),
        text => text
            .parse()
            .ok()
            .or_else(|| named_port(&pod, text))
            .ok_or_else(|| {
                Status::service_unavailable(format!("no port {text:?} in pod {:?}", proxy_id.name))
            })?,
    };
    with_scheme(proxy_id.scheme, ip.to_owned(), port)
}

fn has_ip(pod: &Value, ip: &str) -> bool {
    let ips = pod["status"]["podIPs"].as_array();
    ips.into_iter().flatten().any(|one| one["ip"] == ip) || pod["status"]["podIP"] == ip
}

fn is_proxyable(ip: &str) -> bool {
    ip.parse().is_ok_and(is_global_unicast)
}

/// Excludes the addresses of this machine and its link, whose services trust it.
fn is_global_unicast(ip: IpAddr) -> bool {
    let ip = ip.to_canonical();
    let is_link_local = match ip {
        IpAddr::V4(v4) => v4.is_link_local() || v4.is_broadcast(),
        IpAddr::V6(v6) => v6.is_unicast_link_local(),
    };
    !(ip.is_loopback() || ip.is_unspecified() || ip.is_multicast() || is_link_local)
}

fn container_ports(pod: &Value) -> impl Iterator<Item = &Value> {
    let containers = pod["spec"]["containers"].as_array().into_iter().flatten();
    containers.flat_map(|container| container["ports"].as_array().into_iter().flatten())
}

fn number(value: &Value) -> Option<u16> {
    value.as_u64().and_then(|port| u16::try_from(port).ok())
}

fn first_port(pod: &Value) -> Option<u16> {
    container_ports(pod).find_map(|port| number(&port["containerPort"]))
}

fn named_port(pod: &Value, name: &str) -> Option<u16> {
    container_ports(pod)
        .find(|port| port["name"] == name)
        .and_then(|port| number(&port["containerPort"]))
}

fn service(api: &Api, target: &Target, proxy_id: &ProxyId<'_>) -> Result<Backend, Status> {
    let service = api
        .reader
        .get(&SERVICES, Some(&target.namespace), proxy_id.name)
        .ok_or_else(|| Status::not_found(&SERVICES, proxy_id.name))?;
    let slices = api.reader.list(&SLICES, Some(&target.namespace));
    let mut ready = endpoints(&slices, proxy_id.name, port_name(&service, proxy_id.port));
    // Write access to EndpointSlices must not let a user choose the proxy's destination.
    let pods = api.reader.list(&PODS, Some(&target.namespace));
    ready.retain(|(host, port)| *port != 0 && is_proxyable(host) && pods.iter().any(|pod| has_ip(pod, host)));
    match ready.choose(&mut rand::rng()) {
        Some((host, port)) => with_scheme(proxy_id.scheme, host.clone(), *port),
        None => Err(Status::service_unavailable(format!(
            "no endpoints available for service {:?}",
            proxy_id.name
        ))),
    }
}

/// The name of the port asked for, by name or number; the first where none is.
fn port_name<'a>(service: &'a Value, asked: &'a str) -> &'a str {
    let ports = service["spec"]["ports"].as_array();
    let found = ports.into_iter().flatten().find(|port| {
        asked.is_empty() || port["name"] == asked || port["port"].as_u64() == asked.parse().ok()
    });
    found.map_or(asked, |port| port["name"].as_str().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use std::sync::Arc;

    #[test]
    fn refuses_addresses_of_the_host_and_its_link() {
        for ip in [
            "127.0.0.1",
            "::1",
            "::ffff:127.0.0.1",
            "0.0.0.0",
            "169.254.0.1",
            "fe80::1",
            "224.0.0.1",
            "localhost",
            "",
        ] {
            assert!(!is_proxyable(ip), "{ip}");
        }
        assert!(is_proxyable("10.244.0.5"));
    }

    #[tokio::test]
    async fn only_the_kubelet_port_gets_the_kubelet_configuration() {
        let kubelet = with_scheme("https", "192.0.2.1".to_owned(), 10_250).unwrap();
        let own = kubelet.tls.clone().unwrap().config;
        for (id, expected) in [
            ("n", Some((10_250, Some(true)))),
            ("http:n:10250", Some((10_250, Some(true)))),
            ("https:n:6443", Some((6_443, Some(false)))),
            ("n:9100", Some((9_100, None))),
            ("n:web", None),
        ] {
            let backend = node(kubelet.clone(), &split(id).unwrap()).await.ok();
            let is_own = |tls: Tls| Arc::ptr_eq(&tls.config, &own);
            assert_eq!(
                backend.map(|backend| (backend.port, backend.tls.map(is_own))),
                expected,
                "{id}"
            );
        }
    }

    #[test]
    fn names_carry_scheme_and_port() {
        for (id, want) in [
            ("a", Some(("", "a", ""))),
            ("a:80", Some(("", "a", "80"))),
            ("https:a:web", Some(("https", "a", "web"))),
            ("http:a:", Some(("http", "a", ""))),
            ("ftp:a:1", None),
            ("a:b:c:d", None),
        ] {
            assert_eq!(
                split(id).map(|proxy_id| (proxy_id.scheme, proxy_id.name, proxy_id.port)),
                want,
                "{id}"
            );
        }
    }

    #[test]
    fn only_ready_endpoints_of_the_service_are_used() {
        let slice = Arc::new(json!({
            "metadata": {"labels": {"kubernetes.io/service-name": "web"}},
            "ports": [{"name": "http", "port": 8080}],
            "endpoints": [
                {"addresses": ["10.0.0.1"], "conditions": {"ready": true}},
                {"addresses": ["10.0.0.2"], "conditions": {"ready": false}},
            ],
        }));
        let found = endpoints(&[slice], "web", "http");
        assert_eq!(found, [("10.0.0.1".to_owned(), 8080)]);
    }

    #[tokio::test]
    async fn node_proxy_dials_the_checked_address_and_not_the_name() {
        keelson_base::tls::install_provider();
        // The resolver reads this name as a number, so no query is sent.
        let kubelet = with_scheme("https", "0xc0000207".to_owned(), 10250).unwrap();
        let backend = node(kubelet, &split("n").unwrap()).await.unwrap();
        assert_eq!(backend.host, "192.0.2.7");
        assert_eq!(backend.tls.unwrap().server_name.as_deref(), Some("0xc0000207"));
    }
}
