//! Copies of the files that a repair replaces.

use std::path::PathBuf;

use crate::io::files;
use crate::io::output::{say, warn};
use crate::model::layout::Layout;

/// Copies the files that exist into a new directory beside the backups. Only their owner can read the copies.
/// A full backup disk must not prevent the repair.
pub fn keep_or_warn(layout: &Layout, repair: &str, paths: &[PathBuf]) {
    let stamp = jiff::Timestamp::now().strftime("%Y%m%dT%H%M%S%.3fZ");
    let dir = layout.backups().join(format!("repair-{repair}-{stamp}"));
    for path in paths.iter().filter(|path| path.exists()) {
        // A damaged file need not be text.
        let copied = files::replace_private(None, &dir.join(files::name(path)), |copy| {
            Ok(std::io::copy(&mut std::fs::File::open(path)?, copy).map(drop)?)
        });
        if let Err(error) = copied {
            warn(format!("cannot keep a copy of {}: {error:#}", path.display()));
        }
    }
    if !files::entries(&dir).is_empty() {
        say("repair", format!("Kept the old files in {}", dir.display()));
    }
}
