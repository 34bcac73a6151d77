//! JSON state files that survive a crash or a power loss.

use serde::{Serialize, de::DeserializeOwned};
use std::path::Path;
use std::{fs, io};

/// Reads a checkpoint; a missing file gives the default value.
pub fn read<T: DeserializeOwned + Default>(path: &Path) -> io::Result<T> {
    match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(T::default()),
        bytes => Ok(serde_json::from_slice(&bytes?)?),
    }
}

/// Replaces a checkpoint atomically. Only the owner can read it.
pub fn write(path: &Path, value: &impl Serialize) -> io::Result<()> {
    keelson_base::durable::replace(path, serde_json::to_vec(value)?, 0o600)
}

/// Reads the checkpoint `name` in every pod's directory, by pod uid.
pub fn read_all_pods<T: DeserializeOwned + Default>(root: &Path, name: &str) -> io::Result<Vec<(String, T)>> {
    let mut all = Vec::new();
    for entry in fs::read_dir(root.join("pods"))? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            let path = entry.path().join(name);
            let value =
                read(&path).map_err(|error| io::Error::other(format!("{}: {error}", path.display())))?;
            all.push((entry.file_name().to_string_lossy().into_owned(), value));
        }
    }
    Ok(all)
}
