//! The bare-metal provider: addresses from pools, Nodes as their kubelets describe them, and routes in this host's kernel.

mod allocation;
mod pools;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use k8s_openapi::api::core::v1::{ConfigMap, Node, NodeAddress, Service};
use keelson_client::{EventType, Informer, Informers, Key, Recorder, Subscription, informer};
use keelson_hostnet::{interfaces, routes};
use kube::runtime::watcher;
use kube::{Api, Client, ResourceExt};
use parking_lot::Mutex;
use rtnetlink::RouteMessageBuilder;
use rtnetlink::packet_route::route::RouteMessage;

use crate::objects::{EXTERNAL_IP_ANNOTATION, load_balancer_ips, node_addresses, node_ips};
use crate::provider::{Instance, Provider, Route};
use pools::Pools;

/// The ConfigMap in kube-system that defines the pools.
const SETTINGS: &str = "keelson-load-balancer";
/// Lists addresses that no Service may have, such as the cluster's virtual IP.
const HELD_VARIABLE: &str = "KEELSON_HELD_ADDRESSES";
/// Marks our kernel routes. The pod network uses 75.
const ROUTE_PROTOCOL: u8 = 76;
/// Node address types, and the annotations that set them. The kubelet writes the first from `--node-ip`.
const ADDRESS_ANNOTATIONS: [(&str, &str); 2] = [
    ("InternalIP", "alpha.kubernetes.io/provided-node-ip"),
    ("ExternalIP", EXTERNAL_IP_ANNOTATION),
];

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Allocation(#[from] allocation::Error),
    #[error("annotation {0} must be a comma-separated list of IP addresses")]
    NodeAnnotation(&'static str),
    #[error("the Node has no internal address; set the kubelet's --node-ip")]
    NoNodeAddress,
    #[error("the route's destination and gateway are of different IP families")]
    InvalidRoute,
    #[error(transparent)]
    Host(#[from] keelson_hostnet::Error),
    #[error(transparent)]
    Netlink(#[from] rtnetlink::Error),
}

pub fn watch_settings(client: &Client) -> Informer<ConfigMap> {
    informer(
        Api::namespaced(client.clone(), "kube-system"),
        watcher::Config::default().fields(&format!("metadata.name={SETTINGS}")),
    )
}

pub struct BareMetal {
    services: Informer<Service>,
    nodes: Informer<Node>,
    settings: Informer<ConfigMap>,
    settings_changes: tokio::sync::Mutex<Subscription<ConfigMap>>,
    recorder: Recorder,
    /// The addresses handed out in this term, which the cache of Services may not show yet, and those held elsewhere.
    reserved: Mutex<BTreeMap<Key, Vec<IpAddr>>>,
}

impl BareMetal {
    /// Waits for the caches, because the Services' status is the only record of the addresses in use.
    pub async fn new(informers: &Informers, settings: &Informer<ConfigMap>, recorder: &Recorder) -> Self {
        let (services, nodes) = (informers.get(), informers.get());
        tokio::join!(services.synced(), nodes.synced(), settings.synced());
        let held = std::env::var(HELD_VARIABLE).unwrap_or_default();
        Self {
            services,
            nodes,
            settings: settings.clone(),
            settings_changes: settings.subscribe().into(),
            recorder: recorder.clone(),
            reserved: Mutex::new(allocation::held_elsewhere(&held)),
        }
    }

    fn pools(&self) -> Pools {
        Pools::read(&self.settings.list().pop().unwrap_or_default())
    }
}

impl Provider for BareMetal {
    type Error = Error;

    const ID_PREFIX: &str = "baremetal://";
    const LOAD_BALANCER_CLASS: &str = "keelson.io/load-balancer";

    async fn instance(&self, node: &Node) -> Result<Instance, Error> {
        let mut addresses = Vec::new();
        for (type_, annotation) in ADDRESS_ANNOTATIONS {
            let ips = match node.annotations().get(annotation) {
                Some(list) => pools::addresses(list).ok_or(Error::NodeAnnotation(annotation))?,
                None => node_ips(node, type_).collect(),
            };
            addresses.extend(ips.iter().map(|ip| NodeAddress {
                type_: type_.to_owned(),
                address: ip.to_string(),
            }));
            if addresses.is_empty() {
                return Err(Error::NoNodeAddress);
            }
        }
        addresses.extend(
            node_addresses(node)
                .iter()
                .filter(|entry| !entry.type_.ends_with("IP"))
                .cloned(),
        );
        Ok(Instance {
            provider_id: format!("{}{}", Self::ID_PREFIX, node.name_any()),
            addresses,
        })
    }

    async fn ensure_load_balancer(&self, service: &Service) -> Result<Vec<IpAddr>, Error> {
        let pools = self.pools();
        let mut reserved = self.reserved.lock();
        let taken = allocation::taken(service, &self.services.list(), &self.nodes.list(), &reserved);
        let addresses = allocation::allocate(service, &pools, &taken)?;
        reserved.insert(Key::of(service), addresses.clone());
        Ok(addresses)
    }

    fn has_default_addresses(&self) -> bool {
        let mut data = self
            .settings
            .list()
            .into_iter()
            .filter_map(|map| map.data.clone());
        data.any(|pools| pools.contains_key(allocation::DEFAULT_POOL))
    }

    fn needs_own_address(service: &Service) -> bool {
        allocation::has_request(service) || allocation::has_unenforced_source_ranges(service)
    }

    fn is_revoked(&self, service: &Service) -> bool {
        let pools = self.pools();
        let is_unenforced = allocation::has_unenforced_source_ranges(service);
        load_balancer_ips(service).any(|ip| is_unenforced || allocation::is_reserved(service, &pools, ip))
    }

    async fn delete_load_balancer(&self, service: &Key) -> Result<(), Error> {
        self.reserved.lock().remove(service);
        Ok(())
    }

    async fn reconfigured(&self) {
        self.settings_changes.lock().await.recv().await;
        for map in self.settings.list() {
            for error in Pools::read(&map).invalid {
                self.recorder
                    .event(map.as_ref(), EventType::Warning, "InvalidPool", error.to_string());
            }
        }
    }

    async fn routes(&self) -> Result<BTreeSet<Route>, Error> {
        let marked = routes::with_protocol(&interfaces::connect()?, ROUTE_PROTOCOL).await?;
        Ok(marked
            .iter()
            .filter_map(routes::destination_and_gateway)
            .map(|(destination, gateway)| Route { destination, gateway })
            .collect())
    }

    async fn create_route(&self, route: Route) -> Result<(), Error> {
        Ok(interfaces::connect()?
            .route()
            .add(route_message(route)?)
            .execute()
            .await?)
    }

    async fn delete_route(&self, route: Route) -> Result<(), Error> {
        Ok(interfaces::connect()?
            .route()
            .del(route_message(route)?)
            .execute()
            .await?)
    }
}

fn route_message(Route { destination, gateway }: Route) -> Result<RouteMessage, Error> {
    let builder = RouteMessageBuilder::<IpAddr>::new()
        .destination_prefix(destination.addr(), destination.prefix_len())
        .and_then(|builder| builder.gateway(gateway))
        .map_err(|_| Error::InvalidRoute)?;
    Ok(builder.protocol(ROUTE_PROTOCOL.into()).build())
}
