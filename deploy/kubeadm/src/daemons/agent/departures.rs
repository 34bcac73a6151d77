//! Drops a listed control node that has neither a store member nor a Node, as Cluster API leaves it.
//!
//! A joining node is listed before it has either. So a node that this agent has not seen with one of them is kept
//! for a join's time limit. A node that is dropped too early is listed again once its member has started.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::Context;
use futures::stream::{LocalBoxStream, SelectAll};
use futures::{StreamExt, TryStreamExt};
use k8s_openapi::api::core::v1::Node;
use keelson_client::watch_object;
use kube::api::{Patch, PatchParams};
use kube::{Api, Client};
use serde_json::json;

use super::duty::Run;
use crate::host::store_client::{Member, Store};
use crate::io::text::describe;
use crate::model::cluster::{CONTROL_NODES, ControlNodes};
use crate::model::settings::Settings;
use crate::model::store::peer_url;
use crate::operations::{api, cluster, repairs};
use crate::render::objects;

/// The store's members cannot be watched. They are read this often, and only while a listed node has no Node.
const MEMBERS_INTERVAL: Duration = Duration::from_secs(5);

pub(super) async fn run(run: &Run) -> anyhow::Result<()> {
    let client = api::connect_locally(&run.settings).await?;
    run.lasting(follow(&client, &run.settings)).await
}

async fn follow(client: &Client, settings: &Settings) -> anyhow::Result<()> {
    let mut lists = watch_object(cluster::config_maps(client), CONTROL_NODES);
    let mut nodes = SelectAll::<LocalBoxStream<'static, anyhow::Result<(String, bool)>>>::new();
    let (mut roster, mut version) = (Roster::default(), None::<String>);
    loop {
        tokio::select! {
            next = lists.try_next() => {
                let list = next?.context("the watch has ended")?.unwrap_or_default();
                version.clone_from(&list.metadata.resource_version);
                let mut listed = cluster::parse_control_nodes(list)?;
                listed.remove(&settings.node.name);
                roster.follow(&listed, Instant::now());
                nodes.clear();
                for name in listed.into_keys() {
                    let versions = watch_object(Api::<Node>::all(client.clone()), &name);
                    let presence = versions.map(move |node| anyhow::Ok((name.clone(), node?.is_some())));
                    nodes.push(presence.boxed_local());
                }
            }
            Some(seen) = nodes.next() => {
                let (name, exists) = seen?;
                roster.note_node(&name, exists);
            }
            () = tokio::time::sleep(MEMBERS_INTERVAL), if roster.lacks_a_node() => {}
        }
        if roster.lacks_a_node()
            && let Err(error) = drop_departed(client, settings, &mut roster, version.as_deref()).await
        {
            // Usual while the store elects a leader, or when another agent was first. The next round tries again.
            tracing::debug!(error = describe(&error), "cannot drop departed control nodes");
        }
    }
}

async fn drop_departed(
    client: &Client,
    settings: &Settings,
    roster: &mut Roster,
    version: Option<&str>,
) -> anyhow::Result<()> {
    let store = Store::of(settings);
    let members = tokio::task::spawn_blocking(move || store.members()).await??;
    // A join has one such period to list itself, and one to add its member.
    let join_limit = settings.node.timeouts.store().saturating_mul(2);
    let departed = roster.departed(&members, join_limit, Instant::now());
    if departed.is_empty() {
        return Ok(());
    }
    let data: BTreeMap<_, _> = departed.iter().map(|name| (name, None::<String>)).collect();
    let patch = Patch::Merge(json!({"metadata": {"resourceVersion": version}, "data": data}));
    cluster::config_maps(client)
        .patch(CONTROL_NODES, &PatchParams::default(), &patch)
        .await?;
    let list = objects::config_map(CONTROL_NODES, &json!({}));
    let message = format!("Dropped control nodes that have neither a store member nor a Node: {departed:?}");
    repairs::record(client, settings, &list, "ControlNodeDropped", &message).await;
    for name in &departed {
        roster.0.remove(name);
    }
    Ok(())
}

/// What is known of the other listed control nodes, by name.
#[derive(Default)]
struct Roster(BTreeMap<String, Entry>);

struct Entry {
    address: SocketAddr,
    listed_at: Instant,
    lacks_node: bool,
    /// It was seen with a Node or a member, so it is not waiting for its first.
    has_joined: bool,
}

impl Roster {
    fn follow(&mut self, listed: &ControlNodes, now: Instant) {
        self.0
            .retain(|name, entry| listed.get(name) == Some(&entry.address));
        for (name, &address) in listed {
            self.0.entry(name.clone()).or_insert(Entry {
                address,
                listed_at: now,
                lacks_node: false,
                has_joined: false,
            });
        }
    }

    fn note_node(&mut self, name: &str, exists: bool) {
        if let Some(entry) = self.0.get_mut(name) {
            entry.lacks_node = !exists;
            entry.has_joined |= exists;
        }
    }

    fn lacks_a_node(&self) -> bool {
        self.0.values().any(|entry| entry.lacks_node)
    }

    fn departed(&mut self, members: &[Member], join_limit: Duration, now: Instant) -> Vec<String> {
        let mut departed = Vec::new();
        for (name, entry) in &mut self.0 {
            let url = peer_url(entry.address.ip());
            if members
                .iter()
                .any(|member| member.name == *name || member.peer_urls.contains(&url))
            {
                entry.has_joined = true;
            } else if entry.lacks_node
                && (entry.has_joined || now.duration_since(entry.listed_at) >= join_limit)
            {
                departed.push(name.clone());
            }
        }
        departed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_secs(240);

    fn listing(now: Instant) -> Roster {
        let mut roster = Roster::default();
        roster.follow(&[("b".to_owned(), "192.0.2.2:6443".parse().unwrap())].into(), now);
        roster
    }

    #[test]
    fn drops_a_node_once_its_member_and_its_node_are_gone() {
        let now = Instant::now();
        let mut roster = listing(now);
        let unstarted = Member {
            id: String::new(),
            name: String::new(),
            peer_urls: vec!["https://192.0.2.2:2380".to_owned()],
            client_urls: Vec::new(),
            is_learner: true,
        };
        roster.note_node("b", true);
        assert!(roster.departed(&[], LIMIT, now + LIMIT).is_empty());
        roster.note_node("b", false);
        assert!(roster.departed(&[unstarted], LIMIT, now + LIMIT).is_empty());
        assert_eq!(roster.departed(&[], LIMIT, now), ["b"]);
    }

    #[test]
    fn keeps_a_joining_node_until_its_time_is_up() {
        let now = Instant::now();
        let mut roster = listing(now);
        roster.note_node("b", false);
        assert!(roster.departed(&[], LIMIT, now + LIMIT / 2).is_empty());
        assert_eq!(roster.departed(&[], LIMIT, now + LIMIT), ["b"]);
    }
}
