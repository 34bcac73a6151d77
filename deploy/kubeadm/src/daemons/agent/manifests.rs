//! Applies a control node's manifests directory whenever a file changes, and prunes the objects that have left it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use k8s_openapi::api::core::v1::ObjectReference;
use keelson_client::{EventType, Recorder};
use kube::Client;
use sha2::{Digest, Sha256};

use super::findings::Findings;
use crate::io::files;
use crate::io::text::{describe, printable};
use crate::io::watch::Listing;
use crate::model::layout::Layout;
use crate::model::manifests::{Applied, Mistake, Object, Record, is_manifest, parse, read};
use crate::model::settings::Settings;
use crate::operations::manifests::{Writer, load_record, rejection, save_record};
use crate::render::units;

const TASK: &str = "manifests";
/// The changed files of one pass. The rest follow in the next.
const PASS_BYTES_MAX: usize = 64 << 20;
const MESSAGE_BYTES_MAX: usize = 1000;
/// A rejected object may only lack something that arrives later, such as a webhook's server.
const RETRY_DELAY_MIN: Duration = Duration::from_secs(2);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(300);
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

struct Directory<'a> {
    client: &'a Client,
    settings: &'a Settings,
    dir: PathBuf,
    /// Created with the first event, as most nodes have no manifests.
    recorder: Option<Recorder>,
    record: Record,
    saved: Record,
    /// The first mistake of each file in this pass.
    mistakes: BTreeMap<String, Mistake>,
}

pub(super) async fn follow(client: &Client, settings: &Settings, findings: &Findings) -> anyhow::Result<()> {
    let outcome = run(client, settings, findings).await;
    // An outage of the API server has its own row in the status.
    outcome.inspect_err(|error| {
        if error
            .downcast_ref()
            .is_none_or(|error| matches!(error, kube::Error::Api(status) if status.code == 422))
        {
            findings.fail(TASK, error);
        }
    })
}

async fn run(client: &Client, settings: &Settings, findings: &Findings) -> anyhow::Result<()> {
    let dir = settings.layout.cluster_manifests();
    files::create_private_dir(&dir)?;
    let record = load_record(client, settings).await?;
    let mut directory = Directory {
        client,
        settings,
        dir,
        recorder: None,
        saved: record.clone(),
        record,
        mistakes: BTreeMap::new(),
    };
    let (mut delay, mut reported) = (RETRY_DELAY_MIN, Vec::new());
    loop {
        let listing = Listing::of(&directory.dir)?;
        let mut failures = directory.apply(&listing).await?;
        if failures.is_empty() && !directory.record.removed.is_empty() {
            if listing.changes_within(PRUNE_DELAY).await? || listing.is_displaced() {
                continue;
            }
            failures = directory.prune().await?;
        }
        for (_, message) in failures.iter().filter(|failure| !reported.contains(*failure)) {
            directory.event(EventType::Warning, "ManifestFailed", message);
        }
        findings.replace(TASK, failures.clone());
        reported = failures;
        let changed = listing
            .changes_within(if reported.is_empty() { Duration::MAX } else { delay })
            .await?;
        delay = if changed {
            RETRY_DELAY_MIN
        } else {
            RETRY_DELAY_MAX.min(delay * 2)
        };
    }
}

impl Directory<'_> {
    /// Applies the changed files. Returns the name and message of each that has failed.
    async fn apply(&mut self, listing: &Listing) -> anyhow::Result<Vec<(String, String)>> {
        let paths = listing.files.iter().filter(|path| is_manifest(path));
        let name = |path: &PathBuf| path.strip_prefix(&self.dir).unwrap_or(path).display().to_string();
        let present: BTreeSet<String> = paths.map(name).collect();
        let (mut unread, mut writer) = (present.iter().peekable(), Writer::new(self.client));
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
                    self.event(EventType::Normal, "ManifestApplied", &message);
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
    fn identity<'l>(&self, listing: &'l Listing, file: &str) -> Option<&'l str> {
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
            self.event(EventType::Warning, "ManifestKept", &message);
        }
    }

    async fn read_changed(
        &mut self,
        listing: &Listing,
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
            let (layout, own) = (self.settings.layout.clone(), name.clone());
            // A large file must not delay the agent's other tasks, such as holding the virtual IP.
            match tokio::task::spawn_blocking(move || read_if_changed(&layout, own, known.as_deref())).await?
            {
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
    async fn write(&mut self, writer: &mut Writer<'_>, changed: &mut [Changed]) {
        let numbered = changed.iter_mut().enumerate();
        let mut all = Vec::from_iter(
            numbered.flat_map(|(index, file)| file.objects.drain(..).map(move |object| (index, object))),
        );
        all.sort_by_key(|(_, object)| object.key.rank());
        for (index, object) in all {
            let file = &mut changed[index];
            match writer.apply(&object).await {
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

    async fn prune(&mut self) -> anyhow::Result<Vec<(String, String)>> {
        let (mut writer, mut failures) = (Writer::new(self.client), Vec::new());
        for object in std::mem::take(&mut self.record.removed) {
            match writer.delete(&object).await {
                Ok(true) => self.event(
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
            save_record(self.client, self.settings, &self.record).await?;
            self.saved.clone_from(&self.record);
        }
        Ok(())
    }

    fn event(&mut self, kind: EventType, reason: &str, message: &str) {
        // As in the kubelet's events, the name stands for the UID, which 'kubectl describe node' relies on.
        let name = &self.settings.node.name;
        let node = ObjectReference {
            kind: Some("Node".to_owned()),
            api_version: Some("v1".to_owned()),
            name: Some(name.clone()),
            uid: Some(name.clone()),
            ..ObjectReference::default()
        };
        let new = || Recorder::new(self.client.clone(), units::AGENT, Some(name.as_str()));
        self.recorder.get_or_insert_with(new).event_on(
            node,
            kind,
            reason,
            printable(message, MESSAGE_BYTES_MAX),
        );
    }
}

fn read_if_changed(layout: &Layout, name: String, known: Option<&str>) -> Result<Option<Changed>, Mistake> {
    let bytes = read(&layout.cluster_manifests().join(&name), layout)
        .map_err(|error| Mistake::at(0, describe(&error)))?;
    let sha256 = format!("{:x}", Sha256::digest(&bytes));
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
