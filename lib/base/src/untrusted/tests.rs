//! Tests with the trees and files that a pod can make.

use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};

use rustix::fs::{FileType, mkdirat, mknodat, openat};

use super::*;

/// Makes `depth` nested directories below `parent`, each with a sibling file, and returns the deepest.
fn nest(parent: impl AsFd, name: &str, depth: usize) -> OwnedFd {
    let mut current = open_directory(parent, c".").unwrap();
    for _ in 0..depth {
        mknodat(
            &current,
            format!("{name}.file"),
            FileType::RegularFile,
            Mode::RUSR,
            0,
        )
        .unwrap();
        mkdirat(&current, name, Mode::RWXU).unwrap();
        current = open_directory(&current, name).unwrap();
    }
    current
}

/// In memory, where many directories are quick to make.
fn scratch() -> (tempfile::TempDir, OwnedFd) {
    let directory = tempfile::tempdir_in("/dev/shm").unwrap();
    let opened = open_directory(CWD, directory.path()).unwrap();
    (directory, opened)
}

fn usage(path: &Path) -> Usage {
    let mut usage = Usage::default();
    usage.add(path, None).unwrap();
    usage
}

#[test]
fn measures_and_removes_a_very_deep_tree_on_a_small_stack() {
    // Deep enough for the removal to forget some of its roots.
    const DEPTH: usize = (WAITING_MAX + 3) * walker::DEPTH_MAX / 2;
    let (directory, root) = scratch();
    let deepest = nest(root, "d", DEPTH);
    let file = openat(deepest, "large", OFlags::CREATE | OFlags::WRONLY, Mode::RUSR).unwrap();
    io::Write::write_all(&mut File::from(file), &[1; 1 << 20]).unwrap();
    let path = directory.path().to_owned();
    let work = move || {
        let found = usage(&path);
        assert_eq!(found.inodes(), 2 * DEPTH as u64 + 2);
        assert!(found.bytes() >= 1 << 20);
        remove(&path).unwrap();
    };
    let thread = std::thread::Builder::new().stack_size(128 << 10).spawn(work);
    thread.unwrap().join().unwrap();
    assert!(!directory.path().exists());
}

#[test]
fn visits_each_entry_once_with_few_descriptors() {
    let directory = tempfile::tempdir().unwrap();
    let fork = nest(open_directory(CWD, directory.path()).unwrap(), "trunk", 5);
    for branch in 0..20 {
        nest(&fork, &format!("branch-{branch}"), 300);
    }
    drop(fork);
    let is_below =
        |open: &fs::DirEntry| fs::read_link(open.path()).is_ok_and(|to| to.starts_with(&directory));
    let (mut entries, mut most_open) = (0, 0);
    let visit = |_: &Entry<'_>| {
        entries += 1;
        if entries % 100 == 0 {
            most_open = fs::read_dir("/proc/self/fd")?
                .flatten()
                .filter(is_below)
                .count()
                .max(most_open);
        }
        Ok(true)
    };
    walk(directory.path(), visit).unwrap();
    assert_eq!(entries, 2 * (5 + 20 * 300));
    assert!((1..40).contains(&most_open), "{most_open}");
    remove(directory.path()).unwrap();
    assert!(!directory.path().exists());
}

#[test]
fn reports_too_many_deep_branches_and_still_removes_them() {
    let (directory, root) = scratch();
    let fork = nest(root, "d", walker::DEPTH_MAX - 1);
    for branch in 0..=WAITING_MAX {
        nest(&fork, &format!("branch-{branch}"), 2);
    }
    let outcome = Usage::default().add(directory.path(), None);
    assert!(matches!(outcome, Err(WalkError::TooDeep)), "{outcome:?}");
    remove(directory.path()).unwrap();
    assert!(!directory.path().exists());
}

#[test]
fn follows_no_link_and_counts_neither_holes_nor_second_names() {
    let (directory, outside) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let path = |name: &str| directory.path().join(name);
    fs::write(outside.path().join("kept"), [1; 1 << 20]).unwrap();
    symlink(outside.path(), path("link")).unwrap();
    File::create(path("sparse")).unwrap().set_len(1 << 40).unwrap();
    mknodat(CWD, path("pipe"), FileType::Fifo, Mode::RUSR, 0).unwrap();
    fs::write(path("file"), [1; 100_000]).unwrap();
    for name in ["second", "third"] {
        fs::hard_link(path("file"), path(name)).unwrap();
    }
    let blocks = [".", "link", "file"].map(|name| path(name).symlink_metadata().unwrap().blocks());
    let found = usage(directory.path());
    assert_eq!(
        (found.inodes(), found.bytes()),
        (5, blocks.iter().sum::<u64>() * 512)
    );
    assert_eq!(usage(&path("missing")), Usage::default());
    remove(&path("link/")).unwrap();
    symlink(outside.path(), path("link")).unwrap();
    for _ in 0..2 {
        remove(directory.path()).unwrap();
    }
    assert!(!directory.path().exists() && outside.path().join("kept").exists());
}

#[test]
fn stays_inside_when_a_directory_becomes_a_link() {
    let (directory, outside) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    fs::create_dir_all(outside.path().join("d/d/secret")).unwrap();
    // The swap comes before the walk enters the directory, or after it has closed it again.
    for swap_after in [1, 100] {
        let top = directory.path().join(format!("{swap_after}/d"));
        fs::create_dir_all(top.join("d/".repeat(99))).unwrap();
        let mut visited = 0;
        let visit = |entry: &Entry<'_>| {
            assert_ne!(entry.name, c"secret");
            visited += 1;
            if visited == swap_after {
                crate::durable::rename_unsynced(&top, outside.path().join(swap_after.to_string()))?;
                symlink(outside.path(), &top)?;
            }
            Ok(true)
        };
        walk(top.parent().unwrap(), visit).unwrap();
        // Some file systems list the new link too.
        assert!((swap_after..=swap_after + 1).contains(&visited), "{visited}");
    }
}

#[test]
fn measurement_stops_at_its_deadline() {
    let (directory, root) = scratch();
    nest(root, "d", 1);
    let past = Instant::now() - std::time::Duration::from_secs(1);
    let error = io::Error::from(Usage::default().add(directory.path(), Some(past)).unwrap_err());
    assert_eq!(error.kind(), io::ErrorKind::TimedOut);
}

#[test]
fn reads_only_regular_files_within_the_limit() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    let handle = |name| rustix::fs::open(path(name), OFlags::PATH | OFlags::NOFOLLOW, Mode::empty()).unwrap();
    fs::write(path("file"), "text").unwrap();
    File::create(path("sparse")).unwrap().set_len(1 << 40).unwrap();
    symlink("file", path("link")).unwrap();
    mknodat(CWD, path("pipe"), FileType::Fifo, Mode::RUSR, 0).unwrap();
    assert_eq!(read(handle("file"), 4).unwrap(), b"text");
    assert_eq!(read_tail(&path("file"), 2).unwrap(), b"xt");
    assert_eq!(read_tail(&path("sparse"), 2).unwrap(), [0, 0]);
    assert_eq!(
        read(handle("sparse"), 4).unwrap_err().kind(),
        io::ErrorKind::FileTooLarge
    );
    for name in ["link", "pipe"] {
        assert!(
            read(handle(name), 4).is_err() && read_tail(&path(name), 4).is_err(),
            "{name}"
        );
    }
}
