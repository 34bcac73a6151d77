//! Detects etcd data directories, so that they are not reported as damaged.

use std::path::Path;

use anyhow::bail;
use keelson_store_disk::Disk;

use crate::member::open::Layout;

/// Refuses etcd's directory with what to do instead, and leaves it as it is.
pub fn refuse(disk: &dyn Disk, data_dir: &Path, layout: &Layout) -> anyhow::Result<()> {
    if !is_etcds(disk, layout) {
        return Ok(());
    }
    let (dir, database) = (data_dir.display(), layout.snap.join("db"));
    bail!(
        "{dir} is a data directory of etcd, which kube-store cannot open; it was not modified. To migrate, \
         start etcd on it and run `etcdctl snapshot save FILE`, then `kube-store restore FILE --data-dir NEW` \
         with this member's --name, --initial-cluster, --initial-cluster-token and \
         --initial-advertise-peer-urls, and start with --data-dir=NEW. If etcd shut down cleanly, {} can be \
         FILE, with --skip-hash-check",
        database.display()
    )
}

/// etcd keeps its database among the snapshots, and names a log segment by its number and its first entry.
fn is_etcds(disk: &dyn Disk, layout: &Layout) -> bool {
    let has = |dir: &Path, is: fn(&str) -> bool| {
        let names = disk.list(dir).unwrap_or_default();
        names.iter().any(|name| is(name))
    };
    has(&layout.snap, |name| name == "db") || has(&layout.wal, is_segment)
}

fn is_segment(name: &str) -> bool {
    let is_number = |part: &str| part.len() == 16 && part.bytes().all(|byte| byte.is_ascii_hexdigit());
    let numbers = name.strip_suffix(".wal").and_then(|stem| stem.split_once('-'));
    numbers.is_some_and(|(number, first)| is_number(number) && is_number(first))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use keelson_store_disk::RealDisk;

    use super::*;
    use crate::member::{Genesis, open};

    #[test]
    fn recognizes_etcd_data_directories() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path());
        let refused = || refuse(&RealDisk, dir.path(), &layout).is_err();
        assert!(!refused(), "an empty one is nobody's");
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        open::create(&disk, &layout, &Genesis::default()).unwrap();
        let snapshot = keelson_store_disk::snapshot::path(&layout.snap, 2, 7);
        std::fs::write(snapshot, "").unwrap();
        assert!(!refused());
        // The log may be elsewhere, and be all that is found.
        for file in [
            layout.snap.join("db"),
            layout.wal.join("0000000000000001-000000000000a3f0.wal"),
        ] {
            std::fs::write(&file, "").unwrap();
            assert!(refused(), "{}", file.display());
            std::fs::remove_file(&file).unwrap();
        }
    }
}
