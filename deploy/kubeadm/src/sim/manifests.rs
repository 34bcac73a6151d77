//! Runs the agent's pass over its manifests directory. Each pass is that of a newly started agent.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use futures::FutureExt;
use k8s_openapi::api::core::v1::Secret;
use keelson_client::EventType;
use serde_json::Value;

use super::machine::key;
use super::world::World;
use crate::daemons::agent::manifests::{Contents, Directory};
use crate::io::files;
use crate::model::layout::Layout;
use crate::model::manifests::{Applied, Object};
use crate::operations::manifests::host::ManifestHost;
use crate::render::units;

/// A node, and the store cluster behind its API server. An object's name is also its UID.
struct Agent<'a> {
    world: &'a mut World,
    node: usize,
    store: u32,
}

impl World {
    pub fn add_manifest(&mut self, node: usize, name: &str) {
        let path = Layout::default()
            .cluster_manifests()
            .join(format!("{name}.prune.yaml"));
        let text = format!("{{apiVersion: v1, kind: Namespace, metadata: {{name: {name}}}}}");
        self.machines[node].write(&path, &text, 0o600);
        self.note("add_manifest", node, name);
    }

    pub fn delete_last_manifest(&mut self, node: usize) {
        let machine = &mut self.machines[node];
        let Some(path) = machine.below(&Layout::default().cluster_manifests()).pop() else {
            return;
        };
        machine.files.remove(key(&path));
        let name = files::name(&path).replace(".prune.yaml", "");
        self.note("delete_manifest", node, &name);
        self.expected.released.insert(name);
    }

    /// If the pass has written to the API, a second one must not.
    pub fn apply_manifests(&mut self, node: usize) {
        let revisions = |world: &Self| world.stores.values().map(|data| data.revision).sum::<u64>();
        let mut writes = || {
            let before = revisions(self);
            self.pass_over_manifests(node);
            revisions(self) != before
        };
        if writes() && writes() {
            self.violate("a second pass over the manifests writes again".to_owned());
        }
    }

    fn pass_over_manifests(&mut self, node: usize) {
        let (layout, machine) = (Layout::default(), &self.machines[node]);
        let (Ok(store), true) = (self.api(node), machine.running.contains_key(units::AGENT)) else {
            return;
        };
        let (name, paths) = (machine.name.clone(), machine.below(&layout.cluster_manifests()));
        let directories = BTreeMap::from([(layout.cluster_manifests(), machine.manifests_id.to_string())]);
        let contents = Contents {
            files: &paths,
            directories: &directories,
        };
        let agent = Agent {
            world: self,
            node,
            store,
        };
        let opened = Directory::open(agent, &name, &layout).now_or_never();
        let mut directory = opened.unwrap().unwrap();
        let outcome = directory
            .pass(&contents, std::future::ready(Ok(false)))
            .now_or_never();
        assert_eq!(outcome.unwrap().unwrap(), Some(Vec::new()));
    }
}

impl ManifestHost for Agent<'_> {
    type Writer = ();

    fn read_file(&self, path: &Path) -> Result<String> {
        let machine = &self.world.machines[self.node];
        Ok(machine.read(path).context("no such file")?.to_owned())
    }

    fn write_secret_file(&mut self, path: &Path, text: &str) -> Result<()> {
        self.world.machines[self.node].write(path, text, 0o600);
        Ok(())
    }

    async fn read_manifest<T: Send + 'static>(
        &self,
        path: PathBuf,
        examine: impl FnOnce(Result<Vec<u8>>) -> T + Send + 'static,
    ) -> Result<T> {
        Ok(examine(self.read_file(&path).map(String::into_bytes)))
    }

    async fn fetch_secret(&self, name: &str) -> Result<Option<Secret>> {
        Ok(self.world.stores[&self.store].secrets.get(name).cloned())
    }

    async fn ensure_secret(&mut self, secret: &Value) -> Result<()> {
        let secret: Secret = serde_json::from_value(secret.clone())?;
        let name = secret.metadata.name.clone().unwrap();
        self.world
            .commit(self.store, |data| _ = data.secrets.insert(name, secret));
        Ok(())
    }

    fn writer(&self) -> Self::Writer {}

    async fn apply(&mut self, _: &mut Self::Writer, object: &Object) -> Result<Applied> {
        let name = &object.key.name;
        self.world.expected.objects.insert(name.clone());
        self.world
            .commit(self.store, |data| _ = data.objects.insert(name.clone()));
        Ok(Applied {
            key: object.key.clone(),
            uid: name.clone(),
            seen_in: None,
        })
    }

    async fn delete(&mut self, _: &mut Self::Writer, object: &Applied) -> Result<bool> {
        let mut was_there = false;
        self.world
            .commit(self.store, |data| was_there = data.objects.remove(&object.uid));
        Ok(was_there)
    }

    fn event(&mut self, _: EventType, reason: &str, message: &str) {
        self.world.log.push(format!("    [agent] {message}"));
        self.world.outcomes.push(format!("manifest: {reason}"));
    }
}
