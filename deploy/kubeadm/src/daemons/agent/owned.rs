//! Restores the API objects that kubeadm owns, the list of control nodes and this Node's role. It deletes no object.
//!
//! It uses this node's own API server, so a node that has left the store cannot write its outdated copies.

use std::collections::BTreeSet;
use std::mem::take;
use std::path::{Path, PathBuf};

use anyhow::Context;
use futures::TryStreamExt;
use k8s_openapi::api::core::v1::Node;
use keelson_client::{Object, watch_object};
use kube::api::{DynamicObject, Patch};
use kube::runtime::watcher::{self, Event};
use kube::{Api, Client, ResourceExt};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::duty::Run;
use super::runner::run_part;
use crate::certificates::pki;
use crate::io::files;
use crate::io::text::describe;
use crate::model::cluster::CONTROL_NODES;
use crate::model::layout::Layout;
use crate::model::owned::{Copies, Marks};
use crate::model::settings::Settings;
use crate::operations::owned::{self, Collection};
use crate::operations::{api, cluster, identity, repairs};

/// Bounds the memory that a list of large ConfigMaps takes.
const PAGE_SIZE: u32 = 20;

pub(super) async fn run(run: &Run) -> anyhow::Result<()> {
    let (client, settings) = (api::connect_locally(&run.settings).await?, &run.settings);
    let (keeper, collections) = (&Keeper { client, settings }, owned::collections(settings)?);
    let objects = collections.iter().map(|(key, collection)| {
        run_part(run, key, async move |part| {
            keeper.follow(part, key, collection).await
        })
    });
    let node = run_part(run, "Node", async |part| keeper.follow_node(part).await);
    run.wait_for(futures::future::join(futures::future::join_all(objects), node))
        .await;
    Ok(())
}

/// Lists the store's members that the list of control nodes lacks.
pub(super) async fn complete_control_nodes(run: &Run) -> anyhow::Result<()> {
    let client = &api::connect_locally(&run.settings).await?;
    let versions = watch_object(cluster::config_maps(client), CONTROL_NODES);
    run.follow(versions, async |found, _| match found {
        Some(list) => cluster::list_store_members(client, &run.settings, list).await,
        None => Ok(()),
    })
    .await
}

/// Every release's `reset` empties the kubelet's directory, so no copy reaches another cluster.
pub(crate) fn copies_file(layout: &Layout, key: &str) -> PathBuf {
    layout.kubelet().join(format!("keelson-objects/{key}.json"))
}

/// What the watch of one collection has shown.
pub(crate) struct Inventory<'a> {
    collection: &'a Collection,
    pub(crate) copies: Copies,
    is_listing: bool,
    missing: BTreeSet<String>,
    seen: Vec<Value>,
}

pub(crate) enum Step {
    /// Gives a ConfigMap the documents back that it has lost.
    RestoreDocuments { config_map: Value, patch: Value },
    /// Creates the `missing` objects, saves the copies, and records which of the `seen` objects are to stay deleted.
    Settle { missing: Vec<Value>, seen: Vec<Value> },
}

impl<'a> Inventory<'a> {
    pub(crate) fn new(collection: &'a Collection, copies: Copies) -> Self {
        Self {
            collection,
            copies,
            is_listing: true,
            missing: BTreeSet::new(),
            seen: Vec::new(),
        }
    }

    pub(crate) fn plan(&mut self, event: Event<DynamicObject>) -> Vec<Step> {
        let (Collection { sample, names }, mut steps) = (self.collection, Vec::new());
        // The items of a list lack their kind.
        let typed = |mut object: DynamicObject| {
            object.types = Deserialize::deserialize(sample).ok();
            json!(object)
        };
        self.is_listing = matches!(event, Event::Init | Event::InitApply(_));
        match event {
            Event::Init => self.missing.clone_from(names),
            Event::InitDone => {}
            Event::InitApply(object) | Event::Apply(object) if names.contains(&object.name_any()) => {
                self.missing.remove(&object.name_any());
                let object = typed(object);
                self.seen.push(object.clone());
                match self.copies.lost_documents(&object) {
                    Some(patch) => steps.push(Step::RestoreDocuments {
                        config_map: object,
                        patch,
                    }),
                    None => self.copies.remember(object),
                }
            }
            Event::Delete(object) if names.contains(&object.name_any()) => {
                self.missing.insert(object.name_any());
                self.copies.remember(typed(object));
            }
            _ => return steps,
        }
        if !self.is_listing {
            steps.push(Step::Settle {
                missing: self.copies.of(&take(&mut self.missing)),
                seen: take(&mut self.seen),
            });
        }
        steps
    }
}

struct Keeper<'a> {
    client: Client,
    settings: &'a Settings,
}

impl Keeper<'_> {
    async fn follow(&self, run: &Run, key: &str, collection: &Collection) -> anyhow::Result<()> {
        let (Collection { sample, names }, path) = (collection, copies_file(&self.settings.layout, key));
        let mut config = watcher::Config::default().page_size(PAGE_SIZE);
        if let Some(only) = names.first().filter(|_| names.len() == 1) {
            config = config.fields(&format!("metadata.name={only}"));
        }
        let mut events = keelson_client::watch(api::api_of(&self.client, sample)?, config);
        let mut inventory = Inventory::new(collection, load(&path));
        loop {
            // A slow pass does what the end of a list does.
            let next = match inventory.is_listing {
                true => events.try_next().await,
                false => run
                    .wait(events.try_next())
                    .await
                    .unwrap_or(Ok(Some(Event::InitDone))),
            };
            let event = match next {
                Ok(event) => event.context("the watch has ended")?,
                Err(error) => return self.regain_access(error, &inventory.copies, names).await,
            };
            for step in inventory.plan(event) {
                self.apply(step, &mut inventory.copies, &path).await?;
            }
        }
    }

    async fn apply(&self, step: Step, copies: &mut Copies, path: &Path) -> anyhow::Result<()> {
        match step {
            Step::RestoreDocuments { config_map, patch } => {
                let name = crate::model::owned::name(&config_map);
                if patch_version(&cluster::config_maps(&self.client), name, patch).await? {
                    let message = format!("Restored the documents that were removed from ConfigMap {name}");
                    repairs::record(&self.client, self.settings, &config_map, "Restored", &message).await;
                }
                Ok(())
            }
            Step::Settle { missing, seen } => {
                let outcome = self.restore(copies, missing).await;
                save(path, copies);
                outcome.and(owned::record_exemptions(&self.client, &seen).await)
            }
        }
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
    async fn restore(&self, copies: &mut Copies, missing: Vec<Value>) -> anyhow::Result<()> {
        let mut outcome = Ok(());
        for copy in missing {
            match owned::is_wanted(&self.client, &copy).await {
                Ok(true) => outcome = outcome.and(owned::restore(&self.client, self.settings, &copy).await),
                Ok(false) => copies.forget(crate::model::owned::name(&copy)),
                Err(error) => outcome = Err(error),
            }
        }
        outcome
    }

    async fn follow_node(&self, run: &Run) -> anyhow::Result<()> {
        let (nodes, name) = (Api::<Node>::all(self.client.clone()), &self.settings.node.name);
        let path = copies_file(&self.settings.layout, "Node");
        run.follow(watch_object(nodes.clone(), name), async |version, _| {
            let Some(node) = version.map(|node| json!(node)) else {
                return Ok(());
            };
            let Some(patch) = load::<Marks>(&path).patch(&node) else {
                save(&path, &Marks::of(&node));
                return Ok(());
            };
            if patch_version(&nodes, name, patch).await? {
                let message = "Restored the Node's control-plane role";
                repairs::record_on_node(&self.client, self.settings, "Restored", message).await;
            }
            Ok(())
        })
        .await
    }
}

/// Returns false if the object has changed since the version in the patch. The watch then delivers the newer one.
async fn patch_version<K: Object>(api: &Api<K>, name: &str, patch: Value) -> kube::Result<bool> {
    match api.patch(name, &Default::default(), &Patch::Merge(patch)).await {
        Err(kube::Error::Api(status)) if status.code == 409 => Ok(false),
        outcome => outcome.map(|_| true),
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
