//! What the agent's duties share.

use std::cell::{OnceCell, RefCell};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, NodeCondition, NodeStatus};
use keelson_base::Shutdown;
use keelson_client::informer::informer_trimmed;
use keelson_client::{Event, Informer, Object};
use kube::runtime::watcher;
use kube::{Api, Client, ResourceExt};
use tokio::sync::{Notify, watch};
use tokio_util::task::TaskTracker;

use super::findings::Findings;
use crate::model::addons::optional::Optional;
use crate::model::holds;
use crate::model::settings::Settings;

/// How often a duty that waits for the end of an upgrade looks for it.
const UPGRADE_RECHECK: Duration = Duration::from_secs(1);

pub(super) struct Agent {
    pub(super) client: Client,
    pub(super) settings: Arc<Settings>,
    pub(super) findings: Findings,
    /// The order annotation of this node's Node.
    pub(super) order: watch::Sender<Option<String>>,
    /// The annotation that asks this node to act as a trial pod's application.
    pub(super) visit: watch::Sender<Option<String>>,
    /// The add-ons that are enabled for this node, once the API has named them.
    pub(super) enabled_addons: watch::Sender<Option<Vec<Optional>>>,
    /// The certificates that were replaced before the agent had a client.
    pub(super) replaced_certificates: Vec<PathBuf>,
    /// There is a new backup or a new backup target.
    pub(super) upload_due: Notify,
    pub(super) shutdown: Shutdown,
    /// The tasks that give something up at shutdown. The agent waits for them.
    pub(super) leaving: TaskTracker,
    nodes: OnceCell<Cache<Node>>,
    /// Each duty that waits for its hold has a receiver, which it drops when it looks at the hold.
    next_hold_change: RefCell<watch::Sender<()>>,
}

impl Agent {
    pub(super) fn new(
        client: Client,
        settings: Arc<Settings>,
        replaced_certificates: Vec<PathBuf>,
        shutdown: Shutdown,
    ) -> Self {
        Self {
            client,
            settings,
            findings: Findings::default(),
            order: watch::Sender::default(),
            visit: watch::Sender::default(),
            enabled_addons: watch::Sender::default(),
            replaced_certificates,
            upload_due: Notify::new(),
            shutdown,
            leaving: TaskTracker::new(),
            nodes: OnceCell::new(),
            next_hold_change: RefCell::default(),
        }
    }

    /// Whether the node may still be rolled back. The agent's release and settings may then be on trial.
    pub(super) fn is_upgrading(&self) -> bool {
        self.settings.layout.rollback().exists()
    }

    /// For work that a rollback could not undo, or that would hide a fault from the health gate.
    pub(super) async fn until_upgrade_ends(&self) {
        while self.is_upgrading() {
            tokio::time::sleep(UPGRADE_RECHECK).await;
        }
    }

    /// Returns once every waiting duty has looked at its hold.
    pub(super) async fn announce_holds(&self) {
        let change = self.next_hold_change.take();
        change.send_replace(());
        change.closed().await;
    }

    /// Waits until a hold is set, or until it is released.
    pub(super) async fn until_hold_is(&self, name: &str, is_held: bool) {
        loop {
            let mut change = self.next_hold_change.borrow().subscribe();
            if holds::is_held(&self.settings.layout, name) == is_held {
                return;
            }
            _ = change.changed().await;
        }
    }

    /// The labels, addresses and readiness of all Nodes. The first call starts the watch.
    pub(super) fn nodes(&self) -> &Cache<Node> {
        self.nodes.get_or_init(|| {
            let nodes = Api::all(keelson_client::relevant_changes_only(self.client.clone()));
            Cache::new(
                informer_trimmed(nodes, watcher::Config::default(), trim),
                |old, new| old.status == new.status && old.labels() == new.labels(),
            )
        })
    }
}

/// An informer and the signal of its changes. Its watch lasts as long as the process, so a duty starts it only once.
pub(super) struct Cache<K: Object> {
    pub(super) objects: Informer<K>,
    changed: watch::Sender<()>,
}

impl<K: Object> Cache<K> {
    pub(super) fn new(objects: Informer<K>, is_same: fn(&K, &K) -> bool) -> Self {
        let changed = watch::Sender::new(());
        let sender = changed.clone();
        objects.on(move |event| {
            if !matches!(event, Event::Modified { old, new } if is_same(old, new)) {
                sender.send_replace(());
            }
        });
        Self { objects, changed }
    }

    /// Waits for the first list, and returns a receiver for the changes after it.
    pub(super) async fn synced(&self) -> watch::Receiver<()> {
        self.objects.synced().await;
        self.changed.subscribe()
    }
}

/// Keeps of a Node only its identity, its labels, its addresses and whether it is ready.
fn trim(node: &mut Node) {
    let status = node.status.take().unwrap_or_default();
    let ready = status
        .conditions
        .into_iter()
        .flatten()
        .filter(|one| one.type_ == "Ready");
    let bare = ready.map(|one| NodeCondition {
        type_: one.type_,
        status: one.status,
        ..NodeCondition::default()
    });
    node.status = Some(NodeStatus {
        addresses: status.addresses,
        conditions: Some(bare.collect()),
        ..NodeStatus::default()
    });
    (node.spec, node.metadata.annotations) = (None, None);
}
