//! `kubeadm registry`.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::ensure;
use clap::{Args, Subcommand};

use super::node::LayoutArgs;
use crate::io::output::{say, warn};
use crate::model::registries::Registries;
use crate::operations::registries::login::{self, Failure};
use crate::operations::registries::signature::Verifier;
use crate::operations::{api, registries};

#[derive(Debug, Subcommand)]
pub enum RegistryCommand {
    /// Change the cluster's mirrors, private CAs, logins and proxy
    Apply {
        /// A file with a RegistryConfiguration; '-' is standard input
        file: PathBuf,
        /// Replace the whole setting, instead of keeping what the file omits.
        #[arg(long)]
        replace: bool,
        /// Do not try the CAs and logins from this machine first.
        #[arg(long)]
        no_check: bool,
        /// Check the file and print it without passwords, but do not store it.
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Print the setting without its passwords
    Show(LayoutArgs),
    /// Remove the setting from the cluster and its nodes
    Clear(ChangeArgs),
    /// Copy containerd's configuration again; its unit runs this before each start
    #[command(hide = true)]
    Refresh(LayoutArgs<false>),
}

#[derive(Args, Debug)]
pub struct ChangeArgs {
    /// How long to wait for the nodes; 0 does not wait.
    #[arg(long, default_value = "2m", value_parser = keelson_machinery::time::parse_std_duration)]
    timeout: Duration,
    #[command(flatten)]
    paths: LayoutArgs,
}

pub async fn run(command: RegistryCommand) -> anyhow::Result<()> {
    match command {
        RegistryCommand::Apply {
            file,
            replace,
            no_check,
            dry_run,
            change,
        } => {
            let stored = match dry_run && change.paths.control_node().is_err() {
                true => None,
                false => fetch(&change.paths)
                    .await
                    .or_else(|error| super::node::unless_replaced(error, replace))?,
            };
            let path = if file == *"-" {
                "/dev/stdin".as_ref()
            } else {
                file.as_path()
            };
            let setting = Registries::read_onto(path, stored.as_ref().filter(|_| !replace))?;
            super::node::print_document_changes(stored.as_ref(), Some(&setting));
            if !no_check {
                check(&setting).await?;
            }
            if dry_run {
                print!("{}", setting.render_public());
                return Ok(());
            }
            store(&change, Some(&setting)).await
        }
        RegistryCommand::Show(paths) => {
            match fetch(&paths).await?.and_then(Registries::unless_empty) {
                Some(setting) => print!("{}", setting.render_public()),
                None => eprintln!("The cluster has no registry setting."),
            }
            Ok(())
        }
        RegistryCommand::Clear(change) => {
            if let Ok(stored) = fetch(&change.paths).await {
                super::node::print_document_changes(stored.as_ref(), None);
            }
            store(&change, None).await
        }
        RegistryCommand::Refresh(paths) => crate::host::registries::refresh(&paths.node()?),
    }
}

/// Fails for a forged setting, so that `apply` does not sign parts of it.
async fn fetch(paths: &LayoutArgs) -> anyhow::Result<Option<Registries>> {
    let settings = paths.control_node()?;
    let Some(secret) = registries::fetch(&api::any_admin(&settings).await?).await? else {
        return Ok(None);
    };
    Verifier::load(&settings.layout)?.check(&secret)?;
    registries::parse(&secret).map(Some)
}

async fn check(setting: &Registries) -> anyhow::Result<()> {
    let mut errors = Vec::new();
    for (host, outcome) in login::check(setting).await? {
        match outcome {
            Ok(()) => {}
            Err(Failure::Unchecked(error)) => {
                warn(format!("cannot check {host} from this machine: {error:#}"))
            }
            Err(failure) => errors.push(format!("registry {host}: {failure}")),
        }
    }
    ensure!(
        errors.is_empty(),
        "{}\nNothing was changed. To store it anyway, pass --no-check",
        errors.join("\n")
    );
    Ok(())
}

async fn store(args: &ChangeArgs, setting: Option<&Registries>) -> anyhow::Result<()> {
    let settings = args.paths.control_node()?;
    let client = api::any_admin(&settings).await?;
    let version = registries::store(&client, &settings, setting).await?;
    let done = if setting.is_some() { "Stored" } else { "Removed" };
    say(
        "registry",
        format!("{done} the setting; nodes that are down or join later follow by themselves"),
    );
    if args.timeout.is_zero() {
        return Ok(());
    }
    let nodes = registries::wait(&client, version.as_deref(), args.timeout).await?;
    for (node, error) in &nodes {
        match error {
            Some(error) => eprintln!("[registry] Failed on {node}: {error}"),
            None => say("registry", format!("Applied on {node}")),
        }
    }
    ensure!(
        nodes.iter().all(|(_, error)| error.is_none()),
        "some nodes could not apply the setting"
    );
    Ok(())
}
