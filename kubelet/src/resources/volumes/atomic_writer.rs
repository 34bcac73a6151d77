//! Puts a set of files in place at once: a timestamped directory, a `..data` link switched by rename, user-visible links.
//!
//! Layout and algorithm are upstream's AtomicWriter's, so that programs which watch `..data` behave the same:
//! `file -> ..data/file`, `..data -> ..2026_01_02_03_04_05.123456789`.

use super::payload::{File, Payload};
use jiff::Timestamp;
use keelson_base::untrusted;
use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};
use std::path::Path;

const DATA: &str = "..data";
const DATA_NEW: &str = "..data_tmp";

/// Owner and group of the files, where they are not root's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Owner {
    pub uid: Option<u32>,
    pub gid: Option<u32>,
}

/// Writes `payload` below `dir`; true when anything changed.
pub(crate) fn write(dir: &Path, payload: &Payload, owner: Owner, now: Timestamp) -> io::Result<bool> {
    let current = fs::read_link(dir.join(DATA)).ok();
    if let Some(current) = &current
        && same(&dir.join(current), payload, owner)
    {
        // An earlier write may have been interrupted after the switch.
        link_entries(dir, payload)?;
        return Ok(false);
    }
    let name = format!(
        "..{}.{:09}",
        now.strftime("%Y_%m_%d_%H_%M_%S"),
        now.subsec_nanosecond()
    );
    let fresh = dir.join(&name);
    create_dir(&fresh, owner)?;
    let written = payload
        .iter()
        .try_for_each(|(path, file)| write_file(&fresh, path, file, owner));
    if written.is_err() {
        // Each retry would leave another copy, and fill the volume.
        let _ = untrusted::remove(&fresh);
    }
    written?;
    let staged = dir.join(DATA_NEW);
    let _ = fs::remove_file(&staged);
    symlink(&name, &staged)?;
    keelson_base::durable::rename_unsynced(&staged, dir.join(DATA))?;
    link_entries(dir, payload)?;
    if let Some(old) = current {
        untrusted::remove(&dir.join(old))?;
    }
    Ok(true)
}

fn create_dir(path: &Path, owner: Owner) -> io::Result<()> {
    fs::create_dir(path)?;
    chown(path, None, owner.gid)?;
    let setgid = if owner.gid.is_some() { libc::S_ISGID } else { 0 };
    fs::set_permissions(path, fs::Permissions::from_mode(0o755 | setgid))
}

fn write_file(dir: &Path, path: &str, file: &File, owner: Owner) -> io::Result<()> {
    let target = dir.join(path);
    let missing: Vec<&Path> = target
        .ancestors()
        .skip(1)
        .take_while(|parent| !parent.exists())
        .collect();
    for parent in missing.into_iter().rev() {
        create_dir(parent, owner)?;
    }
    fs::write(&target, &file.data)?;
    fs::set_permissions(
        &target,
        fs::Permissions::from_mode(effective_mode(file.mode, owner)),
    )?;
    chown(&target, file.uid.or(owner.uid), owner.gid)
}

/// With an fsGroup, the owner and the group may read every file.
fn effective_mode(mode: u32, owner: Owner) -> u32 {
    if owner.gid.is_some() { mode | 0o440 } else { mode }
}

/// One link per first path element, and none for elements that are gone.
fn link_entries(dir: &Path, payload: &Payload) -> io::Result<()> {
    let wanted: BTreeSet<&str> = payload.keys().filter_map(|path| path.split('/').next()).collect();
    for name in &wanted {
        match symlink(Path::new(DATA).join(name), dir.join(name)) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            other => other?,
        }
    }
    for entry in fs::read_dir(dir)?.flatten() {
        let name = entry.file_name();
        let name = name.to_string_lossy();
        if !name.starts_with("..") && !wanted.contains(name.as_ref()) && entry.file_type()?.is_symlink() {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

fn same(dir: &Path, payload: &Payload, owner: Owner) -> bool {
    let mut files = 0;
    let listed = untrusted::walk(dir, |entry| {
        files += usize::from(!entry.is_directory());
        Ok(true)
    });
    if listed.is_err() || files != payload.len() {
        return false;
    }
    payload.iter().all(|(path, file)| {
        let target = dir.join(path);
        let Ok(meta) = fs::metadata(&target) else {
            return false;
        };
        meta.permissions().mode() & 0o7777 == effective_mode(file.mode, owner)
            && file.uid.or(owner.uid).is_none_or(|uid| uid == meta.uid())
            && owner.gid.is_none_or(|gid| gid == meta.gid())
            && untrusted::read_tail(&target, file.data.len() + 1).is_ok_and(|data| file.data == data)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn payload(files: &[(&str, &str)]) -> Payload {
        files
            .iter()
            .map(|(path, text)| {
                (
                    (*path).to_owned(),
                    File {
                        uid: None,
                        data: text.as_bytes().to_vec().into(),
                        mode: 0o644,
                    },
                )
            })
            .collect()
    }

    #[test]
    fn files_change_together_and_stale_ones_go() {
        let dir = tempfile::tempdir().unwrap();
        let at = |s| Timestamp::from_second(s).unwrap();
        let read = |name: &str| fs::read_to_string(dir.path().join(name)).ok();
        assert!(
            write(
                dir.path(),
                &payload(&[("a", "1"), ("d/b", "2")]),
                Owner::default(),
                at(1)
            )
            .unwrap()
        );
        assert_eq!((read("a"), read("d/b")), (Some("1".into()), Some("2".into())));
        assert!(
            !write(
                dir.path(),
                &payload(&[("a", "1"), ("d/b", "2")]),
                Owner::default(),
                at(2)
            )
            .unwrap()
        );
        assert!(write(dir.path(), &payload(&[("a", "3")]), Owner::default(), at(3)).unwrap());
        assert_eq!((read("a"), read("d/b")), (Some("3".into()), None));
        assert_eq!(
            fs::read_link(dir.path().join("a")).unwrap(),
            Path::new("..data/a")
        );
        let hidden = fs::read_dir(dir.path())
            .unwrap()
            .flatten()
            .filter(|e| e.file_type().unwrap().is_dir())
            .count();
        assert_eq!(hidden, 1);
    }

    #[test]
    fn fs_group_adds_read_permission_and_setgid() {
        let dir = tempfile::tempdir().unwrap();
        let owner = Owner {
            uid: None,
            gid: Some(nix::unistd::getgid().as_raw()),
        };
        let mut files = payload(&[("d/run", ""), ("none", "")]);
        for (file, mode) in files.values_mut().zip([0o700, 0]) {
            file.mode = mode;
        }
        write(dir.path(), &files, owner, Timestamp::UNIX_EPOCH).unwrap();
        let mode = |path| fs::metadata(dir.path().join(path)).unwrap().mode() & 0o7777;
        assert_eq!(
            ["d/run", "none", "d", DATA].map(mode),
            [0o740, 0o440, 0o2755, 0o2755]
        );
    }

    #[test]
    fn completes_the_links_of_an_interrupted_write() {
        let dir = tempfile::tempdir().unwrap();
        let files = payload(&[("key", "1")]);
        write(dir.path(), &files, Owner::default(), Timestamp::UNIX_EPOCH).unwrap();
        fs::remove_file(dir.path().join("key")).unwrap();
        write(dir.path(), &files, Owner::default(), Timestamp::UNIX_EPOCH).unwrap();
        assert_eq!(fs::read_to_string(dir.path().join("key")).unwrap(), "1");
    }

    #[test]
    fn failed_write_leaves_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let conflicting = payload(&[("a", "1"), ("a/b", "2")]);
        assert!(write(dir.path(), &conflicting, Owner::default(), Timestamp::UNIX_EPOCH).is_err());
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
