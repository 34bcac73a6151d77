//! Phases: the steps of `init`, `join` and `restore`. Each can be skipped, run alone, or run again.

pub mod addons;
pub mod certs;
pub(crate) mod existing;
pub(crate) mod firewall;
pub(crate) mod paths;
pub mod preflight;
pub(crate) mod ranges;
pub(crate) mod risks;
pub mod runtime;
pub(crate) mod second_cluster;
pub mod services;
pub(crate) mod step;
pub(crate) mod store_log;
pub(crate) mod system;
pub(crate) mod trial;
pub mod upload;

use anyhow::{Context, ensure};
use futures::future::LocalBoxFuture;
use kube::Client;
use serde_json::Value;

use crate::certificates::kubeconfig::Target;
use crate::io::output::say;
use crate::model::cluster::ControlNodes;
use crate::model::configuration::Discovery;
use crate::model::firewall::Permission;
use crate::model::sealing::Key;
use crate::model::settings::Settings;
use crate::model::token::{Terms, Token};
use crate::operations::shared_keys::SharedKeys;

/// The inputs of one command that are not recorded on the node.
#[derive(Clone, Default)]
pub struct Options {
    pub tokens: Vec<(Token, Terms)>,
    pub discovery: Discovery,
    pub certificate_key: Option<Key>,
    pub upload_certs: bool,
    /// The value of `--addons`, or the add-ons of the cluster that is being joined.
    pub addons: Option<Vec<crate::model::addons::optional::Optional>>,
    pub hide_token: bool,
    pub hide_key: bool,
    pub ignore_preflight_errors: Vec<String>,
    pub dry_run: bool,
    /// An earlier run of the same command was interrupted, so its files and ports are expected.
    pub resuming: bool,
}

impl Options {
    /// The options that all commands share. `interrupted` is the record of an earlier, unfinished run.
    pub(crate) fn common(
        local: &crate::model::configuration::InitConfiguration,
        settings: &Settings,
        interrupted: Option<&Settings>,
    ) -> anyhow::Result<Self> {
        if let Some(Settings { node: old, .. }) = interrupted {
            ensure!(
                (&old.name, old.address, old.control_plane)
                    == (
                        &settings.node.name,
                        settings.node.address,
                        settings.node.control_plane
                    ),
                "this machine was set up as {} at {}; to change its name, address or role, run 'kubeadm reset' first",
                old.name,
                old.address
            );
        }
        Ok(Self {
            certificate_key: local.certificate_key.as_deref().map(str::parse).transpose()?,
            ignore_preflight_errors: local.node_registration.ignore_preflight_errors.clone(),
            dry_run: local.dry_run,
            resuming: interrupted.is_some(),
            ..Self::default()
        })
    }
}

/// The state that phases share.
#[derive(Clone)]
pub struct Run {
    pub settings: Settings,
    pub options: Options,
    /// What `join` has learned about the cluster.
    pub found: Option<Found>,
    /// The value of `--open-firewall`.
    pub(crate) firewall: Option<Permission>,
    /// Whether a Node that is already a control node keeps the labels and taints that the operator has left it.
    pub(crate) keeps_marks: bool,
    /// Units that are written but not started. They start together, which saves reloads of systemd.
    queued: Vec<&'static str>,
}

/// One step. `run` receives the last part of the name.
pub struct Phase {
    pub name: &'static str,
    pub about: &'static str,
    pub run: &'static Action,
}

pub(crate) type Action = dyn for<'a> Fn(&'a mut Run, &'static str) -> LocalBoxFuture<'a, anyhow::Result<()>>;

/// Builds a table from rows of `"name" => function: "description"`.
macro_rules! table {
    ($($name:literal => $run:path: $about:literal,)*) => {
        &[$(Phase { name: $name, about: $about, run: &|run, part| Box::pin($run(run, part)) },)*]
    };
}
pub(crate) use table;

impl Phase {
    /// Whether a name selects this phase, directly or through its parent.
    pub fn matches(&self, name: &str) -> bool {
        let name = name.trim_end_matches("/all");
        self.name == name || self.name.split('/').next() == Some(name)
    }
}

/// The phases named in `only` (all, if it is empty) and not in `skip`.
pub fn select<'a>(table: &'a [Phase], only: &[String], skip: &[String]) -> anyhow::Result<Vec<&'a Phase>> {
    for name in only.iter().chain(skip) {
        ensure!(
            table.iter().any(|phase| phase.matches(name)),
            "invalid phase name: {name}"
        );
    }
    let named = |names: &[String], phase: &Phase| names.iter().any(|name| phase.matches(name));
    Ok(table
        .iter()
        .filter(|phase| (only.is_empty() || named(only, phase)) && !named(skip, phase))
        .collect())
}

/// The table as help text.
pub fn describe(table: &[Phase]) -> String {
    let rows: String = table
        .iter()
        .map(|phase| format!("\n  {:46}{}", phase.name, phase.about))
        .collect();
    format!("Phases:{rows}")
}

/// Separates the preflight phase, which changes nothing, from the rest.
pub fn split_preflight<'a>(phases: &'a [&'static Phase]) -> (&'a [&'static Phase], &'a [&'static Phase]) {
    phases.split_at(
        phases
            .iter()
            .take_while(|phase| phase.name == "preflight")
            .count(),
    )
}

impl Run {
    pub fn new(settings: Settings, options: Options) -> Self {
        Self {
            settings,
            options,
            found: None,
            firewall: None,
            keeps_marks: false,
            queued: Vec::new(),
        }
    }

    /// Runs phases in order and starts the units they wrote.
    pub async fn execute(&mut self, phases: &[&Phase]) -> anyhow::Result<()> {
        for phase in phases {
            self.execute_phase(phase).await?;
        }
        self.start_queued()
    }

    async fn execute_phase(&mut self, phase: &Phase) -> anyhow::Result<()> {
        let part = phase.name.rsplit('/').next().unwrap_or(phase.name);
        (phase.run)(self, part)
            .await
            .with_context(|| format!("error execution phase {}", phase.name))
    }

    /// Runs or previews phases that the operator has named. They leave nothing to resume, so they have no journal.
    pub(crate) async fn execute_alone(&mut self, phases: &[&Phase]) -> anyhow::Result<()> {
        if self.options.dry_run {
            self.preview(phases)
        } else {
            self.execute(phases).await
        }
    }

    /// Records that a command has begun or, with `None`, finished.
    pub fn record(&mut self, unfinished: Option<&str>) -> anyhow::Result<()> {
        self.settings.unfinished = unfinished.map(str::to_owned);
        self.settings.save()
    }

    /// Prints what the phases would do.
    pub fn preview(&self, phases: &[&Phase]) -> anyhow::Result<()> {
        for phase in phases {
            say(
                "dryrun",
                format!("Would run phase {}: {}", phase.name, phase.about),
            );
            if phase.name == "firewall" {
                firewall::preview(self)?;
            }
        }
        for unit in crate::render::units::of(&self.settings)? {
            for (path, text) in services::files_of(&self.settings, &unit)? {
                say(
                    "dryrun",
                    format!("The node's {} would be:\n{text}", path.display()),
                );
            }
        }
        Ok(())
    }
}

/// The cluster that is being joined.
#[derive(Clone)]
pub struct Found {
    pub target: Target,
    /// The kubeconfig user entry for TLS bootstrap.
    pub credentials: Value,
    pub client: Client,
    pub control_nodes: ControlNodes,
    pub keys: SharedKeys,
    /// Whether this node has been added to the list of control nodes.
    pub registered: bool,
}
