//! The private key and the record of what is encrypted. Either file shows that encryption is on.
//!
//! The key is not in the CNI configuration directory, because the pods of service meshes mount that.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use ipnet::IpNet;
use serde_json::{Value, json};

use super::key::Seed;
use crate::cni::items;
use crate::file;

pub struct Files {
    key: PathBuf,
    record: PathBuf,
}

/// What protects pod traffic before the API server answers.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Record {
    pub own: Vec<IpNet>,
    /// The ranges that are reached through WireGuard or not at all.
    pub closed: BTreeSet<IpNet>,
    /// `NAME/UID` of the Nodes that predate encryption and have completed no handshake yet.
    pub plain: BTreeSet<String>,
}

impl Files {
    pub fn new(conf_dir: &Path, state_dir: &Path) -> Self {
        Self {
            key: state_dir.join("keelson-wireguard.key"),
            record: conf_dir.join(".keelson-encryption"),
        }
    }

    pub fn exist(&self) -> bool {
        self.key.exists() || self.record.exists()
    }

    /// Replaces a missing or damaged key. Other nodes learn the new one from the Node.
    pub fn seed(&self) -> Result<Seed> {
        let stored = match std::fs::read(&self.key) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            read => read.with_context(|| format!("cannot read {}", self.key.display()))?,
        };
        if let Some(seed) = Seed::try_from(stored)
            .ok()
            .filter(|seed| *seed != Seed::default())
        {
            return Ok(seed);
        }
        let mut seed = Seed::default();
        aws_lc_rs::rand::fill(&mut seed).context("cannot generate a key")?;
        file::write(&self.key, &seed, 0o600)?;
        tracing::info!("generated this node's WireGuard key");
        Ok(seed)
    }

    /// A missing or damaged record allows no plain text.
    pub fn record(&self) -> Record {
        let stored: Value =
            serde_json::from_slice(&std::fs::read(&self.record).unwrap_or_default()).unwrap_or_default();
        let texts = |key: &str| items(&stored[key]).iter().filter_map(Value::as_str);
        Record {
            own: texts("own").flat_map(str::parse).collect(),
            closed: texts("closed").flat_map(str::parse).collect(),
            plain: texts("plain").map(str::to_owned).collect(),
        }
    }

    pub fn save(&self, record: &Record) -> Result<()> {
        if self.record.exists() && self.record() == *record {
            return Ok(());
        }
        let stored = json!({
            "own": Value::from_iter(record.own.iter().map(IpNet::to_string)),
            "closed": Value::from_iter(record.closed.iter().map(IpNet::to_string)),
            "plain": record.plain,
        });
        file::write(&self.record, stored.to_string().as_bytes(), 0o600)
    }

    pub fn remove(&self) -> Result<()> {
        file::remove(&self.key).and(file::remove(&self.record))
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn damage_gives_a_new_private_key_and_allows_no_plain_text() {
        let dir = tempfile::tempdir().unwrap();
        let files = Files::new(dir.path(), &dir.path().join("state"));
        let record = Record {
            plain: ["a/1".to_owned()].into(),
            ..Record::default()
        };
        for damaged in [&b""[..], &[0; 32], br#"{"plain": ["a/1""#] {
            let seed = files.seed().unwrap();
            files.save(&record).unwrap();
            assert_eq!((files.seed().unwrap(), &files.record()), (seed, &record));
            for path in [&files.key, &files.record] {
                std::fs::write(path, damaged).unwrap();
            }
            assert!(![seed, [0; 32]].contains(&files.seed().unwrap()));
            assert_eq!(files.record(), Record::default());
            assert_eq!(files.key.metadata().unwrap().mode() & 0o777, 0o600);
        }
    }

    /// The key is a throwaway one. A changed proof would make nodes of the two releases refuse each other.
    #[test]
    fn keeps_the_key_record_and_proof_of_0_4() {
        let dir = tempfile::tempdir().unwrap();
        let files = Files::new(dir.path(), dir.path());
        let stored = include_str!("../../released/0.4.0/encryption-record.json");
        std::fs::write(
            &files.key,
            include_bytes!("../../released/0.4.0/keelson-wireguard.key"),
        )
        .unwrap();
        std::fs::write(&files.record, stored).unwrap();
        let key = super::super::Key::new(&files.seed().unwrap(), "one");
        assert_eq!(key.proof, include_str!("../../released/0.4.0/proof.txt"));
        let record = files.record();
        files.remove().unwrap();
        files.save(&record).unwrap();
        assert_eq!(std::fs::read_to_string(&files.record).unwrap(), stored);
    }
}
