//! Restores the API objects that kubeadm owns, the list of control nodes and this Node's role. It deletes no object.
//!
//! It uses this node's own API server, so a node that has left the store cannot write its outdated copies.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use futures::TryStreamExt;
use k8s_openapi::api::core::v1::Node;
use keelson_client::watch_object;
use kube::api::{DynamicObject, Patch};
use kube::runtime::watcher::{self, Event};
use kube::{Api, Client, ResourceExt};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::findings::Findings;
use super::holds::unless_held;
use super::{RETRY_DELAY, departures, on_change, repeat};
use crate::certificates::pki;
use crate::io::files;
use crate::io::text::describe;
use crate::model::cluster::CONTROL_NODES;
use crate::model::holds;
use crate::model::owned::{Copies, Marks};
use crate::model::settings::Settings;
use crate::operations::owned::{self, Collection};
use crate::operations::{api, cluster, identity, repairs};

/// Bounds the memory that a list of large ConfigMaps takes.
const PAGE_SIZE: u32 = 20;

pub(super) async fn run(settings: &Settings, findings: &Findings) {
    // Its rollback deletes objects. It restarts the agent when it finishes.
    if crate::model::adoption::is_unfinished(&settings.layout) {
        return;
    }
    repeat("follow kubeadm's objects", RETRY_DELAY * 3, async || {
        let client = api::connect(&api::own_conf(&settings.layout), Some(&settings.local_server())).await?;
        let keeper = Keeper {
            client,
            settings,
            findings,
            failures: RefCell::default(),
        };
        let collections = owned::collections(settings)?;
        unless_held(settings, holds::OBJECTS, async {
            keeper.run(&collections).await;
            Ok(())
        })
        .await
    })
    .await;
}

struct Keeper<'a> {
    client: Client,
    settings: &'a Settings,
    findings: &'a Findings,
    /// By collection, why an object could not be restored.
    failures: RefCell<BTreeMap<String, String>>,
}

impl Keeper<'_> {
    async fn run(&self, collections: &BTreeMap<String, Collection>) {
        let pause = RETRY_DELAY * 3;
        let objects = collections.iter().map(|(key, collection)| {
            repeat("restore deleted objects", pause, async move || {
                self.follow(key, collection).await
            })
        });
        tokio::join!(
            futures::future::join_all(objects),
            repeat("restore the Node's role", pause, async || self
                .follow_node()
                .await),
            repeat("drop departed control nodes", pause, async || {
                departures::follow(&self.client, self.settings).await
            }),
            repeat("complete the list of control nodes", pause, async || {
                on_change(&self.client, CONTROL_NODES, async |found| match found {
                    Some(list) => cluster::list_store_members(&self.client, self.settings, list).await,
                    None => Ok(()),
                })
                .await
            }),
        );
    }

    /// Every release's `reset` empties the kubelet's directory, so no copy reaches another cluster.
    fn path(&self, key: &str) -> PathBuf {
        self.settings
            .layout
            .kubelet()
            .join(format!("keelson-objects/{key}.json"))
    }

    async fn follow(&self, key: &str, collection: &Collection) -> anyhow::Result<()> {
        let (Collection { sample, names }, path) = (collection, self.path(key));
        let mut config = watcher::Config::default().page_size(PAGE_SIZE);
        if let Some(only) = names.first().filter(|_| names.len() == 1) {
            config = config.fields(&format!("metadata.name={only}"));
        }
        let mut events = keelson_client::watch(api::api_of(&self.client, sample)?, config);
        let (mut copies, mut missing) = (load::<Copies>(&path), BTreeSet::new());
        let mut unrecorded = Vec::new();
        // The items of a list lack their kind.
        let types = serde_json::from_value(sample.clone()).ok();
        let typed = |object| {
            json!(DynamicObject {
                types: Clone::clone(&types),
                ..object
            })
        };
        loop {
            let event = match events.try_next().await {
                Ok(Some(event)) => event,
                Ok(None) => return Ok(()),
                Err(error) => return self.regain_access(error, &copies, names).await,
            };
            let is_listing = matches!(event, Event::Init | Event::InitApply(_));
            match event {
                Event::Init => missing.clone_from(names),
                Event::InitDone => {}
                Event::InitApply(object) | Event::Apply(object) if names.contains(&object.name_any()) => {
                    missing.remove(&object.name_any());
                    let object = typed(object);
                    unrecorded.push(object.clone());
                    match copies.lost_documents(&object) {
                        Some(patch) => self.report(key, self.restore_documents(&object, patch).await)?,
                        None => copies.remember(object),
                    }
                }
                Event::Delete(object) if names.contains(&object.name_any()) => {
                    missing.insert(object.name_any());
                    copies.remember(typed(object));
                }
                _ => continue,
            }
            if !is_listing {
                let outcome = self.restore(&mut copies, &std::mem::take(&mut missing)).await;
                save(&path, &copies);
                let recorded = self.record_exemptions(std::mem::take(&mut unrecorded)).await;
                self.report(key, outcome.and(recorded))?;
            }
        }
    }

    async fn record_exemptions(&self, objects: Vec<Value>) -> anyhow::Result<()> {
        for object in &objects {
            owned::record_exemption(&self.client, object).await?;
        }
        Ok(())
    }

    async fn restore_documents(&self, config_map: &Value, patch: Value) -> anyhow::Result<()> {
        let name = crate::model::owned::name(config_map);
        match cluster::config_maps(&self.client)
            .patch(name, &Default::default(), &Patch::Merge(patch))
            .await
        {
            Ok(_) => {
                let message = format!("Restored the documents that were removed from ConfigMap {name}");
                repairs::record(&self.client, self.settings, config_map, "Restored", &message).await;
            }
            // The watch delivers the newer version.
            Err(kube::Error::Api(status)) if status.code == 409 => {}
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    /// Without its own binding, the agent cannot even see that it is missing.
    async fn regain_access(
        &self,
        error: watcher::Error,
        copies: &Copies,
        names: &BTreeSet<String>,
    ) -> anyhow::Result<()> {
        if matches!(&error, watcher::Error::InitialListFailed(kube::Error::Api(status)) if status.code == 403)
            && names.contains(pki::AGENTS)
        {
            match copies.of(names).into_iter().find(owned::is_agent_binding) {
                Some(binding) => owned::restore(&self.client, self.settings, &binding).await?,
                None => identity::establish(self.settings).await?,
            }
        }
        Err(error.into())
    }

    /// An object that fails does not hold the others back.
    async fn restore(&self, copies: &mut Copies, missing: &BTreeSet<String>) -> anyhow::Result<()> {
        let mut outcome = Ok(());
        for copy in copies.of(missing) {
            match owned::is_wanted(&self.client, &copy).await {
                Ok(true) => outcome = outcome.and(owned::restore(&self.client, self.settings, &copy).await),
                Ok(false) => copies.forget(crate::model::owned::name(&copy)),
                Err(error) => outcome = Err(error),
            }
        }
        outcome
    }

    fn report(&self, key: &str, outcome: anyhow::Result<()>) -> anyhow::Result<()> {
        let mut failures = self.failures.borrow_mut();
        match &outcome {
            Ok(()) => failures.remove(key),
            Err(error) => failures.insert(key.to_owned(), describe(error)),
        };
        self.findings
            .replace(holds::OBJECTS, Vec::from_iter(failures.clone()));
        outcome
    }

    async fn follow_node(&self) -> anyhow::Result<()> {
        let (nodes, name) = (Api::<Node>::all(self.client.clone()), &self.settings.node.name);
        let mut versions = watch_object(nodes.clone(), name);
        let path = self.path("Node");
        while let Some(version) = versions.try_next().await? {
            let Some(node) = version.map(|node| json!(node)) else {
                continue;
            };
            if let Some(patch) = load::<Marks>(&path).patch(&node) {
                match nodes.patch(name, &Default::default(), &Patch::Merge(patch)).await {
                    Ok(_) => {
                        let message = "Restored the Node's control-plane role";
                        repairs::record_on_node(&self.client, self.settings, "Restored", message).await;
                    }
                    // The watch delivers the newer version.
                    Err(kube::Error::Api(status)) if status.code == 409 => {}
                    Err(error) => return self.report("Node", Err(error.into())),
                }
            } else {
                save(&path, &Marks::of(&node));
                self.report("Node", Ok(()))?;
            }
        }
        Ok(())
    }
}

/// A damaged file counts as empty, and is written again from the API.
fn load<T: DeserializeOwned + Default>(path: &Path) -> T {
    files::read_json(path).ok().flatten().unwrap_or_default()
}

/// A full disk must not end the watch, which restores objects without the file.
fn save<T: Serialize + DeserializeOwned + Default + PartialEq>(path: &Path, value: &T) {
    if load::<T>(path) != *value
        && let Err(error) = files::write_private(path, &json!(value).to_string())
    {
        tracing::warn!(
            error = describe(&error),
            "failed to save the copies of kubeadm's objects"
        );
    }
}
