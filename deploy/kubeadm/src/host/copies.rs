//! Copies of the files that a repair replaces.

use std::path::PathBuf;

use crate::io::files;
use crate::io::output::say;
use crate::model::layout::Layout;

/// Copies the files that exist into a new directory beside the backups. Only their owner can read the copies.
pub(crate) fn keep(layout: &Layout, repair: &str, paths: &[PathBuf]) -> anyhow::Result<()> {
    let stamp = jiff::Timestamp::now().strftime("%Y%m%dT%H%M%S%.3fZ");
    let dir = layout.backups().join(format!("repair-{repair}-{stamp}"));
    for path in paths.iter().filter(|path| path.exists()) {
        files::write_private(&dir.join(files::name(path)), &files::read(path)?)?;
    }
    if dir.exists() {
        say("repair", format!("Kept the old files in {}", dir.display()));
    }
    Ok(())
}
