//! Atomic, durable writes, and removals that accept a missing path.

use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context, Result};

pub fn write(path: &Path, bytes: &[u8], mode: u32) -> Result<()> {
    keelson_base::durable::replace(path, bytes, mode)
        .with_context(|| format!("cannot write {}", path.display()))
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
