//! The flags of `kubeadm backup` and `kubeadm restore`.

use std::path::{Path, PathBuf};

use clap::Args;

use super::firewall::FirewallArgs;
use super::node::{LayoutArgs, NodeArgs, set};
use crate::commands::restore;
use crate::io::age::Recipient;
use crate::io::output::say;
use crate::model::backup_target::Target;
use crate::model::configuration::Configuration;
use crate::model::settings::Settings;
use crate::operations::backup::{self, encrypted, remote};
use crate::phase::{Options, Run};

#[derive(Args, Debug)]
pub struct BackupArgs {
    /// The file to write [default: a new file in the backup directory]
    file: Option<PathBuf>,
    /// Compress the file and encrypt it for this age public key; may be repeated.
    #[arg(long, requires = "file")]
    recipient: Vec<Recipient>,
    /// Also send an encrypted copy to the backup target.
    #[arg(long, conflicts_with = "file")]
    upload: bool,
    #[command(flatten)]
    paths: LayoutArgs,
}

pub async fn save(args: BackupArgs) -> anyhow::Result<()> {
    if args.upload {
        super::backup_target::installed(&args.paths)?;
    }
    let settings = args.paths.control_node()?;
    let path = args
        .file
        .unwrap_or_else(|| backup::default_path(&settings, backup::MANUAL));
    anyhow::ensure!(
        !path.exists() || (path.is_file() && !path.is_symlink()),
        "{} is not a regular file",
        path.display()
    );
    if args.recipient.is_empty() {
        backup::take(&settings, &path)?;
    } else {
        encrypted::take(&settings, &args.recipient, &path)?;
    }
    println!("{}", path.display());
    if args.upload {
        let name = remote::upload(&settings, &path).await?;
        say("backup", format!("Uploaded and verified {name}"));
    }
    Ok(())
}

#[derive(Args, Debug)]
pub struct RestoreArgs {
    /// A file written by 'kubeadm backup'; with --target, the name of a backup in the bucket or 'latest'
    file: PathBuf,
    /// A file with the age private key of an encrypted backup.
    #[arg(long)]
    identity: Option<PathBuf>,
    /// Download the backup from the BackupTarget in this file.
    #[arg(long, requires = "identity")]
    target: Option<PathBuf>,
    #[command(flatten)]
    node: NodeArgs,
    #[command(flatten)]
    firewall: FirewallArgs,
    /// A new address or DNS name for the control plane. It also turns the backup's virtual IP off.
    #[arg(long)]
    control_plane_endpoint: Option<String>,
    /// A new virtual IP.
    #[arg(long)]
    virtual_ip: Option<std::net::Ipv4Addr>,
    /// Only verify the backup, and print the settings that would change.
    #[arg(long)]
    dry_run: bool,
    /// Only start the backup in isolation, without a network, and list what it holds.
    #[arg(long, conflicts_with_all = UNUSED_BY_REHEARSAL)]
    rehearse: bool,
}

/// A rehearsal uses the backed-up node's own settings.
const UNUSED_BY_REHEARSAL: [&str; 13] = [
    "api_clients",
    "apiserver_advertise_address",
    "apiserver_bind_port",
    "cert_dir",
    "control_plane_endpoint",
    "cri_socket",
    "dry_run",
    "ignore_preflight_errors",
    "node_name",
    "node_networks",
    "open_firewall",
    "service_manager",
    "virtual_ip",
];

pub async fn restore(args: RestoreArgs) -> anyhow::Result<()> {
    let layout = args.node.paths.layout();
    let scratch = crate::host::scratch::Scratch::beside(&layout.store())?;
    let manifest = unpack(&args, scratch.path()).await?;
    say(
        "restore",
        format!(
            "Verified a backup of {} taken on {}",
            manifest.settings.endpoint(),
            manifest.settings.node.name
        ),
    );
    restore::warn_about_gaps(&manifest);
    if args.rehearse {
        return restore::rehearsal::run(&manifest, scratch.path());
    }
    let mut file = Configuration::default();
    let settings = settings(&args, &manifest, &mut file);
    if let Ok(settings) = &settings {
        super::node::print_changes(Some(&manifest.settings), settings);
    }
    // A backup can also be verified on a machine that could not be a node.
    if args.dry_run {
        return Ok(());
    }
    let (_lock, settings) = (layout.lock()?, settings?);
    // Only a restore of the same backup can be resumed.
    let command = format!(
        "restore {}",
        crate::io::files::read(&scratch.path().join(backup::CHECKSUMS))?
    );
    let options = Options::common(
        &file.init,
        &settings,
        args.node.paths.interrupted(&command)?.as_ref(),
    )?;
    let mut run = Run::new(settings, options);
    run.firewall = args.firewall.permission(&run.settings.layout)?;
    restore::run(
        &mut run,
        &manifest,
        &scratch.path().join(backup::SNAPSHOT),
        &command,
    )
    .await
}

fn settings(
    args: &RestoreArgs,
    manifest: &backup::Manifest,
    file: &mut Configuration,
) -> anyhow::Result<Settings> {
    let (mut cluster, old) = (restore::cluster_of(manifest), &manifest.settings.node);
    if args.control_plane_endpoint.is_some() || args.virtual_ip.is_some() {
        cluster
            .config
            .control_plane_endpoint
            .clone_from(&args.control_plane_endpoint);
        cluster.keelson.virtual_ip = args.virtual_ip;
    }
    file.cluster = cluster.config.clone();
    file.init.local_api_endpoint.bind_port = Some(old.bind_port);
    set(&mut file.init.node_registration.taints, &old.taints);
    args.node.merge_into(&mut file.init);
    let mut settings = Settings {
        cluster,
        ..args.node.settings(file, None)?
    };
    restore::inherit(&mut settings.node, old);
    Ok(settings)
}

async fn unpack(args: &RestoreArgs, dir: &Path) -> anyhow::Result<backup::Manifest> {
    let Some(identity) = &args.identity else {
        return backup::unpack(&args.file, dir);
    };
    let (identities, mut path) = (encrypted::read_identities(identity)?, args.file.clone());
    if let Some(target) = &args.target {
        path = remote::download(&Target::read(target)?, &args.file.to_string_lossy(), dir).await?;
        say("restore", format!("Downloaded {}", crate::io::files::name(&path)));
    }
    encrypted::unpack(&path, &identities, dir)
}
