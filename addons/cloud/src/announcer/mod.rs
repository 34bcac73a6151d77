//! Attracts the traffic for load balancer addresses to one node each; kube-proxy forwards it from there.
//!
//! `eligibility` says which addresses this node may hold, `claim` elects the holder and `segment` moves the frames.
//! No address is added to an interface, so the node's own ports are not reachable through it and nothing is left
//! behind after a crash.

mod claim;
mod eligibility;
mod segment;

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use keelson_base::Shutdown;
use keelson_client::{EventType, Informers, Key, Object, Recorder};
use keelson_hostnet::interfaces;
use keelson_hostnet::link::Link;
use keelson_hostnet::monitor::Monitor;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;

use crate::objects::{SERVICE_LABEL, is_assigned, load_balancer_ips, watch_nodes, watch_slices};
use segment::{Candidacies, Segment};

/// Changes that arrive within this time after an update share the next one.
const UPDATE_INTERVAL_MIN: Duration = Duration::from_millis(50);
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// An update at this interval looks at the interfaces again, and repeats warnings before their Events expire.
const SLOW_PASS_INTERVAL: Duration = Duration::from_mins(20);

/// An interface, and whether the addresses are IPv6.
type SegmentKey = (Link, bool);

struct Announcer<'a> {
    node: &'a str,
    informers: &'a Informers,
    recorder: &'a Recorder,
    /// Dropping a sender makes its task hand over its addresses and end.
    segments: HashMap<SegmentKey, watch::Sender<Candidacies>>,
    tasks: JoinSet<()>,
}

/// Runs until shutdown, then hands over this node's addresses.
pub async fn run(
    node: &str,
    informers: &Informers,
    recorder: &Recorder,
    shutdown: &Shutdown,
) -> anyhow::Result<()> {
    tokio::select! {
        () = first_assignment(informers) => {}
        () = shutdown.wait() => return Ok(()),
    }
    let interfaces = Monitor::routes()?;
    watch_nodes(informers);
    watch_slices(informers);
    let changed = Arc::new(Notify::new());
    notify_on::<Service>(informers, changed.clone());
    notify_on::<Node>(informers, changed.clone());
    notify_on::<EndpointSlice>(informers, changed.clone());
    let mut announcer = Announcer {
        node,
        informers,
        recorder,
        segments: HashMap::new(),
        tasks: JoinSet::new(),
    };
    let follow = async {
        informers.synced().await;
        loop {
            while let Err(error) = announcer.update().await {
                tracing::error!("cannot announce load balancer addresses; retrying: {error:#}");
                // The interfaces that work must still follow changes.
                tokio::time::sleep(UPDATE_INTERVAL_MIN).await;
                _ = tokio::time::timeout(RETRY_INTERVAL, changed.notified()).await;
            }
            tokio::time::sleep(UPDATE_INTERVAL_MIN).await;
            tokio::select! {
                () = changed.notified() => {}
                () = interfaces.changed() => {}
                () = tokio::time::sleep(SLOW_PASS_INTERVAL) => {}
            }
        }
    };
    tokio::select! {
        () = follow => {}
        () = shutdown.wait() => {}
    }
    announcer.segments.clear();
    announcer.tasks.join_all().await;
    Ok(())
}

/// Until then, no node needs to watch the Nodes and EndpointSlices.
async fn first_assignment(informers: &Informers) {
    let mut services = informers.get::<Service>().subscribe();
    while !is_assigned(services.recv().await.object()) {}
}

fn notify_on<K: Object>(informers: &Informers, notify: Arc<Notify>) {
    informers.get::<K>().on(move |_| notify.notify_one());
}

impl Announcer<'_> {
    async fn update(&mut self) -> anyhow::Result<()> {
        let wanted = self.candidacies().await?;
        self.segments
            .retain(|key, sender| wanted.contains_key(key) && !sender.is_closed());
        while self.tasks.try_join_next().is_some() {}
        let mut outcome = Ok(());
        for (key, candidacies) in wanted {
            let sender = match self.segments.entry(key) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => {
                    let (link, ipv6) = entry.key().clone();
                    let segment = match Segment::open(link, ipv6, self.node, self.recorder.clone()) {
                        Ok(segment) => segment,
                        Err(error) => {
                            outcome = Err(error);
                            continue;
                        }
                    };
                    let (sender, receiver) = watch::channel(Candidacies::new());
                    self.tasks.spawn(segment.run(receiver));
                    entry.insert(sender)
                }
            };
            sender.send_replace(candidacies);
        }
        outcome
    }

    async fn candidacies(&self) -> anyhow::Result<HashMap<SegmentKey, Candidacies>> {
        let mut wanted: HashMap<_, Candidacies> = HashMap::new();
        let mut services = self.informers.get::<Service>().list();
        services.retain(|service| is_assigned(service));
        let nodes = self.informers.get::<Node>();
        let Some(own) = nodes.get("", self.node).filter(|_| !services.is_empty()) else {
            return Ok(wanted);
        };
        let subnets = interfaces::addresses(&interfaces::connect()?).await?;
        let (nodes, links) = (nodes.list(), Link::all()?);
        for service in services {
            let slices = self
                .informers
                .get()
                .by_index(SERVICE_LABEL, &Key::of(service.as_ref()).to_string());
            for address in load_balancer_ips(&service) {
                let Some(role) = eligibility::role(&own, &nodes, &service, &slices, address) else {
                    continue;
                };
                let index = eligibility::interface(&own, &subnets, address);
                let Some(link) = links.iter().find(|link| Some(link.index) == index) else {
                    let message = format!(
                        "Node {} has no Ethernet interface for {address}, or has that address itself",
                        self.node
                    );
                    self.recorder
                        .event(service.as_ref(), EventType::Warning, "CannotAnnounce", message);
                    continue;
                };
                wanted
                    .entry((link.clone(), address.is_ipv6()))
                    .or_default()
                    .insert(address, (role, service.clone()));
            }
        }
        Ok(wanted)
    }
}
