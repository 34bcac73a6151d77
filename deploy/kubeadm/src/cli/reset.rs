//! The flags of `kubeadm reset`.

use std::path::PathBuf;

use anyhow::Context;
use clap::{Args, Subcommand};

use super::node::{LayoutArgs, NodeArgs, warn_without_effect};
use crate::commands::reset;
use crate::engine::Engine;
use crate::io::output::{say, warn};
use crate::model::configuration::{self, ResetConfiguration};
use crate::model::layout::{Layout, bin_dir};
use crate::model::service_manager::ServiceManager;
use crate::model::settings::Settings;
use crate::operations::machine::Machine;
use crate::phase::runtime;

const PHASES: [&str; 3] = ["preflight", "remove-etcd-member", "cleanup-node"];

#[derive(Debug, Subcommand)]
enum PhaseCommand {
    /// Run a single phase; only 'preflight' asks for confirmation
    Phase {
        /// The phase
        #[arg(value_parser = PHASES)]
        name: String,
    },
}

#[derive(Args, Debug)]
pub struct ResetArgs {
    #[command(subcommand)]
    phase: Option<PhaseCommand>,
    /// Path to a file with a ResetConfiguration.
    #[arg(long, global = true)]
    config: Option<PathBuf>,
    #[command(flatten)]
    node: NodeArgs,
    /// Do not ask for confirmation.
    #[arg(short, long, global = true)]
    force: bool,
    /// Keep certificates, administrators' kubeconfigs, settings and the store, so that 'init' resumes the same cluster.
    #[arg(long, global = true)]
    keep_data: bool,
    /// Phases to skip.
    #[arg(long, value_delimiter = ',', value_parser = PHASES)]
    skip_phases: Vec<String>,
    /// Print what would be done without changing anything.
    #[arg(long, global = true)]
    dry_run: bool,
    /// No effect: there is no such directory.
    #[arg(long, global = true)]
    cleanup_tmp_dir: bool,
    /// No effect: the node's own credentials are used.
    #[arg(long, global = true)]
    kubeconfig: Option<PathBuf>,
}

impl ResetArgs {
    /// Takes from the file what no flag sets, and expresses `phase` by skipping the others.
    fn merge(&mut self, file: ResetConfiguration) -> anyhow::Result<()> {
        for name in &file.skip_phases {
            anyhow::ensure!(PHASES.contains(&name.as_str()), "invalid phase name: {name}");
        }
        warn_without_effect(&[
            ("cleanup-tmp-dir", self.cleanup_tmp_dir || file.cleanup_tmp_dir),
            ("kubeconfig", self.kubeconfig.is_some()),
        ]);
        self.force |= file.force;
        self.dry_run |= file.dry_run;
        self.node.cri_socket = self.node.cri_socket.take().or(file.cri_socket);
        self.node.paths.cert_dir = self.node.paths.cert_dir.take().or(file.certificates_dir);
        self.skip_phases.extend(file.skip_phases);
        if let Some(PhaseCommand::Phase { name }) = &self.phase {
            self.skip_phases = PHASES.map(str::to_owned).into();
            self.skip_phases.retain(|other| other != name);
            self.force |= name != "preflight";
        }
        Ok(())
    }
}

/// The node's layout and settings: its record, or what an earlier `--keep-data` has kept.
fn find_node(paths: &LayoutArgs<false>) -> (Layout, Option<Settings>) {
    let layout = paths.layout();
    let found = Settings::load(&layout).and_then(|found| match found {
        None => reset::kept::load(&layout),
        found => Ok(found),
    });
    let recorded = found.unwrap_or_else(|error| {
        warn(format!("{error:#}; assuming default settings"));
        None
    });
    match &recorded {
        Some(settings) if paths.cert_dir.is_none() => (settings.layout.clone(), recorded),
        _ => (layout, recorded),
    }
}

pub async fn run(mut args: ResetArgs) -> anyhow::Result<()> {
    args.merge(configuration::read(args.config.as_deref())?.reset)?;
    let (layout, recorded) = find_node(&args.node.paths);
    // etcd's member would stay listed, and its data would stay on the disk.
    if let Ok(Some(adoption)) = crate::model::adoption::Adoption::load(&layout) {
        anyhow::ensure!(
            !adoption.settings.has_store() || !adoption.stage.allows_rollback(),
            "this node still runs etcd: run 'kubeadm adopt rollback', and then upstream's 'kubeadm reset'"
        );
    }
    let recorded = recorded.as_ref();
    let socket = args
        .node
        .cri_socket
        .clone()
        .or_else(|| Some(recorded?.node.cri_socket.clone()));
    let reset = reset::Reset {
        manager: args
            .node
            .service_manager
            .or_else(|| Some(recorded?.manager))
            .unwrap_or_else(ServiceManager::detect),
        layout: &layout,
        cri_socket: &socket.unwrap_or_else(|| runtime::detect_socket(&layout)),
        bin_dir: &bin_dir().context("locate kubeadm")?,
        cgroup_root: std::path::Path::new("/sys/fs/cgroup"),
        store_dir: reset::store_dir(&Machine, &layout, recorded),
        keep_data: args.keep_data,
    };
    if !args.force && !args.dry_run {
        say(
            "reset",
            "WARNING: Changes made to this host by 'kubeadm init' or 'kubeadm join' will be reverted.",
        );
        super::confirm("reset")?;
    }
    let runs = |phase: &str| !args.skip_phases.iter().any(|skipped| skipped == phase);
    let mut procedure = reset::procedure::Resetting::new(&reset, recorded);
    procedure.leaves_store = runs("remove-etcd-member");
    procedure.cleans_up = runs("cleanup-node");
    let engine = Engine::lock(&Machine, &layout, args.dry_run)?;
    let outcome = engine.run(&mut procedure).await;
    // A reset that reports failed steps has still removed the node, and a second one would not know its settings.
    let is_wiped =
        recorded.is_some() && !args.dry_run && !args.keep_data && find_node(&args.node.paths).1.is_none();
    let Some(settings) = recorded.filter(|_| is_wiped) else {
        return outcome;
    };
    crate::commands::ensure::unlink_kubeconfig(&layout);
    outcome.and(crate::phase::store_log::remove_separate(settings))
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::FromArgMatches;

    #[test]
    fn flags_and_phases_win_over_the_file() {
        let file =
            "{apiVersion: kubeadm.k8s.io/v1beta4, kind: ResetConfiguration, dryRun: true, criSocket: /a}";
        let command = ResetArgs::augment_args(clap::Command::new("reset"));
        let matches = command.get_matches_from(["reset", "phase", "remove-etcd-member", "--cri-socket=/b"]);
        let mut args = ResetArgs::from_arg_matches(&matches).unwrap();
        args.merge(configuration::parse(file).unwrap().reset).unwrap();
        assert_eq!(args.skip_phases, ["preflight", "cleanup-node"]);
        assert_eq!(
            (args.dry_run, args.node.cri_socket.as_deref()),
            (true, Some("/b"))
        );
    }
}
