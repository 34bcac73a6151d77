//! The file that stores how far each log has been shipped.

use std::collections::BTreeMap;
use std::path::Path;
use std::{fs, io};

use serde::{Deserialize, Serialize};

const FILE: &str = "positions.json";

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Position {
    pub offset: u64,
    /// CRC-32 of the file's first bytes. It reveals a reused inode or a truncation.
    pub head: u32,
}

/// By source and inode, neither of which changes at a rotation.
pub type Positions = BTreeMap<String, BTreeMap<u64, Position>>;

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Checkpoint {
    pub files: Positions,
    pub journal_cursor: Option<String>,
}

impl Checkpoint {
    /// Without a readable file, all logs are shipped from their start.
    pub fn load(dir: &Path) -> Self {
        let path = dir.join(FILE);
        let loaded = fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
        loaded.unwrap_or_else(|error| {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(%error, "cannot read {}; shipping all logs again", path.display());
            }
            Self::default()
        })
    }

    pub fn save(&self, dir: &Path) -> io::Result<()> {
        keelson_base::durable::replace(&dir.join(FILE), serde_json::to_vec(self)?, 0o666)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_stored_format_and_survives_damage() {
        let dir = tempfile::tempdir().unwrap();
        let stored = r#"{"files":{"kubelet":{"7":{"offset":3,"head":9}}},"journal_cursor":"s=1"}"#;
        fs::write(dir.path().join(FILE), stored).unwrap();
        Checkpoint::load(dir.path()).save(dir.path()).unwrap();
        assert_eq!(fs::read_to_string(dir.path().join(FILE)).unwrap(), stored);
        fs::write(dir.path().join(FILE), &stored[..20]).unwrap();
        assert_eq!(Checkpoint::load(dir.path()), Checkpoint::default());
    }
}
