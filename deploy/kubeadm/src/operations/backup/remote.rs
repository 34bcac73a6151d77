//! Backups in the target's bucket: upload, retention, listing and download.

use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::bucket::{Bucket, Object};
use super::{encrypted, target};
use crate::io::files;
use crate::io::text::describe;
use crate::model::backup_target::{Target, is_plain_name};
use crate::model::settings::Settings;

/// The row of a node's report that shows a failed upload.
pub(crate) const ROW: &str = "backup-upload";
pub(crate) const NO_TARGET: &str = "this node has no backup target: see 'kubeadm backup-target set'";

/// A backup in the bucket.
#[derive(Serialize)]
pub(crate) struct Entry {
    pub name: String,
    pub node: String,
    /// The start of the hash of the cluster's CA.
    pub cluster: String,
    /// In RFC 3339 form, which sorts by time.
    pub taken: String,
    pub reason: String,
    pub bytes: u64,
}

impl Entry {
    fn parse(object: &Object) -> Option<Self> {
        let stem = object
            .name
            .strip_suffix(encrypted::SUFFIX)?
            .strip_suffix(".tar")?;
        let [node, cluster, taken, reason] = Vec::from_iter(stem.split('_').map(str::to_owned))
            .try_into()
            .ok()?;
        let taken = taken.parse::<Timestamp>().ok()?.to_string();
        Some(Self {
            name: object.name.clone(),
            node,
            cluster,
            taken,
            reason,
            bytes: object.bytes,
        })
    }
}

/// This node's uploads to one generation of the target.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
struct Record {
    generation: i64,
    /// The last scheduled backup that was uploaded and verified.
    scheduled: Option<PathBuf>,
    /// Why the last upload failed.
    error: Option<String>,
}

impl Record {
    fn path(settings: &Settings) -> PathBuf {
        settings.layout.kubelet().join("keelson-backup-upload.json")
    }

    /// A lost or damaged record only repeats an upload.
    fn load(settings: &Settings, generation: i64) -> Self {
        let found: Option<Self> = files::read_json(&Self::path(settings)).unwrap_or_default();
        found
            .filter(|record| record.generation == generation)
            .unwrap_or(Self {
                generation,
                ..Self::default()
            })
    }
}

/// Why this node's backups do not reach the bucket.
pub(crate) fn problem(settings: &Settings) -> Option<String> {
    match target::load(settings) {
        Ok(version) => Record::load(settings, version.generation).error,
        Err(error) => Some(describe(&error)),
    }
}

/// Tries every kind of request that uploads need.
pub(crate) async fn check(target: &Target) -> anyhow::Result<()> {
    let (bucket, name) = (
        Bucket::new(target)?,
        format!("check-{:016x}", rand::random::<u64>()),
    );
    let mut file = tempfile::tempfile()?;
    file.write_all(name.as_bytes())?;
    bucket.list(&name).await?;
    bucket.put(&name, file).await?;
    bucket.delete(&name).await
}

/// Uploads the newest scheduled backup, unless the target has it.
pub(crate) async fn upload_if_due(settings: &Settings) -> anyhow::Result<()> {
    let version = target::load(settings)?;
    let newest = version
        .target
        .and_then(|_| super::list(settings, super::scheduled_reason(settings)).pop());
    let sent = Record::load(settings, version.generation).scheduled;
    if let Some((_, path)) = newest.filter(|(_, path)| Some(path) != sent.as_ref()) {
        let name = upload(settings, &path).await?;
        tracing::info!(name, "uploaded a backup");
    }
    Ok(())
}

/// Uploads a file of the backup directory and records the outcome. Returns the object's name.
pub(crate) async fn upload(settings: &Settings, path: &Path) -> anyhow::Result<String> {
    let version = target::load(settings)?;
    let name = format!("{}{}", files::name(path), encrypted::SUFFIX);
    let entry = Entry::parse(&Object { name, bytes: 0 }).context("the file is not named like a backup")?;
    let outcome = send(&version.target.context(NO_TARGET)?, path, &entry).await;
    let mut record = Record::load(settings, version.generation);
    record.error = outcome.as_ref().err().map(describe);
    if outcome.is_ok() && entry.reason != super::MANUAL {
        record.scheduled = Some(path.to_owned());
    }
    let saved = files::write_secret(&Record::path(settings), &serde_json::to_string(&record)?);
    outcome.and(saved).map(|()| entry.name)
}

async fn send(target: &Target, path: &Path, entry: &Entry) -> anyhow::Result<()> {
    let bucket = Bucket::new(target)?;
    // This comes first, so that nothing is encrypted for a bucket that is down.
    let own = entries(&bucket, &format!("{}_{}_", entry.node, entry.cluster)).await?;
    let (path, recipients) = (path.to_owned(), target.recipients.clone());
    let encrypt = move || {
        // Both the check and the encryption write a copy, one after the other.
        super::require_room(&path, path.metadata()?.len())?;
        // The file may have been damaged since it was written.
        super::unpack(&path, crate::host::scratch::Scratch::beside(&path)?.path())?;
        let mut file = tempfile::tempfile_in(path.parent().context("not a file name")?)?;
        encrypted::encrypt(&path, &recipients, &mut file).map(|()| file)
    };
    bucket
        .put(&entry.name, tokio::task::spawn_blocking(encrypt).await??)
        .await?;
    for old in expired(&own, entry, target.keep()) {
        bucket
            .delete(&old.name)
            .await
            .context("the backup is stored, but old ones remain")?;
    }
    Ok(())
}

/// Those of a node's backups that a new one displaces. Names from the future displace nothing.
fn expired<'a>(own: &'a [Entry], new: &'a Entry, keep: usize) -> impl Iterator<Item = &'a Entry> {
    let is_earlier =
        |old: &&Entry| old.reason == new.reason && old.reason != super::MANUAL && old.taken < new.taken;
    own.iter().rev().filter(is_earlier).skip(keep - 1)
}

async fn entries(bucket: &Bucket, start: &str) -> anyhow::Result<Vec<Entry>> {
    let mut entries = Vec::from_iter(bucket.list(start).await?.iter().filter_map(Entry::parse));
    entries.sort_by(|a, b| (&a.taken, &a.name).cmp(&(&b.taken, &b.name)));
    Ok(entries)
}

/// All backups, oldest first.
pub(crate) async fn list(target: &Target) -> anyhow::Result<Vec<Entry>> {
    entries(&Bucket::new(target)?, "").await
}

/// Downloads the named backup, or `latest`, into a directory.
pub(crate) async fn download(target: &Target, name: &str, dir: &Path) -> anyhow::Result<PathBuf> {
    let name = if name == "latest" {
        latest(list(target).await?)?
    } else {
        name.to_owned()
    };
    ensure!(
        is_plain_name(&name),
        "{name:?} is not a name from 'kubeadm backup-target list'"
    );
    let path = dir.join(&name);
    Bucket::new(target)?
        .get(&name, tokio::fs::File::create(&path).await?)
        .await?;
    Ok(path)
}

fn latest(mut entries: Vec<Entry>) -> anyhow::Result<String> {
    entries.retain(|entry| entry.reason != "incomplete");
    let newest = entries
        .pop()
        .context("the bucket has no complete backup under this prefix")?;
    ensure!(
        entries.iter().all(|entry| entry.cluster == newest.cluster),
        "the backups belong to several clusters or CAs, so name one; the newest is {}",
        newest.name
    );
    Ok(newest.name)
}

#[cfg(test)]
mod mock;
#[cfg(test)]
mod tests;
