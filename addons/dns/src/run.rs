//! Starts the watches and listeners, and publishes this node's endpoint.

use std::collections::{HashMap, HashSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use anyhow::{Context, Result};
use hickory_proto::rr::Name;
use k8s_openapi::api::core::v1::{Namespace, Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use keelson_base::Shutdown;
use keelson_base::health::{self, Checks};
use keelson_base::host;
use keelson_base::metrics::Registry;
use keelson_client::changes::{Change, changes, namespaced_key};
use kube::runtime::watcher;
use kube::{Api, Client};
use parking_lot::{Mutex, RwLock};
use tokio::net::{TcpListener, UdpSocket};
use tokio::sync::Notify;

use crate::flags::Flags;
use crate::forward::Forwarder;
use crate::limits::{PUBLISH_PAUSE, PUBLISH_RETRY, SLOW_PASS_INTERVAL};
use crate::publish::{NAMESPACE, Publication, SERVICE, Seen};
use crate::server::{self, Server};
use crate::standby::Standby;
use crate::zone::{Key, ServiceFacts, SliceFacts, Zone};

/// Kinds whose first list must be there before anything is answered.
const KINDS: usize = 3;

/// Runs until shutdown.
pub async fn run(flags: Flags, shutdown: Shutdown) -> Result<()> {
    let node = match flags.node_name.clone() {
        Some(name) => name,
        None => host::node_name()?,
    };
    let domain = format!("{}.", flags.cluster_domain.trim_end_matches('.'));
    let domain = Name::from_ascii(&domain).with_context(|| format!("--cluster-domain {domain}"))?;
    let user_agent = concat!("cluster-dns/", env!("CARGO_PKG_VERSION"));
    let config = keelson_client::load_config(flags.kubeconfig.as_deref()).await?;
    let client = keelson_client::connect_node_program(config, user_agent)?;
    let watched = Watched::default();
    watched.start(&client, &format!("{SERVICE}-{node}"));

    let registry = Registry::default();
    crate::metrics::register_process(&registry);
    let addresses: Vec<SocketAddr> = std::iter::once(SocketAddr::new(flags.node_ip, flags.port))
        .chain(flags.listen_address.clone())
        .collect();
    let own = own_addresses(&addresses, flags.cluster_dns);
    let forwarder = Forwarder::new(flags.resolv_conf.clone(), own);
    let mut clients = flags.allow_from.clone();
    clients.extend(&flags.cluster_cidr);
    clients.push(flags.node_ip.into());
    let server = Server::new(watched.zone.clone(), domain, forwarder, clients, &registry);
    let server = Arc::new(server);
    if needs_nodes(&flags) {
        follow_nodes(&client, server.clone());
    }
    let mut sockets = Vec::new();
    for address in addresses {
        let context = || format!("cannot listen on {address}");
        let udp = UdpSocket::bind(address).await.with_context(context)?;
        sockets.push((udp, TcpListener::bind(address).await.with_context(context)?));
    }
    serve_health(&flags, &watched, registry, &shutdown).await?;
    // The boot waits for this, so it must not depend on the API server.
    keelson_base::notify::ready();

    // Clients would cache the wrong answers of an empty zone.
    let loaded = async {
        watched.wait().await;
        crate::config_watch::start(&client, server.clone()).await;
    };
    tokio::select! {
        () = loaded => {}
        () = shutdown.wait() => return Ok(()),
    }
    let now = seconds_since_epoch();
    server.serial.store(now, Ordering::Relaxed);
    for (udp, tcp) in sockets {
        tokio::spawn(server::udp(server.clone(), udp, shutdown.clone()));
        tokio::spawn(server::tcp(server.clone(), tcp, shutdown.clone()));
    }
    let publication = Publication {
        node,
        address: flags.node_ip,
        cluster_ip: flags.cluster_dns,
        port: flags.port,
        metrics_port: flags.metrics_port,
    };
    if flags.no_publish {
        shutdown.wait().await;
        return Ok(());
    }
    keep_published(&client, &publication, &watched, &shutdown).await;
    Ok(())
}

/// Whether other nodes may query from outside the allowed ranges. They reach this node from the network of its address,
/// so a cluster on a private network needs no watch of Nodes on every node.
fn needs_nodes(flags: &Flags) -> bool {
    !flags.no_publish && !flags.allow_from.iter().any(|net| net.contains(&flags.node_ip))
}

/// Admits the Nodes' addresses as clients. Queries do not wait for this watch.
fn follow_nodes(client: &Client, server: Arc<Server>) {
    let api = Api::all(keelson_client::without_managed_fields(client.clone()));
    let mut nodes = changes::<Node>(api, watcher::Config::default(), namespaced_key);
    tokio::spawn(async move {
        while let Some(change) = nodes.next().await {
            match change {
                Change::Applied(node) => server.hosts.lock().set_node(&namespaced_key(&node), Some(&node)),
                Change::Gone(key) => server.hosts.lock().set_node(&key, None),
                Change::Synced => {}
            }
        }
    });
}

/// The resolvers to which forwarding would loop. A wildcard listener, such as a pod's, has every local address.
fn own_addresses(listeners: &[SocketAddr], cluster_ip: IpAddr) -> HashSet<IpAddr> {
    let mut own: HashSet<_> = listeners.iter().map(SocketAddr::ip).chain([cluster_ip]).collect();
    if listeners
        .iter()
        .any(|one| one.ip().is_unspecified() && one.port() == 53)
    {
        own.extend([
            IpAddr::from(Ipv4Addr::LOCALHOST),
            IpAddr::from(Ipv6Addr::LOCALHOST),
        ]);
        own.extend(host::RESOLVED_STUBS);
        own.extend(host::addresses().into_iter().flatten().map(|address| address.ip));
    }
    own
}

fn seconds_since_epoch() -> u32 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    since.map_or(1, |d| d.as_secs() as u32)
}

async fn serve_health(
    flags: &Flags,
    watched: &Watched,
    registry: Registry,
    shutdown: &Shutdown,
) -> Result<()> {
    if flags.metrics_port == 0 {
        return Ok(());
    }
    let address = SocketAddr::new(flags.node_ip, flags.metrics_port);
    let listener = TcpListener::bind(address)
        .await
        .with_context(|| format!("cannot listen on {address}"))?;
    let ready = watched.ready.clone();
    let checks = Checks::default()
        .live("ping", || Ok(()))
        .ready("synced", move || {
            if ready.load(Ordering::Relaxed) {
                Ok(())
            } else {
                Err("the initial sync is not complete".to_owned())
            }
        });
    tokio::spawn(health::serve(listener, checks, registry, shutdown.clone()));
    Ok(())
}

/// Publishes now, after each change by others, and again after a failure; withdraws while pods serve, and at the end.
async fn keep_published(client: &Client, publication: &Publication, watched: &Watched, shutdown: &Shutdown) {
    loop {
        let stands_by = watched.standby.lock().is_active();
        let outcome = if stands_by {
            publication.withdraw(client).await.map_err(anyhow::Error::from)
        } else {
            publication.publish(client).await
        };
        let failed = match outcome {
            Ok(()) => false,
            Err(error) => {
                tracing::warn!("cannot update this node's DNS endpoint; retrying: {error:#}");
                true
            }
        };
        tokio::select! {
            _ = async { tokio::join!(watched.unpublished.notified(), tokio::time::sleep(PUBLISH_PAUSE)) } => {}
            () = tokio::time::sleep(PUBLISH_RETRY), if failed => {}
            () = slow_pass(publication, watched) => {}
            () = shutdown.wait() => break,
        }
    }
    if let Err(error) = publication.withdraw(client).await {
        tracing::warn!(
            error = keelson_base::error::chain(&error),
            "cannot delete this node's EndpointSlice"
        );
    }
}

/// Returns once the watches show objects that need a write, such as a slice that was published before its Node existed.
async fn slow_pass(publication: &Publication, watched: &Watched) {
    loop {
        tokio::time::sleep(SLOW_PASS_INTERVAL).await;
        let stands_by = watched.standby.lock().is_active();
        if !publication.is_settled(&watched.seen.lock(), stands_by) {
            return;
        }
    }
}

/// The zone and what keeps it up to date.
#[derive(Clone, Default)]
struct Watched {
    zone: Arc<RwLock<Zone>>,
    synced: Arc<AtomicUsize>,
    ready: Arc<AtomicBool>,
    became_ready: Arc<Notify>,
    standby: Arc<Mutex<Standby>>,
    seen: Arc<Mutex<Seen>>,
    /// The Service of each slice, which it leaves when it is deleted or relabelled.
    slice_owners: Arc<Mutex<HashMap<Box<str>, Key>>>,
    /// Our Service was deleted, our EndpointSlice was changed by another, or the standby has begun or ended.
    unpublished: Arc<Notify>,
}

impl Watched {
    async fn wait(&self) {
        let notified = self.became_ready.notified();
        if !self.ready.load(Ordering::Acquire) {
            notified.await;
        }
    }

    fn start(&self, client: &Client, own_slice: &str) {
        let client = &keelson_client::without_managed_fields(client.clone());
        let config = watcher::Config::default;
        let own_service = format!("{NAMESPACE}/{SERVICE}");
        let services = changes::<Service>(Api::all(client.clone()), config(), namespaced_key);
        self.follow(services, move |watched, change| match change {
            Ok(service) => {
                if namespaced_key(&service) == own_service {
                    watched.seen.lock().has_service = true;
                    if watched.standby.lock().set_service(Some(&service)) {
                        watched.unpublished.notify_one();
                    }
                }
                let facts = ServiceFacts::new(&service);
                watched
                    .zone
                    .write()
                    .set_service(key(&namespaced_key(&service)), facts);
            }
            Err(gone) => {
                watched.zone.write().set_service(key(&gone), None);
                if gone == own_service {
                    watched.seen.lock().has_service = false;
                    watched.standby.lock().set_service(None);
                    watched.unpublished.notify_one();
                }
            }
        });
        let own_slice = own_slice.to_owned();
        let slices = changes::<EndpointSlice>(Api::all(client.clone()), config(), namespaced_key);
        self.follow(slices, move |watched, change| match change {
            Ok(slice) => watched.set_slice(&namespaced_key(&slice), Some(&slice), &own_slice),
            Err(gone) => watched.set_slice(&gone, None, &own_slice),
        });
        let namespaces = changes::<Namespace>(Api::all(client.clone()), config(), namespaced_key);
        self.follow(namespaces, |watched, change| {
            let (id, present) = match change {
                Ok(namespace) => (namespaced_key(&namespace), true),
                Err(gone) => (gone, false),
            };
            watched.zone.write().set_namespace(&key(&id).1, present);
        });
    }

    fn set_slice(&self, id: &str, slice: Option<&EndpointSlice>, own_slice: &str) {
        let (name, owner) = (key(id).1, slice.and_then(SliceFacts::owner));
        let former = match &owner {
            Some(owner) => self.slice_owners.lock().insert(id.into(), owner.clone()),
            None => self.slice_owners.lock().remove(id),
        };
        let former = former.filter(|former| Some(former) != owner.as_ref());
        for (service, slice) in [(former, None), (owner, slice)] {
            let Some(service) = service else { continue };
            let is_of_own_service = (&*service.0, &*service.1) == (NAMESPACE, SERVICE);
            self.zone
                .write()
                .set_slice(service, &name, slice.map(SliceFacts::new));
            if is_of_own_service {
                if *name == *own_slice {
                    self.seen.lock().slice = slice.cloned();
                }
                if self.standby.lock().set_slice(&name, slice) || *name == *own_slice {
                    self.unpublished.notify_one();
                }
            }
        }
    }

    fn follow<K: keelson_client::Object>(
        &self,
        mut changes: keelson_client::changes::Changes<K>,
        take: impl Fn(&Self, Result<K, String>) + Send + Sync + 'static,
    ) {
        let watched = self.clone();
        tokio::spawn(async move {
            let handle = |change, _: &str| match change {
                Change::Applied(object) => take(&watched, Ok(object)),
                Change::Gone(key) => take(&watched, Err(key)),
                Change::Synced => {
                    if watched.synced.fetch_add(1, Ordering::AcqRel) + 1 == KINDS {
                        watched.ready.store(true, Ordering::Release);
                        watched.became_ready.notify_waiters();
                    }
                }
            };
            while changes.next_with(&handle).await.is_some() {}
        });
    }
}

fn key(text: &str) -> Key {
    let (namespace, name) = text.split_once('/').unwrap_or(("", text));
    (namespace.into(), name.into())
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn watches_nodes_only_if_its_own_address_is_outside_the_allowed_ranges() {
        for (arguments, expected) in [
            ("--node-ip=10.0.0.2", false),
            ("--node-ip=203.0.113.5", true),
            ("--node-ip=2001:db8::5", true),
            ("--node-ip=10.0.0.2 --allow-from=127.0.0.0/8", true),
            ("--node-ip=0.0.0.0 --no-publish", false),
        ] {
            let flags = Flags::parse_from(std::iter::once("cluster-dns").chain(arguments.split(' ')));
            assert_eq!(needs_nodes(&flags), expected, "{arguments}");
        }
    }

    #[test]
    fn slice_leaves_its_service_when_its_label_changes() {
        let watched = Watched::default();
        for (label, expected) in [(Some("blue"), [1, 0]), (Some("green"), [0, 1]), (None, [0, 0])] {
            let labels = label.map(|service| json!({"kubernetes.io/service-name": service}));
            let metadata = json!({"namespace": "shop", "name": "web", "labels": labels});
            let slice = from_value(json!({"metadata": metadata, "addressType": "IPv4"})).unwrap();
            watched.set_slice("shop/web", Some(&slice), "kube-dns-one");
            let count = |service| watched.zone.read().slices(&key(service)).count();
            assert_eq!(["shop/blue", "shop/green"].map(count), expected);
        }
    }
}
