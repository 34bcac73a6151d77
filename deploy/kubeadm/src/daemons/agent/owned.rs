//! Restores the API objects that kubeadm owns, the list of control nodes and this Node's role. It deletes no object.
//!
//! It uses this node's own API server, so a node that has left the store cannot write its outdated copies.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::Context;
use futures::TryStreamExt;
use k8s_openapi::api::core::v1::Node;
use keelson_client::watch_object;
use kube::api::{DynamicObject, Patch};
use kube::runtime::watcher::{self, Event};
use kube::{Api, Client, ResourceExt};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::duty::Run;
use super::runner::run_part;
use crate::certificates::pki;
use crate::io::files;
use crate::io::text::describe;
use crate::model::cluster::CONTROL_NODES;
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

struct Keeper<'a> {
    client: Client,
    settings: &'a Settings,
}

impl Keeper<'_> {
    /// Every release's `reset` empties the kubelet's directory, so no copy reaches another cluster.
    fn path(&self, key: &str) -> PathBuf {
        self.settings
            .layout
            .kubelet()
            .join(format!("keelson-objects/{key}.json"))
    }

    async fn follow(&self, run: &Run, key: &str, collection: &Collection) -> anyhow::Result<()> {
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
        let mut is_listing = true;
        loop {
            // A slow pass does what the end of a list does.
            let next = match is_listing {
                true => events.try_next().await,
                false => run
                    .wait(events.try_next())
                    .await
                    .unwrap_or(Ok(Some(Event::InitDone))),
            };
            let event = match next {
                Ok(event) => event.context("the watch has ended")?,
                Err(error) => return self.regain_access(error, &copies, names).await,
            };
            is_listing = matches!(event, Event::Init | Event::InitApply(_));
            match event {
                Event::Init => missing.clone_from(names),
                Event::InitDone => {}
                Event::InitApply(object) | Event::Apply(object) if names.contains(&object.name_any()) => {
                    missing.remove(&object.name_any());
                    let object = typed(object);
                    unrecorded.push(object.clone());
                    match copies.lost_documents(&object) {
                        Some(patch) => self.restore_documents(&object, patch).await?,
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
                outcome.and(recorded)?;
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

    async fn follow_node(&self, run: &Run) -> anyhow::Result<()> {
        let (nodes, name) = (Api::<Node>::all(self.client.clone()), &self.settings.node.name);
        let path = self.path("Node");
        run.follow(watch_object(nodes.clone(), name), async |version, _| {
            let Some(node) = version.map(|node| json!(node)) else {
                return Ok(());
            };
            let Some(patch) = load::<Marks>(&path).patch(&node) else {
                save(&path, &Marks::of(&node));
                return Ok(());
            };
            match nodes.patch(name, &Default::default(), &Patch::Merge(patch)).await {
                Ok(_) => {
                    let message = "Restored the Node's control-plane role";
                    repairs::record_on_node(&self.client, self.settings, "Restored", message).await;
                }
                // The watch delivers the newer version.
                Err(kube::Error::Api(status)) if status.code == 409 => {}
                Err(error) => return Err(error.into()),
            }
            Ok(())
        })
        .await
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
