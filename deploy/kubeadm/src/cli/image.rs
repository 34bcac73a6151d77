//! `kubeadm image`.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{IsTerminal, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::{Args, Subcommand};
use k8s_openapi::api::core::v1::Node;
use kube::{Api, Client, ResourceExt};
use serde::Serialize;

use super::node::LayoutArgs;
use super::token::Output;
use crate::host::cri;
use crate::host::images::{self, archive::Archive};
use crate::io::output::{say, table, warn};
use crate::io::progress::{Progress, mebibytes};
use crate::io::text::{describe, printable};
use crate::io::yaml;
use crate::model::images::Import;
use crate::model::settings::Settings;
use crate::operations::api;
use crate::operations::image_transfer::server;

const NAME_BYTES_MAX: usize = 256;

#[derive(Debug, Subcommand)]
pub enum ImageCommand {
    /// Import Docker or OCI image archives, plain or compressed, so that pods can use them without a registry
    #[command(alias = "load")]
    Import(ImportArgs),
    /// List the images on nodes
    #[command(alias = "ls")]
    List {
        #[command(flatten)]
        targets: TargetArgs,
        /// Output format.
        #[arg(short, long, value_enum, default_value = "text")]
        output: Output,
    },
}

#[derive(Args, Debug)]
pub struct ImportArgs {
    /// The archives; '-' is standard input
    #[arg(default_value = "-")]
    files: Vec<PathBuf>,
    #[command(flatten)]
    targets: TargetArgs,
    /// The name for the archive's only image [default: the names in the archive]
    #[arg(long)]
    name: Option<String>,
    /// Also store the archive in each node's archive directory, which keeps its images from garbage collection.
    #[arg(long)]
    keep: bool,
    /// How long to wait for other nodes, per archive.
    #[arg(long, default_value = "30m", value_parser = keelson_machinery::time::parse_std_duration)]
    timeout: Duration,
}

#[derive(Args, Debug)]
pub struct TargetArgs {
    /// Use every node instead of this one. Needs a control node.
    #[arg(short = 'A', long, conflicts_with = "node")]
    all_nodes: bool,
    /// Use these nodes instead of this one. Needs a control node.
    #[arg(long, value_delimiter = ',')]
    node: Vec<String>,
    #[command(flatten)]
    paths: LayoutArgs,
}

/// The nodes that a command applies to.
struct Targets {
    settings: Settings,
    includes_own: bool,
    others: Vec<Node>,
    client: Option<Client>,
}

impl TargetArgs {
    async fn resolve(&self) -> anyhow::Result<Targets> {
        let settings = self.paths.node()?;
        let own = &settings.node.name;
        let includes_own = self.node.is_empty() || self.node.contains(own);
        let (mut others, mut client) = (Vec::new(), None);
        if self.all_nodes || self.node.iter().any(|name| name != own) {
            ensure!(
                settings.node.control_plane,
                "other nodes can be reached only from a control node"
            );
            let nodes = Api::<Node>::all(client.insert(api::any_admin(&settings).await?).clone());
            others = nodes
                .list(&Default::default())
                .await
                .context("list the nodes")?
                .items;
            for name in &self.node {
                ensure!(
                    others.iter().any(|node| node.name_any() == *name),
                    "there is no node {name:?}"
                );
            }
            others.retain(|node| {
                node.name_any() != *own && (self.all_nodes || self.node.contains(&node.name_any()))
            });
        }
        Ok(Targets {
            settings,
            includes_own,
            others,
            client,
        })
    }
}

pub async fn run(command: ImageCommand) -> anyhow::Result<()> {
    let args = match command {
        ImageCommand::List { targets, output } => return list(&targets.resolve().await?, output).await,
        ImageCommand::Import(args) => args,
    };
    ensure!(
        args.name.is_none() || args.files.len() == 1,
        "--name needs a single archive"
    );
    let (targets, progress) = (args.targets.resolve().await?, Progress::on_terminal());
    let mut failed = false;
    for path in &args.files {
        let outcome = import(&args, &targets, path, &progress).await;
        progress.clear();
        let source = if path == "-" {
            "standard input".as_ref()
        } else {
            path.as_path()
        };
        let (names, errors) = outcome.with_context(|| source.display().to_string())?;
        for (node, error) in errors {
            failed |= error.is_some();
            match error {
                Some(error) => eprintln!("[image] Failed on {node}: {error}"),
                None => say("image", format!("Imported {} on {node}", names.join(", "))),
            }
        }
        if let Some(name) = names.iter().find(|name| name.ends_with(":latest")) {
            warn(format!(
                "pods that use {name} need imagePullPolicy: IfNotPresent, or they try to pull it"
            ));
        }
    }
    ensure!(!failed, "the import failed on some nodes");
    Ok(())
}

/// Returns the images' names, and each node's error if it had one.
async fn import(
    args: &ImportArgs,
    targets: &Targets,
    path: &Path,
    progress: &Progress,
) -> anyhow::Result<(Vec<String>, BTreeMap<String, Option<String>>)> {
    let settings = &targets.settings;
    let archive = Arc::new(Archive::verify(
        open(settings, path, progress)?,
        args.name.as_deref(),
        progress,
    )?);
    let mut errors = BTreeMap::new();
    if targets.includes_own {
        let outcome = images::import(settings, archive.clone(), args.keep, progress).await;
        errors.insert(settings.node.name.clone(), outcome.err().as_ref().map(describe));
    }
    let (silent, running): (Vec<_>, Vec<_>) = targets.others.iter().partition(|node| api::is_silent(node));
    let down = "the node is down: import the archive again when it is back";
    errors.extend(silent.iter().map(|node| (node.name_any(), Some(down.to_owned()))));
    if let Some(client) = targets.client.as_ref().filter(|_| !running.is_empty()) {
        let import = Import {
            name: args.name.clone(),
            keep: args.keep,
        };
        let nodes = running.iter().map(|node| node.name_any()).collect();
        errors.extend(
            server::distribute(
                (client, settings),
                archive.clone(),
                import,
                nodes,
                args.timeout,
                progress,
            )
            .await?,
        );
    }
    Ok((archive.images.clone(), errors))
}

/// Opens an archive so that it can be read more than once. A pipe is copied to disk.
fn open(settings: &Settings, path: &Path, progress: &Progress) -> anyhow::Result<File> {
    let input: Box<dyn Read> = if path == "-" {
        ensure!(!std::io::stdin().is_terminal(), "name an archive, or pipe one in");
        Box::new(std::io::stdin())
    } else {
        let file = File::open(path)?;
        ensure!(
            !file.metadata()?.is_dir(),
            "this is a directory: pack an OCI layout with 'tar -C DIR -c .'"
        );
        if file.metadata()?.is_file() {
            return Ok(file);
        }
        Box::new(file)
    };
    let (mut file, room) = images::spool(settings)?;
    progress.begin("Reading", None);
    let copied = std::io::copy(&mut progress.counting(input).take(room + 1), &mut file)?;
    ensure!(
        copied <= room,
        "the archive is larger than the {} that {} has room for",
        mebibytes(room),
        settings.layout.image_archives().display()
    );
    Ok(file)
}

#[derive(Serialize, PartialEq, Eq, PartialOrd, Ord)]
struct Row {
    node: String,
    image: String,
    bytes: u64,
    /// Known only for this node.
    kept: Option<bool>,
}

/// One row for each tag, or for the first other name of an image without tags.
fn rows(node: &str, mut names: Vec<String>, bytes: u64) -> impl Iterator<Item = Row> {
    let first = names.first().cloned();
    names.retain(|name| !name.contains("sha256:"));
    names.extend(first.filter(|_| names.is_empty()));
    names.into_iter().map(move |name| Row {
        node: node.to_owned(),
        image: printable(&name, NAME_BYTES_MAX),
        bytes,
        kept: None,
    })
}

async fn list(targets: &Targets, output: Output) -> anyhow::Result<()> {
    let (settings, mut all) = (&targets.settings, Vec::new());
    if targets.includes_own {
        let kept = images::kept(settings);
        for image in cri::images(&settings.node.cri_socket).await? {
            let names = [image.repo_tags, image.repo_digests, vec![image.id]].concat();
            all.extend(rows(&settings.node.name, names, image.size).map(|row| Row {
                kept: Some(image.pinned || kept.contains(&row.image)),
                ..row
            }));
        }
    }
    for node in &targets.others {
        for image in node
            .status
            .iter()
            .flat_map(|status| status.images.iter().flatten())
        {
            let bytes = image.size_bytes.unwrap_or_default().unsigned_abs();
            all.extend(rows(
                &node.name_any(),
                image.names.clone().unwrap_or_default(),
                bytes,
            ));
        }
    }
    all.sort();
    let cells = |row: &Row| {
        let kept = row.kept.map_or("-", |kept| if kept { "yes" } else { "no" });
        [
            row.node.clone(),
            row.image.clone(),
            mebibytes(row.bytes),
            kept.to_owned(),
        ]
    };
    let header = ["NODE", "IMAGE", "SIZE", "KEPT"].map(str::to_owned);
    match output {
        Output::Text => print!(
            "{}",
            table(&Vec::from_iter([header].into_iter().chain(all.iter().map(cells))))
        ),
        Output::Json => println!("{}", serde_json::to_string_pretty(&all)?),
        Output::Yaml => print!("{}", yaml::render(&all)),
    }
    Ok(())
}
