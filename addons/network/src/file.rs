//! Atomic, durable writes, and removals that accept a missing path.

use std::fs::File;
use std::io::{ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use anyhow::{Context, Result};

pub fn write(path: &Path, bytes: &[u8], mode: u32) -> Result<()> {
    let (dir, temporary) = (path.with_file_name("."), path.with_extension("tmp"));
    remove(&temporary)?;
    let write = || {
        std::fs::create_dir_all(dir.components().as_path())?;
        let mut file = File::options()
            .write(true)
            .create_new(true)
            .mode(mode)
            .open(&temporary)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        std::fs::rename(&temporary, path)?;
        File::open(&dir)?.sync_all()
    };
    write().with_context(|| format!("cannot write {}", path.display()))
}

pub fn remove(path: &Path) -> Result<()> {
    let removed = if path.is_dir() {
        keelson_base::untrusted::remove(path)
    } else {
        std::fs::remove_file(path)
    };
    match removed {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        outcome => outcome.with_context(|| format!("cannot remove {}", path.display())),
    }
}
