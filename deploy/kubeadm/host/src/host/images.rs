//! Imports image archives into this node's container runtime, and stores those that are to be kept.

pub mod archive;
mod decompress;
pub mod program;

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{Read, Seek};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use tokio::task::spawn_blocking;

use self::archive::Archive;
use super::cri;
use crate::host::space::usable_bytes;
use crate::io::files;
use crate::io::progress::{Progress, mebibytes};
use crate::model::images::ARCHIVE_BYTES_MAX;
use crate::model::service_manager::ServiceManager;
use crate::model::settings::Settings;

/// How long the runtime may take to list an image that it has imported.
const LISTING_LIMIT: Duration = Duration::from_secs(30);
const OUTPUT_BYTES_MAX: u64 = 4096;
/// How ctr names a manifest or layer that the archive lacks.
const MISSING_CONTENT: &str = "content digest sha256:";
const FILE_NAME_BYTES_MAX: usize = 200;

/// A file without a name for an archive that arrives as a stream, and how many bytes it may take.
pub fn spool(settings: &Settings) -> anyhow::Result<(File, u64)> {
    let dir = settings.layout.image_archives();
    files::create_private_dir(&dir)?;
    let file = tempfile::tempfile_in(&dir).with_context(|| format!("create a file in {}", dir.display()))?;
    Ok((file, usable_bytes(&dir)?.min(ARCHIVE_BYTES_MAX)))
}

/// The names of the runtime's images.
pub async fn names(settings: &Settings) -> anyhow::Result<BTreeSet<String>> {
    let images = cri::images(&settings.node.cri_socket).await?.into_iter();
    Ok(images
        .flat_map(|image| [image.repo_tags, image.repo_digests].concat())
        .collect())
}

/// Imports an archive, and returns once pods can use its images. `keep` also stores it in the archive directory.
pub async fn import(
    settings: &Settings,
    archive: Arc<Archive>,
    keep: bool,
    progress: &Progress,
) -> anyhow::Result<()> {
    // It may be restarting for a new registry setting.
    cri::wait_for(&settings.node.cri_socket).await?;
    let root = cri::image_root(&settings.node.cri_socket).await?;
    let (own, source, bar) = (settings.clone(), archive.clone(), progress.clone());
    spawn_blocking(move || {
        require_space(&root, &source)?;
        load(&own, &source, &bar)?;
        // containerd does not sync the files that it unpacks.
        nix::unistd::syncfs(File::open(&root)?)?;
        if keep {
            store(&own, &source, &bar)?;
            add_kept(&own, &source.images)?;
        }
        anyhow::Ok(())
    })
    .await??;
    let began = Instant::now();
    for name in &archive.images {
        while !cri::has_image(&settings.node.cri_socket, name).await? {
            ensure!(
                began.elapsed() < LISTING_LIMIT,
                "the runtime does not list {name}: it may be built for another architecture"
            );
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
    Ok(())
}

fn require_space(dir: &Path, archive: &Archive) -> anyhow::Result<()> {
    let usable = usable_bytes(dir)?;
    ensure!(
        archive.plain_bytes <= usable,
        "the archive needs at least {} in {}, where {} can be used",
        mebibytes(archive.plain_bytes),
        dir.display(),
        mebibytes(usable)
    );
    Ok(())
}

/// The command that reads an archive from its standard input. CRI has no call for that.
fn loader(settings: &Settings) -> Vec<&str> {
    let socket = settings.node.cri_socket.trim_start_matches("unix://");
    let command = if socket.contains("crio") {
        // podman shares CRI-O's image store.
        vec!["podman", "load"]
    } else if socket.contains("cri-dockerd") {
        return vec!["docker", "load"];
    } else {
        return vec![
            "ctr",
            "--address",
            socket,
            "--namespace",
            "k8s.io",
            "images",
            "import",
            "-",
        ];
    };
    match settings.manager {
        // podman unpacks layers itself, which the agent's sandbox forbids.
        ServiceManager::Systemd => [
            vec!["systemd-run", "--quiet", "--pipe", "--wait", "--collect"],
            command,
        ]
        .concat(),
        _ => command,
    }
}

fn load(settings: &Settings, archive: &Archive, progress: &Progress) -> anyhow::Result<()> {
    let platform = format!("--platform=linux/{}", super::system::architecture());
    let mut command = loader(settings);
    match run_loader(&command, settings, archive, progress) {
        // Docker lists all platforms of a pulled image but saves one, and ctr 1 wants each that this machine can run.
        // The flag is not the default, because it would refuse a 32-bit image.
        Err(error) if command[0] == "ctr" && error.to_string().contains(MISSING_CONTENT) => {
            command.insert(command.len() - 1, &platform);
            run_loader(&command, settings, archive, progress)
        }
        outcome => outcome,
    }
}

fn run_loader(
    command: &[&str],
    settings: &Settings,
    archive: &Archive,
    progress: &Progress,
) -> anyhow::Result<()> {
    // A file, because nothing would read a pipe while the archive is written.
    let (mut errors, _) = spool(settings)?;
    let mut child = Command::new(command[0])
        .args(&command[1..])
        .env_remove("NOTIFY_SOCKET")
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(errors.try_clone()?)
        .spawn()
        .with_context(|| format!("run {}", command[0]))?;
    progress.begin("Importing", Some(archive.file().metadata()?.len()));
    let written = archive.write_to(child.stdin.take().context("no input pipe")?, progress);
    if child.wait()?.success() {
        // It may stop reading before the final padding.
        let is_closed = |error: &std::io::Error| error.kind() == std::io::ErrorKind::BrokenPipe;
        return written.or_else(|error| {
            if error.downcast_ref().is_some_and(is_closed) {
                Ok(())
            } else {
                Err(error)
            }
        });
    }
    let mut output = Vec::new();
    errors.rewind()?;
    errors.take(OUTPUT_BYTES_MAX).read_to_end(&mut output)?;
    let output = String::from_utf8_lossy(&output);
    if output.trim().is_empty() {
        written?;
    }
    let is_foreign = ["no match for platform", "filtered out", MISSING_CONTENT]
        .iter()
        .any(|text| output.contains(text));
    let hint = if is_foreign {
        "; the image may be built for another architecture"
    } else {
        ""
    };
    bail!("the runtime refused the archive: {}{hint}", output.trim())
}

/// Where an archive is kept: a later one with the same first image replaces it.
fn kept_path(settings: &Settings, archive: &Archive) -> PathBuf {
    let mut name = archive.images[0].replace('/', "+");
    name.truncate(FILE_NAME_BYTES_MAX);
    settings.layout.image_archives().join(name + ".tar.zst")
}

fn store(settings: &Settings, archive: &Archive, progress: &Progress) -> anyhow::Result<()> {
    require_space(&settings.layout.image_archives(), archive)?;
    progress.begin("Storing", Some(archive.file().metadata()?.len()));
    files::replace_private(None, &kept_path(settings, archive), |file| {
        let mut encoder = zstd::Encoder::new(file, 1)?;
        encoder.include_checksum(true)?;
        archive.write_to(&mut encoder, progress)?;
        Ok(encoder.finish().map(drop)?)
    })
}

/// The images that the kubelet keeps from garbage collection.
pub fn kept(settings: &Settings) -> BTreeSet<String> {
    let text = files::read(&settings.layout.kept_images()).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

pub fn add_kept(settings: &Settings, names: &[String]) -> anyhow::Result<()> {
    let mut all = kept(settings);
    all.extend(names.iter().cloned());
    set_kept(settings, &all)
}

pub fn set_kept(settings: &Settings, names: &BTreeSet<String>) -> anyhow::Result<()> {
    if *names == kept(settings) {
        return Ok(());
    }
    let text: String = names.iter().map(|name| format!("{name}\n")).collect();
    files::write_public(&settings.layout.kept_images(), &text)
}
