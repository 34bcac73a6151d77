//! Imports the archives in the node's archive directory, and those that a control node offers.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use k8s_openapi::api::core::v1::ConfigMap;
use serde::{Deserialize, Serialize};

use super::duty::Run;
use super::findings::item_rows;
use crate::host::cri;
use crate::host::images::{self, archive::Archive};
use crate::io::files;
use crate::io::progress::Progress;
use crate::io::text::describe;
use crate::io::watch::Listing;
use crate::operations::image_transfer::{self, Offers};
use crate::render::dns_pods;

const EXTENSIONS: [&str; 9] = ["tar", "oci", "gz", "tgz", "zst", "tzst", "xz", "txz", "bz2"];
/// CRI does not announce the removal of an image, and upstream's kubelet does not read the list of kept ones.
/// A mount over the directory has no event either.
const RECHECK_INTERVAL: Duration = Duration::from_secs(300);

/// An archive that was imported.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
struct Imported {
    /// Size and time of the last change. Unlike the modification time, no copying program preserves it.
    stamp: Stamp,
    images: Vec<String>,
}

type Stamp = (u64, i64, i64);
type Record = BTreeMap<String, Imported>;

/// What an archive needs.
#[derive(Debug, PartialEq)]
enum Step<'a> {
    Keep(&'a Imported),
    Import,
    /// An import because one of its images has gone.
    Restore,
}

fn plan<'a>(known: Option<&'a Imported>, stamp: Stamp, present: &BTreeSet<String>) -> Step<'a> {
    match known {
        Some(known) if !known.images.iter().all(|name| present.contains(name)) => Step::Restore,
        Some(known) if known.stamp == stamp => Step::Keep(known),
        _ => Step::Import,
    }
}

/// Imports each archive that is new or changed, or one of whose images has gone. Needs no API server.
pub(super) async fn follow_directory(run: &Run) -> anyhow::Result<()> {
    let dir = run.settings.layout.image_archives();
    loop {
        let listing = Listing::of(&dir)?;
        let archives = Vec::from_iter(listing.files.iter().filter(|path| is_archive(path)));
        run.report(item_rows(&run.policy.name, &import_all(run, &archives).await?));
        run.wait_for(listing.changes_within(RECHECK_INTERVAL)).await?;
    }
}

fn is_archive(path: &Path) -> bool {
    path.extension()
        .is_some_and(|end| EXTENSIONS.iter().any(|known| end.eq_ignore_ascii_case(known)))
}

/// Returns the cause of each failure, by file.
async fn import_all(run: &Run, archives: &[&PathBuf]) -> anyhow::Result<Vec<(String, String)>> {
    let settings = &run.settings;
    let record_file = settings.layout.kubelet().join("keelson-imported-archives.json");
    // A lost or damaged record only repeats the imports.
    let text = files::read(&record_file).unwrap_or_default();
    let before: Record = serde_json::from_str(&text).unwrap_or_default();
    let (mut after, mut problems, mut present) = (Record::new(), Vec::new(), BTreeSet::new());
    if !archives.is_empty() {
        cri::wait_for(&settings.node.cri_socket).await?;
        present = images::names(settings).await?;
    }
    for path in archives {
        let key = path.display().to_string();
        let known = before.get(&key);
        match import_if_needed(run, path, known, &present).await {
            Ok(imported) => _ = after.insert(key, imported),
            Err(error) => {
                problems.push((
                    files::name(path).to_owned(),
                    format!("{key}: {}", describe(&error)),
                ));
                // The images of the previous version stay protected.
                after.extend(known.map(|known| (key, known.clone())));
            }
        }
    }
    let dns = dns_pods::apply_to(&settings.cluster).then(|| dns_pods::IMAGE.to_owned());
    let kept = after.values().flat_map(|one| one.images.clone()).chain(dns);
    images::set_kept(settings, &kept.collect())?;
    if after != before {
        files::write_public(&record_file, &serde_json::to_string(&after)?)?;
    }
    Ok(problems)
}

async fn import_if_needed(
    run: &Run,
    path: &Path,
    known: Option<&Imported>,
    present: &BTreeSet<String>,
) -> anyhow::Result<Imported> {
    let settings = &run.settings;
    let found = path.metadata()?;
    ensure!(found.is_file(), "it is not a regular file");
    let stamp = (found.len(), found.ctime(), found.ctime_nsec());
    let step = plan(known, stamp, present);
    if let Step::Keep(known) = step {
        return Ok(known.clone());
    }
    let file = std::fs::File::open(path)?;
    let verify = move || Archive::verify(file, None, &Progress::default());
    let archive = Arc::new(tokio::task::spawn_blocking(verify).await??);
    let names = archive.images.clone();
    // Protected before they exist, or garbage collection could take them while later archives are imported.
    images::add_kept(settings, &names)?;
    images::import(settings, archive, false, &Progress::default()).await?;
    tracing::info!(archive = %path.display(), images = ?names, "imported an archive");
    if step == Step::Restore {
        let message = format!(
            "Imported {} again, because one of its images had gone",
            path.display()
        );
        run.record("ImagesRestored", &message).await;
    }
    Ok(Imported { stamp, images: names })
}

pub(super) async fn follow_offers(run: &Run) -> anyhow::Result<()> {
    run.follow_config_map(crate::model::images::CONFIG_MAP, async |found, _| {
        accept_offers(run, found.unwrap_or_default()).await
    })
    .await
}

/// Accepts each signed offer to this node once.
async fn accept_offers(run: &Run, found: ConfigMap) -> anyhow::Result<()> {
    let (settings, findings) = (&run.settings, &run.findings);
    // The IDs in the previous version of the ConfigMap.
    let handled = run.kept(RefCell::<Vec<u32>>::default);
    let ca = files::read(&settings.layout.pki_file("ca.crt"))?;
    let offers = Offers::to(
        &settings.node.name,
        found.data.unwrap_or_default().into_values(),
        &ca,
    );
    findings.advise(|advisories| advisories.unsigned_image_offer = offers.has_unsigned);
    let earlier = handled.replace(offers.signed.iter().map(|offer| offer.id).collect());
    for offer in offers.signed.iter().filter(|offer| !earlier.contains(&offer.id)) {
        if let Err(error) = image_transfer::accept(settings, offer).await {
            tracing::warn!(error = describe(&error), "failed to import an offered archive");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plan_imports_an_archive_again_only_if_it_has_changed_or_lost_an_image() {
        let known = Imported {
            stamp: (1, 1, 1),
            images: vec!["a".to_owned(), "b".to_owned()],
        };
        for (record, stamp, present, expected) in [
            (None, known.stamp, ["a", "b"], Step::Import),
            (Some(&known), known.stamp, ["a", "b"], Step::Keep(&known)),
            (Some(&known), (1, 1, 2), ["a", "b"], Step::Import),
            (Some(&known), known.stamp, ["a", "c"], Step::Restore),
        ] {
            assert_eq!(plan(record, stamp, &present.map(str::to_owned).into()), expected);
        }
    }
}
