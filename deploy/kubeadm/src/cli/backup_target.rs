//! `kubeadm backup-target`.

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use clap::Subcommand;

use super::node::LayoutArgs;
use super::token::Output;
use crate::io::output::{say, table, warn};
use crate::io::progress::mebibytes;
use crate::io::yaml;
use crate::model::backup_target::Target;
use crate::operations::api;
use crate::operations::backup::{self, remote, target};

#[derive(Debug, Subcommand)]
pub enum BackupTargetCommand {
    /// Have all control nodes encrypt their scheduled backups and upload them to a bucket
    Set {
        /// A file with a BackupTarget
        file: PathBuf,
        /// Replace the whole setting, instead of keeping what the file omits.
        #[arg(long)]
        replace: bool,
        /// Do not try the bucket from this machine first.
        #[arg(long)]
        no_check: bool,
        /// Check the file and print it without its secret, but do not store it.
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        paths: LayoutArgs,
    },
    /// Print this node's target without its secret
    Show(LayoutArgs),
    /// Stop uploading; the bucket keeps its backups
    Clear(LayoutArgs),
    /// List the backups in the bucket, oldest first
    List {
        /// A file with a BackupTarget [default: this node's target]
        #[arg(long)]
        target: Option<PathBuf>,
        /// Output format.
        #[arg(short, long, value_enum, default_value = "text")]
        output: Output,
        #[command(flatten)]
        paths: LayoutArgs,
    },
}

pub async fn run(command: BackupTargetCommand) -> anyhow::Result<()> {
    match command {
        BackupTargetCommand::Set {
            file,
            replace,
            no_check,
            dry_run,
            paths,
        } => {
            // A dry run works on any machine; otherwise `store` reports one that is no control node.
            let stored = paths
                .control_node()
                .map_or(Ok(None), |node| Ok(target::load(&node)?.target));
            let stored = stored.or_else(|error| super::node::unless_replaced(error, replace))?;
            let target = read(&file, stored.as_ref().filter(|_| !replace), no_check).await?;
            super::node::print_document_changes(stored.as_ref(), Some(&target));
            if dry_run {
                print!("{}", target.render_public());
            } else {
                store(&paths, Some(target)).await?;
            }
        }
        BackupTargetCommand::Show(paths) => print!("{}", installed(&paths)?.render_public()),
        BackupTargetCommand::Clear(paths) => {
            if let Ok(stored) = installed(&paths) {
                super::node::print_document_changes(Some(&stored), None);
            }
            store(&paths, None).await?;
        }
        BackupTargetCommand::List {
            target,
            output,
            paths,
        } => {
            list(
                &target
                    .as_deref()
                    .map_or_else(|| installed(&paths), Target::read)?,
                output,
            )
            .await?;
        }
    }
    Ok(())
}

pub(super) fn installed(paths: &LayoutArgs) -> anyhow::Result<Target> {
    target::load(&paths.control_node()?)?
        .target
        .context(remote::NO_TARGET)
}

async fn read(file: &Path, stored: Option<&Target>, no_check: bool) -> anyhow::Result<Target> {
    let target = Target::read_onto(file, stored)?;
    ensure!(
        !target.recipients.is_empty(),
        "{} has no recipients: create a key with age-keygen",
        file.display()
    );
    if target.url()?.scheme() == "http" {
        warn("the endpoint does not use HTTPS: whoever sees the requests can overwrite the backups");
    }
    if !no_check {
        remote::check(&target)
            .await
            .context("cannot use the bucket (--no-check skips this)")?;
    }
    Ok(target)
}

async fn store(paths: &LayoutArgs, target: Option<Target>) -> anyhow::Result<()> {
    let settings = paths.control_node()?;
    if target.is_some() && backup::interval(&settings).is_none() {
        warn("this cluster has no backup schedule, so only 'kubeadm backup --upload' uses the target");
    }
    let done = if target.is_some() { "Stored" } else { "Removed" };
    target::publish(&api::any_admin(&settings).await?, &settings, target).await?;
    say("backup", format!("{done} the target of all control nodes"));
    Ok(())
}

async fn list(target: &Target, output: Output) -> anyhow::Result<()> {
    let entries = remote::list(target).await?;
    match output {
        Output::Json => println!("{}", serde_json::to_string_pretty(&entries)?),
        Output::Yaml => print!("{}", yaml::render(&entries)),
        Output::Text => {
            let mut rows = vec![["NAME", "TAKEN", "SIZE"].map(str::to_owned)];
            rows.extend(
                entries
                    .into_iter()
                    .map(|entry| [entry.name, entry.taken, mebibytes(entry.bytes)]),
            );
            print!("{}", table(&rows));
        }
    }
    Ok(())
}
