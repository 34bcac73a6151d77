//! The store's write-ahead log, which `--wal-dir` can put outside the data directory.
//!
//! The store takes any log that it finds for its own, so none may be left behind, and none may be lost sight of.

use std::path::{Path, PathBuf};

use crate::io::files;
use crate::model::configuration::{Arg, flag_value, parse_flags};
use crate::model::settings::Settings;
use crate::render::units;

#[derive(Debug, thiserror::Error)]
#[error("the store's log cannot move: it is in {}, and the new settings name {}", .from.display(), .to.display())]
pub(super) struct LogWouldMove {
    from: PathBuf,
    to: PathBuf,
}

/// The value of `--wal-dir`, if this node has a member with one.
pub(super) fn separate_directory(settings: &Settings) -> Option<PathBuf> {
    value(&store_flags(settings), "wal-dir")
}

/// That directory, if it holds a log.
pub(super) fn separate_directory_in_use(settings: &Settings) -> Option<PathBuf> {
    separate_directory(settings).filter(|dir| !segments(dir).is_empty())
}

/// The store would refuse to start, but its check of the settings does not look at its data. A log that the
/// operator has moved, or that is lost, is no obstacle.
pub(super) fn refuse_move(old: &Settings, new: &Settings) -> Result<(), LogWouldMove> {
    match (directory(old), directory(new)) {
        (Some(from), Some(to)) if from != to && !segments(&from).is_empty() && segments(&to).is_empty() => {
            Err(LogWouldMove { from, to })
        }
        _ => Ok(()),
    }
}

/// Deletes a log outside the data directory. Its directory may hold other things.
pub(crate) fn remove_separate(settings: &Settings) -> anyhow::Result<()> {
    let Some(dir) = separate_directory(settings).filter(|dir| dir.is_absolute()) else {
        return Ok(());
    };
    segments(&dir)
        .iter()
        .try_for_each(|file| files::remove_file(file))
}

fn directory(settings: &Settings) -> Option<PathBuf> {
    let flags = store_flags(settings);
    value(&flags, "wal-dir").or_else(|| Some(value(&flags, "data-dir")?.join("member/wal")))
}

/// Reads the unit, because patches can set flags too.
fn store_flags(settings: &Settings) -> Vec<Arg> {
    let all = units::of(settings).unwrap_or_default();
    let store = all.iter().find(|unit| unit.name == "kube-store");
    store.map_or_else(Vec::new, |unit| parse_flags(unit.command.iter().skip(1)))
}

fn value(flags: &[Arg], name: &str) -> Option<PathBuf> {
    flag_value(flags, name)
        .filter(|value| !value.is_empty())
        .map(PathBuf::from)
}

/// The store names each file of its log with 16 hexadecimal digits.
fn segments(dir: &Path) -> Vec<PathBuf> {
    let mut found = files::entries(dir);
    found.retain(|path| {
        let number = files::name(path).strip_suffix(".wal").unwrap_or_default();
        number.len() == 16 && number.bytes().all(|digit| digit.is_ascii_hexdigit())
    });
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::layout::Layout;

    const SEGMENT: &str = "0000000000000001.wal";

    /// A node with the log in its data directory, and the same node with the log in `dir/disk`.
    fn nodes(dir: &Path) -> (Settings, Settings) {
        let mut standard = crate::testing::sample();
        standard.layout = Layout::new(Some(dir.to_owned()), None);
        let mut separate = standard.clone();
        let flag = format!("--wal-dir={}", dir.join("disk").display());
        separate.cluster.config.etcd.local.extra_args = parse_flags([flag]);
        (standard, separate)
    }

    #[test]
    fn refuses_to_leave_the_log_behind() {
        let dir = tempfile::tempdir().unwrap();
        let (standard, separate) = nodes(dir.path());
        refuse_move(&standard, &separate).unwrap();
        files::write_public(&standard.store_dir().join("member/wal").join(SEGMENT), "").unwrap();
        refuse_move(&standard, &standard).unwrap();
        refuse_move(&standard, &separate).unwrap_err();
        files::write_public(&dir.path().join("disk").join(SEGMENT), "").unwrap();
        refuse_move(&standard, &separate).unwrap();
    }

    #[test]
    fn removes_only_the_log_from_its_directory() {
        let dir = tempfile::tempdir().unwrap();
        let ((_, separate), disk) = (nodes(dir.path()), dir.path().join("disk"));
        for name in [SEGMENT, "other.wal"] {
            files::write_public(&disk.join(name), "").unwrap();
        }
        assert_eq!(separate_directory_in_use(&separate), Some(disk.clone()));
        remove_separate(&separate).unwrap();
        assert_eq!(separate_directory_in_use(&separate), None);
        assert_eq!(files::entries(&disk), [disk.join("other.wal")]);
    }
}
