//! The `kubernetes` Service, and the endpoints behind it: the API servers that hold a lease.
//!
//! As upstream's lease reconciler: each server keeps a key below `masterleases/` alive, and writes what all such keys
//! say into Endpoints and EndpointSlice. A server that dies falls out when its lease runs out.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use keelson_base::version::MINOR;
use keelson_machinery::{GroupResource, ObjectReader, Status, Value};
use serde_json::json;

use crate::registry::{Backend, peers};

const SERVICES: GroupResource = GroupResource::new("", "services");
const ENDPOINTS: GroupResource = GroupResource::new("", "endpoints");
const SLICES: GroupResource = GroupResource::new("discovery.k8s.io", "endpointslices");

/// How long a server counts as alive after it last said so.
const LEASE_TTL_S: i64 = 15;
/// Between two signs of life.
pub const INTERVAL: Duration = Duration::from_secs(10);

/// Where this server is reached.
#[derive(Clone, Copy, Debug)]
pub struct Place {
    pub address: IpAddr,
    pub port: u16,
    pub node_port: u16,
}

/// The Service itself.
pub async fn service(backend: &Backend, place: Place) -> Result<(), Status> {
    if backend
        .reader
        .get(&SERVICES, Some("default"), "kubernetes")
        .is_some()
    {
        return Ok(());
    }
    let Some(ip) = backend.allocators.ips.first() else {
        return Ok(());
    };
    let mut object = json!({
        "metadata": {
            "name": "kubernetes", "namespace": "default",
            "labels": {"component": "apiserver", "provider": "kubernetes"},
        },
        "spec": {
            "clusterIP": ip.to_string(), "clusterIPs": [ip.to_string()],
            "ipFamilies": [if ip.is_ipv6() { "IPv6" } else { "IPv4" }], "ipFamilyPolicy": "SingleStack",
            "ports": [{"name": "https", "protocol": "TCP", "port": 443, "targetPort": place.port}],
            "sessionAffinity": "None", "type": "ClusterIP", "internalTrafficPolicy": "Cluster",
        },
        "status": {"loadBalancer": {}},
    });
    if place.node_port != 0 {
        object["spec"]["type"] = "NodePort".into();
        object["spec"]["ports"][0]["nodePort"] = place.node_port.into();
    }
    backend.create_own(&SERVICES, object).await.map(drop)
}

/// Keeps this server among the endpoints until shutdown, then takes it out.
pub async fn keep(backend: Arc<Backend>, place: Place) {
    let key = backend.keys.other(&format!("masterleases/{}", place.address));
    loop {
        if let Err(error) = beat(&backend, &key, place).await {
            tracing::warn!(%error, "cannot update the endpoints of the kubernetes Service");
        }
        tokio::select! {
            () = backend.terminating.wait() => break,
            () = tokio::time::sleep(INTERVAL) => {}
        }
    }
    let leave = async {
        if let Some(kv) = backend.store.get(&key).await? {
            backend.store.delete_if(&key, kv.mod_revision).await?;
        }
        publish(&backend, place, addresses(&backend).await?).await
    };
    if let Ok(Err(error)) = tokio::time::timeout(Duration::from_secs(2), leave).await {
        tracing::debug!(%error, "cannot leave the kubernetes Service; the endpoint stays until its lease expires");
    }
}

async fn beat(backend: &Backend, key: &str, place: Place) -> Result<(), Status> {
    let lease = backend.store.grant(LEASE_TTL_S).await?;
    let object = json!({
        "kind": "Endpoints", "apiVersion": "v1",
        "metadata": {"creationTimestamp": null, "annotations": {peers::OWN_VERSION: peers::version(MINOR)}},
        "subsets": [{"addresses": [{"ip": place.address.to_string()}]}],
    });
    backend
        .store
        .put(key, Bytes::from(object.to_string()), lease)
        .await?;
    // Recreates the Service if it was deleted.
    service(backend, place).await?;
    let addresses = addresses(backend).await?;
    publish(backend, place, addresses).await
}

/// The addresses of the running servers, in order.
async fn addresses(backend: &Backend) -> Result<Vec<String>, Status> {
    let running = running(backend).await?;
    Ok(running.into_iter().map(|(address, _)| address).collect())
}

/// The address and minor version of each other running server.
pub(super) async fn others(backend: &Backend, place: Place) -> Result<Vec<(String, u32)>, Status> {
    let (mut running, own) = (running(backend).await?, place.address.to_string());
    running.retain(|(address, _)| *address != own);
    Ok(running)
}

async fn running(backend: &Backend) -> Result<Vec<(String, u32)>, Status> {
    let prefix = backend.keys.other("masterleases/");
    let (kvs, _) = backend.store.list(&prefix).await?;
    let servers = kvs.iter().filter_map(|kv| {
        let address = std::str::from_utf8(&kv.key).ok()?.strip_prefix(&prefix)?;
        Some((address.to_owned(), peers::minor_of_master_lease(&kv.value)))
    });
    let mut servers: Vec<_> = servers.collect();
    servers.sort();
    Ok(servers)
}

async fn publish(backend: &Backend, place: Place, addresses: Vec<String>) -> Result<(), Status> {
    let subsets = subsets(&addresses, place.port);
    backend
        .update_own(&ENDPOINTS, "default", "kubernetes", |stored| match stored {
            Some(stored) => (stored["subsets"] != subsets).then(|| {
                let mut new = stored.clone();
                new["subsets"] = subsets.clone();
                new
            }),
            None => Some(json!({
                "metadata": {
                    "name": "kubernetes", "namespace": "default",
                    "labels": {"endpointslice.kubernetes.io/skip-mirror": "true"},
                },
                "subsets": subsets,
            })),
        })
        .await?;
    let slice = slice(&addresses, place);
    backend
        .update_own(&SLICES, "default", "kubernetes", |stored| match stored {
            Some(stored) => (stored["endpoints"] != slice["endpoints"] || stored["ports"] != slice["ports"])
                .then(|| {
                    let mut new = stored.clone();
                    new["endpoints"] = slice["endpoints"].clone();
                    new["ports"] = slice["ports"].clone();
                    new
                }),
            None => Some(slice.clone()),
        })
        .await
}

fn subsets(addresses: &[String], port: u16) -> Value {
    let addresses: Vec<Value> = addresses.iter().map(|ip| json!({"ip": ip})).collect();
    json!([{"addresses": addresses, "ports": [{"name": "https", "port": port, "protocol": "TCP"}]}])
}

fn slice(addresses: &[String], place: Place) -> Value {
    let family = if place.address.is_ipv6() { "IPv6" } else { "IPv4" };
    json!({
        "metadata": {
            "name": "kubernetes", "namespace": "default",
            "labels": {"kubernetes.io/service-name": "kubernetes"},
        },
        "addressType": family,
        "endpoints": addresses
            .iter()
            .map(|ip| json!({"addresses": [ip], "conditions": {"ready": true}}))
            .collect::<Vec<_>>(),
        "ports": [{"name": "https", "port": place.port, "protocol": "TCP"}],
    })
}
