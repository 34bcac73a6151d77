//! Applies a control node's manifests directory whenever a file changes, and prunes the objects that have left it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use keelson_client::EventType;
use sha2::{Digest, Sha256};

use super::duty::Run;
use super::findings::item_rows;
use crate::io::files;
use crate::io::text::describe;
use crate::io::watch::Listing;
use crate::model::layout::Layout;
use crate::model::manifests::{Applied, Mistake, Object, Record, is_manifest, parse};
use crate::operations::manifests::host::{ControlNode, ManifestHost};
use crate::operations::manifests::{load_record, rejection, save_record};

/// The changed files of one pass. The rest follow in the next.
const PASS_BYTES_MAX: usize = 64 << 20;
/// A rejected object may only lack something that arrives later, such as a webhook's server.
const RETRY_DELAY_MIN: Duration = Duration::from_secs(2);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(300);
/// Some changes have no event, such as a mount over the directory, or a write by another client of a network file system.
const RESCAN_INTERVAL: Duration = Duration::from_secs(60);
/// How long the directory must stay unchanged before pruning, so that an object can move from one file to another.
const PRUNE_DELAY: Duration = Duration::from_secs(5);

/// A file that differs from the record.
struct Changed {
    name: String,
    sha256: String,
    bytes: usize,
    objects: Vec<Object>,
    applied: Vec<Applied>,
}

/// The name and message of each file or object that has failed.
type Failures = Vec<(String, String)>;

/// What a [`Listing`] has found.
pub(crate) struct Contents<'a> {
    pub files: &'a [PathBuf],
    pub directories: &'a BTreeMap<PathBuf, String>,
}

pub(crate) struct Directory<'a, H> {
    host: H,
    node: &'a str,
    layout: &'a Layout,
    dir: PathBuf,
    record: Record,
    saved: Record,
    /// The first mistake of each file in this pass.
    mistakes: BTreeMap<String, Mistake>,
}

pub(super) async fn run(run: &Run) -> anyhow::Result<()> {
    let (client, settings) = (&run.client, &run.settings);
    files::create_private_dir(&settings.layout.cluster_manifests())?;
    let host = ControlNode::new(client, settings);
    let mut directory = Directory::open(host, &settings.node.name, &settings.layout).await?;
    let (mut delay, mut reported) = (RETRY_DELAY_MIN, Vec::new());
    loop {
        let listing = Listing::of(&directory.dir)?;
        let contents = Contents {
            files: &listing.files,
            directories: &listing.directories,
        };
        let is_changing = async {
            let has_changed = listing.changes_within(PRUNE_DELAY).await;
            has_changed.map(|has_changed| has_changed || listing.is_displaced())
        };
        let Some(failures) = directory.pass(&contents, is_changing).await? else {
            continue;
        };
        for (_, message) in failures.iter().filter(|failure| !reported.contains(*failure)) {
            directory
                .host
                .event(EventType::Warning, "ManifestFailed", message);
        }
        run.report(item_rows(&run.policy.name, &failures));
        reported = failures;
        let limit = if reported.is_empty() {
            RESCAN_INTERVAL
        } else {
            delay
        };
        let changed = run.wait_for(listing.changes_within(limit)).await?;
        delay = if changed {
            RETRY_DELAY_MIN
        } else {
            RETRY_DELAY_MAX.min(delay * 2)
        };
    }
}

impl<'a, H: ManifestHost> Directory<'a, H> {
    pub(crate) async fn open(host: H, node: &'a str, layout: &'a Layout) -> anyhow::Result<Self> {
        let record = load_record(&host, node, layout).await?;
        Ok(Self {
            host,
            node,
            layout,
            dir: layout.cluster_manifests(),
            saved: record.clone(),
            record,
            mistakes: BTreeMap::new(),
        })
    }

    /// Applies the changed files, and then prunes. It awaits `is_changing` only if there is something to prune, and
    /// returns `None` if the directory has to be listed again first.
    pub(crate) async fn pass(
        &mut self,
        listing: &Contents<'_>,
        is_changing: impl Future<Output = std::io::Result<bool>>,
    ) -> anyhow::Result<Option<Failures>> {
        let mut failures = self.apply(listing).await?;
        if failures.is_empty() && !self.record.removed.is_empty() {
            if is_changing.await? {
                return Ok(None);
            }
            failures = self.prune().await?;
        }
        Ok(Some(failures))
    }

    /// Applies the changed files.
    async fn apply(&mut self, listing: &Contents<'_>) -> anyhow::Result<Failures> {
        let paths = listing.files.iter().filter(|path| is_manifest(path));
        let name = |path: &PathBuf| path.strip_prefix(&self.dir).unwrap_or(path).display().to_string();
        let present: BTreeSet<String> = paths.map(name).collect();
        let (mut unread, mut writer) = (present.iter().peekable(), self.host.writer());
        while unread.peek().is_some() {
            let mut changed = self.read_changed(listing, &mut unread).await?;
            self.write(&mut writer, &mut changed).await;
            for mut file in changed {
                for object in &mut file.applied {
                    object.seen_in = self.identity(listing, &file.name).map(str::to_owned);
                }
                let is_complete = !self.mistakes.contains_key(&file.name);
                if is_complete {
                    let message = format!(
                        "Applied {}; objects: {}",
                        self.dir.join(&file.name).display(),
                        file.applied.len()
                    );
                    self.host.event(EventType::Normal, "ManifestApplied", &message);
                }
                self.record
                    .update(&file.name, is_complete.then_some(file.sha256), file.applied);
            }
        }
        if self.mistakes.is_empty() {
            let directories = listing.directories.values().map(String::as_str).collect();
            let kept = self.record.settle(&present, &directories);
            self.report_kept(&kept);
        }
        self.save().await?;
        let describe = |(name, mistake): (String, Mistake)| {
            let message = mistake.describe(&self.dir.join(&name));
            (name, message)
        };
        Ok(std::mem::take(&mut self.mistakes)
            .into_iter()
            .map(describe)
            .collect())
    }

    /// The identity of the directory that holds a file.
    fn identity<'l>(&self, listing: &'l Contents<'_>, file: &str) -> Option<&'l str> {
        listing
            .directories
            .get(self.dir.join(file).parent()?)
            .map(String::as_str)
    }

    fn report_kept(&mut self, kept: &[Applied]) {
        if !kept.is_empty() {
            let names = Vec::from_iter(kept.iter().rev().map(|object| object.key.to_string())).join(", ");
            let message =
                format!("Not pruned, because this node did not see them leave the directory: {names}");
            self.host.event(EventType::Warning, "ManifestKept", &message);
        }
    }

    async fn read_changed(
        &mut self,
        listing: &Contents<'_>,
        names: &mut impl Iterator<Item = &String>,
    ) -> anyhow::Result<Vec<Changed>> {
        let (mut changed, mut total) = (Vec::new(), 0);
        while total < PASS_BYTES_MAX
            && let Some(name) = names.next()
        {
            let directory = self.identity(listing, name);
            let recorded = self.record.files.get_mut(name);
            let known = recorded
                .as_ref()
                .filter(|file| file.is_from(directory))
                .map(|file| file.sha256.clone());
            let own = name.clone();
            let examine =
                move |bytes: anyhow::Result<Vec<u8>>| parse_if_changed(own, bytes, known.as_deref());
            match self.host.read_manifest(self.dir.join(name), examine).await? {
                Ok(None) => {}
                Ok(Some(file)) => match recorded.filter(|old| old.sha256 == file.sha256) {
                    Some(unchanged) => unchanged.confirm(directory, &file.objects),
                    None => {
                        total += file.bytes;
                        changed.push(file);
                    }
                },
                Err(mistake) => _ = self.mistakes.insert(name.clone(), mistake),
            }
        }
        Ok(changed)
    }

    /// Applies the objects of all files by rank. One that is rejected does not hold the others back.
    async fn write(&mut self, writer: &mut H::Writer, changed: &mut [Changed]) {
        let numbered = changed.iter_mut().enumerate();
        let mut all = Vec::from_iter(
            numbered.flat_map(|(index, file)| file.objects.drain(..).map(move |object| (index, object))),
        );
        all.sort_by_key(|(_, object)| object.key.rank());
        for (index, object) in all {
            let file = &mut changed[index];
            match self.host.apply(writer, &object).await {
                Ok(applied) => file.applied.push(applied),
                Err(error) => {
                    let mistake = Mistake::at(
                        object.line,
                        format!("{}: {}", object.key, rejection::explain(&error)),
                    );
                    self.mistakes.entry(file.name.clone()).or_insert(mistake);
                }
            }
        }
    }

    async fn prune(&mut self) -> anyhow::Result<Failures> {
        let (mut writer, mut failures) = (self.host.writer(), Vec::new());
        for object in std::mem::take(&mut self.record.removed) {
            match self.host.delete(&mut writer, &object).await {
                Ok(true) => self.host.event(
                    EventType::Normal,
                    "ManifestPruned",
                    &format!("Deleted {}", object.key),
                ),
                Ok(false) => {}
                Err(error) => {
                    failures.push((
                        object.key.name.clone(),
                        format!("cannot prune {}: {}", object.key, describe(&error)),
                    ));
                    self.record.removed.push(object);
                }
            }
        }
        self.save().await.map(|()| failures)
    }

    async fn save(&mut self) -> anyhow::Result<()> {
        if self.record != self.saved {
            save_record(&mut self.host, self.node, self.layout, &self.record).await?;
            self.saved.clone_from(&self.record);
        }
        Ok(())
    }
}

fn parse_if_changed(
    name: String,
    bytes: anyhow::Result<Vec<u8>>,
    known: Option<&str>,
) -> Result<Option<Changed>, Mistake> {
    let bytes = bytes.map_err(|error| Mistake::at(0, describe(&error)))?;
    let sha256 = hex::encode(Sha256::digest(&bytes));
    if known == Some(&sha256) {
        return Ok(None);
    }
    Ok(Some(Changed {
        name,
        sha256,
        bytes: bytes.len(),
        objects: parse::objects(&bytes)?,
        applied: Vec::new(),
    }))
}
