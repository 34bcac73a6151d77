//! The effects that only a restore needs, and their implementation on the real machine.

use std::path::Path;

use anyhow::Result;

use crate::engine::Host;
use crate::model::cluster::ControlNodes;
use crate::model::settings::Settings;
use crate::operations::addons::objects;
use crate::operations::backup::Manifest;
use crate::operations::backup::node_files::NodeFiles;
use crate::operations::live_cluster::Search;
use crate::operations::machine::Machine;
use crate::operations::shared_keys::{self, SharedKeys};
use crate::operations::{api, cluster, compression, registries};
use crate::phase::second_cluster::{self, Founder};
use crate::phase::{Phase, Run};

pub(crate) trait RestoreHost: Host {
    type Client;

    /// Fails if a server of the backed-up cluster still answers.
    async fn refuse_live_cluster(&self, manifest: &Manifest, run: &Run) -> Result<()>;
    /// Runs phases of `init`, and starts the units that they write.
    async fn run_phases(&self, run: &mut Run, phases: &[&Phase]) -> Result<()>;
    fn write_keys(&self, settings: &Settings, keys: &SharedKeys) -> Result<()>;
    /// Replaces the member's data.
    fn restore_store(&self, settings: &Settings, snapshot: &Path) -> Result<()>;
    /// Writes the files of the node `old` that this machine lacks.
    fn restore_files(&self, files: &NodeFiles, old: &Settings, new: &Settings) -> Result<()>;
    async fn connect(&self, settings: &Settings) -> Result<Self::Client>;
    async fn list_control_nodes(&self, client: &Self::Client) -> Result<ControlNodes>;
    async fn forget_control_node(&self, client: &Self::Client, name: &str) -> Result<()>;
    /// Gives the add-ons' objects, which an earlier release may have written, this release's form.
    async fn update_objects(&self, settings: &Settings) -> Result<()>;
    /// Signs the stored registry setting anew, if the backup vouches for its digest.
    async fn reinstate_registries(
        &self,
        settings: &Settings,
        is_vouched_for: impl Fn(&str) -> bool,
    ) -> Result<()>;
    fn enable_compression(&self, settings: &Settings);
}

impl RestoreHost for Machine {
    type Client = kube::Client;

    async fn refuse_live_cluster(&self, manifest: &Manifest, run: &Run) -> Result<()> {
        let signs = Search::of_backup(manifest, &run.settings).signs().await;
        let advice = "power off or reset its control nodes, or test the backup with --rehearse";
        second_cluster::refuse(&signs, Founder::Newcomer { run, advice })
    }

    async fn run_phases(&self, run: &mut Run, phases: &[&Phase]) -> Result<()> {
        run.execute(phases).await
    }

    fn write_keys(&self, settings: &Settings, keys: &SharedKeys) -> Result<()> {
        shared_keys::write(settings, keys)
    }

    fn restore_store(&self, settings: &Settings, snapshot: &Path) -> Result<()> {
        super::restore_store(settings, snapshot)
    }

    fn restore_files(&self, files: &NodeFiles, old: &Settings, new: &Settings) -> Result<()> {
        files.restore(old, new)
    }

    async fn connect(&self, settings: &Settings) -> Result<Self::Client> {
        api::admin(settings).await
    }

    async fn list_control_nodes(&self, client: &Self::Client) -> Result<ControlNodes> {
        cluster::control_nodes(client).await
    }

    async fn forget_control_node(&self, client: &Self::Client, name: &str) -> Result<()> {
        cluster::unregister(client, name).await
    }

    async fn update_objects(&self, settings: &Settings) -> Result<()> {
        objects::update(&api::admin(settings).await?, settings).await
    }

    async fn reinstate_registries(
        &self,
        settings: &Settings,
        is_vouched_for: impl Fn(&str) -> bool,
    ) -> Result<()> {
        registries::reinstate(settings, is_vouched_for).await
    }

    fn enable_compression(&self, settings: &Settings) {
        compression::enable(settings);
    }
}
