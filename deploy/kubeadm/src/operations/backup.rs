//! Backups: a tar file with a store snapshot, keys, settings, the operator's files and checksums. Also their schedule.

mod bucket;
pub(crate) mod encrypted;
pub(crate) mod node_files;
#[cfg(test)]
mod released;
pub(crate) mod remote;
mod sources;
#[cfg(test)]
mod sweep;
pub(crate) mod target;

use std::fs::File;
use std::io::{BufRead, BufReader, Read, Seek};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use self::node_files::NodeFiles;
use crate::host::scratch::Scratch;
use crate::host::space;
use crate::host::store_client::Store;
use crate::io::{age, files, stream};
use crate::model::configuration::or_seconds;
use crate::model::servers::Servers;
use crate::model::settings::Settings;
use crate::model::store;
use crate::operations::shared_keys::{self, SharedKeys};

pub const SNAPSHOT: &str = "snapshot.db";
const MANIFEST: &str = "cluster.json";
pub const CHECKSUMS: &str = "SHA256SUMS";
const FORMAT: u32 = 1;
const TEXT_BYTES_MAX: u64 = 16 << 20;
/// An object of just over half a page takes a whole page in a snapshot.
const SNAPSHOT_GROWTH_MAX: u64 = 2;
const DECOMPRESSED_BYTES_MAX: u64 = 64 << 30;
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];
/// The reason of backups that are never pruned.
pub(crate) const MANUAL: &str = "manual";
const STAMP: &str = "%Y%m%dT%H%M%SZ";

/// Everything in a backup besides the snapshot.
#[derive(Clone, Deserialize, Serialize)]
pub struct Manifest {
    format: u32,
    pub settings: Settings,
    pub servers: Servers,
    pub keys: SharedKeys,
    /// `None` in the backups of releases before 0.4.
    pub(crate) files: Option<NodeFiles>,
    /// Of the registry setting that the node used. Before an upgrade from 0.3, the stored one is not signed yet.
    pub(crate) registries_digest: Option<String>,
}

/// The start of this node's file names. With the CA's hash in it, a new cluster never prunes an old one's backups.
fn prefix(settings: &Settings) -> String {
    let ca = hex::encode(Sha256::digest(
        files::read(&settings.layout.pki_file("ca.crt")).unwrap_or_default(),
    ));
    format!("{}_{}_", settings.node.name, &ca[..8])
}

/// A new file name in the backup directory; `reason` is `manual`, `scheduled`, `incomplete`, `upgrade` or `adoption`.
pub fn default_path(settings: &Settings, reason: &str) -> PathBuf {
    settings.backup_dir().join(format!(
        "{}{}_{reason}.tar",
        prefix(settings),
        Timestamp::now().strftime(STAMP)
    ))
}

/// This node's backups for a reason (any, if empty), oldest first.
fn list(settings: &Settings, reason: &str) -> Vec<(Timestamp, PathBuf)> {
    let (prefix, suffix) = (prefix(settings), format!("{reason}.tar"));
    let dated = |path: PathBuf| {
        let (stamp, _) = files::name(&path)
            .strip_prefix(&prefix)?
            .strip_suffix(&suffix)?
            .split_once('_')?;
        Some((stamp.parse().ok()?, path))
    };
    files::entries(&settings.backup_dir())
        .into_iter()
        .filter(|path| !files::is_planted(path))
        .filter_map(dated)
        .collect()
}

pub fn latest(settings: &Settings) -> Option<Timestamp> {
    list(settings, "").pop().map(|(time, _)| time)
}

/// How often this node takes backups. A `--state-dir` node or an external etcd needs an explicit interval.
pub fn interval(settings: &Settings) -> Option<Duration> {
    let schedule = &settings.cluster.keelson.backup;
    let wanted = schedule.interval.is_some() || (settings.has_store() && !settings.layout.is_local());
    (settings.node.control_plane && wanted && !schedule.disabled)
        .then(|| or_seconds(schedule.interval, 6 * 3600))
}

/// Backups that lack a key are kept apart, so that they do not push out the last ones that have it.
fn scheduled_reason(settings: &Settings) -> &'static str {
    match crate::host::damage::shared_keys(settings).is_empty() {
        true => "scheduled",
        false => "incomplete",
    }
}

pub fn take_if_due(settings: &Settings, interval: Duration) -> anyhow::Result<()> {
    let recent =
        |(time, _): &(Timestamp, PathBuf)| Timestamp::now().duration_since(*time).unsigned_abs() < interval;
    let reason = scheduled_reason(settings);
    if !list(settings, reason).iter().any(recent) {
        // If the store does not tell its size, the backup itself reports why.
        if let Ok(store_bytes) = Store::of(settings).data_bytes() {
            // The member writes the snapshot into its own directory first. The archive is a second copy of it.
            let snapshot_bytes = store_bytes.saturating_mul(SNAPSHOT_GROWTH_MAX);
            if settings.has_store() {
                require_room(&settings.store_dir(), snapshot_bytes)?;
            }
            require_room(&settings.backup_dir(), snapshot_bytes.saturating_mul(2))?;
        }
        let path = take_and_prune(settings, reason)?;
        tracing::info!(path = %path.display(), "saved a backup");
    }
    Ok(())
}

/// Each attempt that does not fit would fill the disk, which the store may share.
fn require_room(dir: &Path, needed: u64) -> anyhow::Result<()> {
    let existing = dir.ancestors().find(|dir| dir.exists()).unwrap_or(dir);
    let usable = space::usable_bytes(existing)?;
    ensure!(
        needed <= usable,
        "a backup needs {} MiB in {}, which can spare {} MiB: free space there, or delete old backups",
        needed.div_ceil(1 << 20),
        dir.display(),
        usable >> 20
    );
    Ok(())
}

/// Takes a backup, then deletes the oldest ones that were taken for the same reason.
pub fn take_and_prune(settings: &Settings, reason: &str) -> anyhow::Result<PathBuf> {
    let path = default_path(settings, reason);
    take(settings, &path)?;
    let keep = settings.cluster.keelson.backup.keep.map_or(8, usize::from);
    for (_, old) in list(settings, reason)
        .iter()
        .rev()
        .filter(|(_, old)| *old != path)
        .skip(keep - 1)
    {
        files::remove_file(old)?;
    }
    Ok(path)
}

/// Writes a backup to `path` and verifies it.
pub fn take(settings: &Settings, path: &Path) -> anyhow::Result<()> {
    let scratch = Scratch::beside(path)?;
    let dir = files::Pinned::new(scratch.path())?;
    let keys = shared_keys::read(settings)?;
    let store = Store::of(settings);
    // A member that is cut off would serve an ever older snapshot and push good backups out.
    store
        .members()
        .with_context(|| format!("the store has no quorum; {}", store::QUORUM_ADVICE))?;
    store.save_snapshot(&dir.path.join(SNAPSHOT))?;
    ensure!(
        keys == shared_keys::read(settings)?,
        "the keys changed during the backup; run it again"
    );
    let servers = Servers::read(&settings.layout.api_servers())
        .unwrap_or_else(|_| Servers::new(settings, &Default::default()));
    let node_files = NodeFiles::collect(settings);
    // A full system disk must not prevent a backup to another one.
    _ = node_files.record_omissions(&settings.layout);
    pack(
        &Manifest {
            format: FORMAT,
            registries_digest: super::registries::signature::installed_digest(&settings.layout),
            settings: settings.clone(),
            servers,
            keys,
            files: Some(node_files),
        },
        &dir.path,
        path,
    )
}

fn checksums(dir: &Path) -> anyhow::Result<String> {
    let line = |name| {
        let file = File::open(dir.join(name)).with_context(|| format!("{name} is missing"))?;
        Ok(format!("{}  {name}\n", stream::sha256(file)?))
    };
    [MANIFEST, SNAPSHOT].into_iter().map(line).collect()
}

fn pack(manifest: &Manifest, dir: &Path, path: &Path) -> anyhow::Result<()> {
    files::write_secret(&dir.join(MANIFEST), &serde_json::to_string_pretty(manifest)?)?;
    std::fs::write(dir.join(CHECKSUMS), checksums(dir)?)?;
    files::replace_private(Some(dir), path, |file| {
        let mut archive = tar::Builder::new(&mut *file);
        for name in [CHECKSUMS, MANIFEST, SNAPSHOT] {
            archive.append_path_with_name(dir.join(name), name)?;
            std::fs::remove_file(dir.join(name))?;
        }
        archive.into_inner()?.rewind()?;
        extract(file, dir).map(drop).context("verify the backup")
    })
}

/// Extracts a backup into `dir` and verifies it.
pub fn unpack(path: &Path, dir: &Path) -> anyhow::Result<Manifest> {
    let file = File::open(path).with_context(|| format!("open {}", path.display()))?;
    let mut file = BufReader::new(file);
    let start = file.fill_buf().unwrap_or_default();
    ensure!(
        !start.starts_with(age::MAGIC.as_bytes()),
        "{} is encrypted: name its key with --identity",
        path.display()
    );
    let extracted = if start.starts_with(&GZIP_MAGIC) {
        extract(
            flate2::bufread::GzDecoder::new(file).take(DECOMPRESSED_BYTES_MAX),
            dir,
        )
    } else {
        extract(file, dir)
    };
    let manifest = extracted.with_context(|| format!("{} is damaged or not a backup", path.display()))?;
    ensure!(
        manifest["format"] == FORMAT,
        "backup format {} needs a newer kubeadm",
        manifest["format"]
    );
    Ok(serde_json::from_value(manifest)?)
}

/// Returns the manifest if the checksums match.
fn extract(file: impl Read, dir: &Path) -> anyhow::Result<serde_json::Value> {
    for entry in tar::Archive::new(file).entries()? {
        let mut entry = entry.ok().context("invalid tar header")?;
        let name = [CHECKSUMS, MANIFEST, SNAPSHOT]
            .into_iter()
            .find(|name| *entry.path_bytes() == *name.as_bytes())
            .context("unexpected file in the archive")?;
        ensure!(
            name == SNAPSHOT || entry.size() <= TEXT_BYTES_MAX,
            "{name} is too large"
        );
        std::io::copy(&mut entry, &mut File::create(dir.join(name))?)?;
    }
    ensure!(
        checksums(dir)? == files::read(&dir.join(CHECKSUMS))?,
        "checksum mismatch"
    );
    Ok(serde_json::from_str(&files::read(&dir.join(MANIFEST))?)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_needs_room_beside_the_reserve() {
        let dir = tempfile::tempdir().unwrap();
        let (missing, usable) = (
            dir.path().join("backups"),
            space::usable_bytes(dir.path()).unwrap(),
        );
        require_room(&missing, usable / 8).unwrap();
        let refusal = require_room(&missing, usable * 2 + 1).unwrap_err();
        assert!(refusal.to_string().contains("delete old backups"), "{refusal}");
    }

    #[test]
    fn detects_damage_to_keys_or_snapshot() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("backup.tar");
        std::fs::write(dir.path().join(SNAPSHOT), "OBJECTS").unwrap();
        let keys = [("ca.key".to_owned(), "PRIVATE".to_owned())].into();
        let manifest = Manifest {
            registries_digest: None,
            format: FORMAT,
            settings: crate::testing::sample(),
            servers: Servers::default(),
            keys,
            files: None,
        };
        pack(&manifest, dir.path(), &path).unwrap();
        let good = files::read(&path).unwrap();
        let open = |text: &str| {
            std::fs::write(&path, text).unwrap();
            unpack(&path, crate::host::scratch::unlocked(&path).unwrap().path()).map(|manifest| manifest.keys)
        };
        assert_eq!(open(&good).unwrap(), manifest.keys);
        for bad in [
            "",
            &good[..good.len() / 2],
            &good.replace("OBJECTS", "OBJECTZ"),
            &good.replace("PRIVATE", "PRIVATA"),
        ] {
            assert!(open(bad).unwrap_err().to_string().contains("damaged"));
        }
    }

    #[test]
    fn backups_without_a_shared_key_are_kept_apart() {
        use crate::certificates::pki;
        let dir = tempfile::tempdir().unwrap();
        let mut settings = crate::testing::sample();
        settings.layout = crate::model::layout::Layout::new(Some(dir.path().into()), None);
        pki::ensure_ca(&settings.layout.pki(), "ca", "kubernetes", pki::Policy::default()).unwrap();
        pki::ensure_service_account_key(&settings.layout.pki(), pki::Policy::default()).unwrap();
        let whole = scheduled_reason(&settings);
        files::write_secret(&default_path(&settings, whole), "").unwrap();

        files::remove_file(&settings.layout.pki_file("sa.key")).unwrap();
        assert_eq!((whole, scheduled_reason(&settings)), ("scheduled", "incomplete"));
        assert!(list(&settings, scheduled_reason(&settings)).is_empty());
    }

    #[test]
    fn retention_sees_only_this_clusters_scheduled_backups() {
        let dir = tempfile::tempdir().unwrap();
        let mut settings = crate::testing::sample();
        settings.layout = crate::model::layout::Layout::new(Some(dir.path().into()), None);
        for (ca, reason) in [("old", "scheduled"), ("new", "manual"), ("new", "scheduled")] {
            files::write_public(&settings.layout.pki_file("ca.crt"), ca).unwrap();
            files::write_secret(&default_path(&settings, reason), "").unwrap();
        }
        assert_eq!(
            (list(&settings, "scheduled").len(), list(&settings, "").len()),
            (1, 2)
        );
    }
}
