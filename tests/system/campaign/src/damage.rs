//! Damages the files of a stopped store member.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::Context;

use crate::schedule::Damage;

const CORRUPTED_BYTES: usize = 64;

pub fn apply(data_dir: &Path, damage: Damage) -> anyhow::Result<()> {
    let last_segment = || {
        let segments = entries(&data_dir.join("member/wal"))?.into_iter();
        segments
            .filter(|path| path.extension().is_some_and(|suffix| suffix == "wal"))
            .max()
            .context("the log has no segment")
    };
    match damage {
        Damage::Wipe => entries(data_dir)?.iter().try_for_each(|path| {
            Ok(if path.is_dir() {
                fs::remove_dir_all(path)
            } else {
                fs::remove_file(path)
            }?)
        }),
        Damage::TruncateLog(percent) => {
            let path = last_segment()?;
            let length = offset(&fs::read(&path)?, percent);
            Ok(fs::File::options()
                .write(true)
                .open(path)?
                .set_len(length as u64)?)
        }
        Damage::CorruptLog(percent) => corrupt(&last_segment()?, percent),
        Damage::CorruptState(percent) => {
            let files = files_below(&data_dir.join("member/state"))?.into_iter();
            let largest = files.max_by_key(|path| path.metadata().map_or(0, |file| file.len()));
            corrupt(&largest.context("the applied state has no file")?, percent)
        }
    }
}

fn entries(dir: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let listed = fs::read_dir(dir).with_context(|| format!("list {}", dir.display()))?;
    listed.map(|entry| Ok(entry?.path())).collect()
}

fn files_below(path: &Path) -> anyhow::Result<Vec<PathBuf>> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let nested: anyhow::Result<Vec<_>> = entries(path)?.iter().map(|entry| files_below(entry)).collect();
    Ok(nested?.concat())
}

/// A position in the used part of a file, which may end with preallocated zeros.
fn offset(content: &[u8], percent: u8) -> usize {
    let used = content
        .iter()
        .rposition(|byte| *byte != 0)
        .map_or(0, |last| last + 1);
    used * usize::from(percent) / 100
}

fn corrupt(path: &Path, percent: u8) -> anyhow::Result<()> {
    let content = fs::read(path)?;
    let start = offset(&content, percent);
    let inverted: Vec<u8> = content[start..]
        .iter()
        .take(CORRUPTED_BYTES)
        .map(|byte| !byte)
        .collect();
    Ok(fs::File::options()
        .write(true)
        .open(path)?
        .write_all_at(&inverted, start as u64)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offset_ignores_preallocated_zeros() {
        assert_eq!(offset(&[1, 0, 1, 1, 0, 0, 0, 0, 0, 0], 50), 2);
    }
}
