//! Records which credentials pulled each image, so that a cached private image serves only pods that could pull it.

use super::name;
use crate::settings::values::PullVerification;
use crate::system::checkpoint;
use keelson_proto::cri::v1::{AuthConfig, Image};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::path::PathBuf;

/// The proof of a pull without credentials or with the node's own. Every pod has it.
pub const ANY_POD: &str = "*";
/// Proofs kept per image; beyond that, the namespace with the most loses its oldest.
const PROOFS_MAX: usize = 100;

#[derive(Default, Serialize, Deserialize)]
struct Records {
    /// Proofs by image id.
    images: BTreeMap<String, VecDeque<String>>,
    /// The namespace that first recorded each proof, by image id. The others count as the node's.
    #[serde(default)]
    namespaces: BTreeMap<String, BTreeMap<String, String>>,
    /// Unfinished pulls by repository. After a crash their images must not pass for preloaded.
    pulling: BTreeMap<String, u32>,
    /// Earlier records were unreadable, so no image is known to be preloaded.
    incomplete: bool,
}

/// The pull records of the node.
pub struct Access {
    path: PathBuf,
    policy: PullVerification,
    records: Mutex<Records>,
}

/// Identifies a registry login without storing it.
pub fn proof(auth: &AuthConfig) -> String {
    let hash = Sha256::digest(format!("{}\0{}", auth.username, auth.password));
    // Only a name with the separator needs its length, so stored proofs of other logins stay valid.
    match auth.username.contains('\0') {
        true => format!("{hash:x}-{}", auth.username.len()),
        false => format!("{hash:x}"),
    }
}

impl Access {
    pub fn load(path: PathBuf, policy: PullVerification) -> Self {
        let records = checkpoint::read(&path).unwrap_or_else(|error| {
tracing::error!(?path, %error, "unreadable pull records; all images are verified until the file is deleted");
Records { incomplete: true, ..Records::default() }
});
        Access {
            path,
            policy,
            records: Mutex::new(records),
        }
    }

    /// Whether a pod that has `proofs` may use the cached image without asking the registry.
    pub fn allows(&self, image: &Image, proofs: &[String]) -> bool {
        let records = self.records.lock();
        let mut repositories = image
            .repo_tags
            .iter()
            .chain(&image.repo_digests)
            .map(|image| name::repository(image));
        let is_preloaded = !records.incomplete
            && !repositories
                .clone()
                .any(|name| records.pulling.contains_key(&name));
        match (&self.policy, records.images.get(&image.id)) {
            (PullVerification::NeverVerify, _) => true,
            (_, Some(known)) => known
                .iter()
                .any(|proof| proof == ANY_POD || proofs.contains(proof)),
            (PullVerification::ExemptPreloaded, None) => is_preloaded,
            (PullVerification::ExemptListed(patterns), None) => {
                is_preloaded
                    && repositories.any(|name| {
                        patterns.iter().any(|pattern| {
                            pattern
                                .strip_suffix('*')
                                .map_or(*pattern == name, |prefix| name.starts_with(prefix))
                        })
                    })
            }
        }
    }

    /// Must succeed before a pull with a pod's credentials starts.
    pub fn begin_pull(&self, repository: &str) -> io::Result<()> {
        self.update(|records| *records.pulling.entry(repository.into()).or_default() += 1)
    }

    /// Ends what `begin_pull` began, after `record` if the pull succeeded.
    pub fn end_pull(&self, repository: &str) -> io::Result<()> {
        self.update(|records| {
            records
                .pulling
                .entry(repository.into())
                .and_modify(|count| *count -= 1);
            records.pulling.retain(|_, count| *count > 0);
        })
    }

    /// Records a successful pull.
    pub fn record(&self, image_id: &str, proofs: &[String]) -> io::Result<()> {
        self.record_for("", image_id, proofs)
    }

    /// Like [`Self::record`], for a pod of `namespace`.
    pub(crate) fn record_for(&self, namespace: &str, image_id: &str, proofs: &[String]) -> io::Result<()> {
        self.update(|records| {
            let known = records.images.entry(image_id.into()).or_default();
            let owners = records.namespaces.entry(image_id.into()).or_default();
            for new in proofs
                .iter()
                .filter(|proof| *proof != ANY_POD && !known.contains(proof))
            {
                owners.insert(new.clone(), namespace.into());
            }
            known.retain(|proof| !proofs.contains(proof));
            known.extend(proofs.iter().cloned());
            while known.len() > PROOFS_MAX
                && let Some(dropped) = oldest_of_largest(known, owners).and_then(|at| known.remove(at))
            {
                owners.remove(&dropped);
            }
        })
    }

    /// Drops the record of a removed image.
    pub fn forget(&self, image_id: &str) {
        // A stale record on disk is harmless, so it waits for the next write.
        let mut records = self.records.lock();
        records.images.remove(image_id);
        records.namespaces.remove(image_id);
    }

    fn update(&self, change: impl FnOnce(&mut Records)) -> io::Result<()> {
        let mut records = self.records.lock();
        change(&mut records);
        checkpoint::write(&self.path, &*records)
    }
}

/// The position of the oldest proof of the namespace that has the most.
fn oldest_of_largest(proofs: &VecDeque<String>, owners: &BTreeMap<String, String>) -> Option<usize> {
    let mut counts: BTreeMap<_, usize> = BTreeMap::new();
    for proof in proofs {
        *counts.entry(owners.get(proof)).or_default() += 1;
    }
    let most = counts.values().max()?;
    proofs
        .iter()
        .position(|proof| counts[&owners.get(proof)] == *most)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn private_image_needs_matching_credentials_across_restarts() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("pulls.json");
        let with = |policy| Access::load(path.clone(), policy);
        let restarted = || with(PullVerification::ExemptPreloaded);
        let image = Image {
            id: "id".into(),
            repo_tags: vec!["r.example/app:1".into()],
            ..Image::default()
        };
        assert!(restarted().allows(&image, &[]));
        assert!(!with(PullVerification::ExemptListed(vec![])).allows(&image, &[]));
        assert!(with(PullVerification::ExemptListed(vec!["r.example/*".into()])).allows(&image, &[]));
        restarted().begin_pull("r.example/app").unwrap();
        assert!(!restarted().allows(&image, &[]));
        restarted().record("id", &["owner".into()]).unwrap();
        restarted().end_pull("r.example/app").unwrap();
        assert!(restarted().allows(&image, &["owner".into()]));
        assert!(!restarted().allows(&image, &["other".into()]));
        assert!(with(PullVerification::NeverVerify).allows(&image, &[]));
        restarted().record("id", &[ANY_POD.into()]).unwrap();
        assert!(restarted().allows(&image, &[]));
        std::fs::write(&path, "{").unwrap();
        assert!(!restarted().allows(&image, &[]));
    }

    #[test]
    fn proofs_keep_name_and_password_apart() {
        let of = |username: &str, password: &str| {
            proof(&AuthConfig {
                username: username.into(),
                password: password.into(),
                ..AuthConfig::default()
            })
        };
        assert_ne!(of("a\0b", "c"), of("a", "b\0c"));
        assert_eq!(
            of("a", "b"),
            "59b271ae1bbcb1d31d41929817f4b16fb439eb4f31520b5ad1d5ce98920a7138"
        );
    }

    #[test]
    fn namespace_with_many_logins_displaces_only_its_own_proofs() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("pulls.json");
        let earlier = r#"{"images": {"id": ["old"]}, "pulling": {}, "incomplete": false}"#;
        std::fs::write(&path, earlier).unwrap();
        let restarted = || Access::load(path.clone(), PullVerification::ExemptPreloaded);
        restarted().record_for("a", "id", &["shared".into()]).unwrap();
        restarted().record_for("b", "id", &["shared".into()]).unwrap();
        let many = Vec::from_iter((0..PROOFS_MAX).map(|number| number.to_string()));
        restarted().record_for("b", "id", &many).unwrap();
        let image = Image {
            id: "id".into(),
            ..Image::default()
        };
        let allows = ["old", "shared", "1", "2"].map(|proof| restarted().allows(&image, &[proof.into()]));
        assert_eq!(allows, [true, true, false, true]);
    }
}
