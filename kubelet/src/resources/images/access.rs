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
    /// Unfinished pulls by image name. After a crash their images must not pass for preloaded.
    ///
    /// Releases before 0.6.0 recorded only the repository.
    pulling: BTreeMap<String, u32>,
    /// Earlier records were unreadable, so no image is known to be preloaded.
    incomplete: bool,
}

impl Records {
    fn end_pull(&mut self, image: &str) {
        self.pulling.entry(image.into()).and_modify(|count| *count -= 1);
        self.pulling.retain(|_, count| *count > 0);
    }
}

/// The pull records of the node.
pub struct Access {
    path: PathBuf,
    policy: PullVerification,
    records: Mutex<Records>,
}

/// Identifies a registry login without storing it.
pub fn proof(auth: &AuthConfig) -> String {
    let hash = hex::encode(Sha256::digest(format!("{}\0{}", auth.username, auth.password)));
    // Only a name with the separator needs its length, so stored proofs of other logins stay valid.
    match auth.username.contains('\0') {
        true => format!("{hash}-{}", auth.username.len()),
        false => hash,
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
        let is_being_pulled = |own: String| {
            records
                .pulling
                .keys()
                .any(|pulled| name::repository(pulled) == own)
        };
        let is_preloaded = !records.incomplete && !repositories.clone().any(is_being_pulled);
        match (&self.policy, records.images.get(&image.id)) {
            (PullVerification::NeverVerify, _) => true,
            (_, Some(known)) => known
                .iter()
                .any(|proof| proof == ANY_POD || proofs.contains(proof)),
            (PullVerification::ExemptPreloaded, None) => is_preloaded,
            (PullVerification::ExemptListed(patterns), None) => {
                is_preloaded
                    && repositories.any(|name| patterns.iter().any(|pattern| is_listed(pattern, &name)))
            }
        }
    }

    /// Records the rest of a login's proofs if one is known, so that its Secret keeps access when it is rotated.
    pub(crate) fn complete(&self, namespace: &str, image_id: &str, proofs: &[String]) -> io::Result<()> {
        let known = |all: &VecDeque<String>| proofs.iter().filter(|proof| all.contains(proof)).count();
        let count = self.records.lock().images.get(image_id).map_or(0, known);
        match (1..proofs.len()).contains(&count) {
            true => self.record_for(namespace, image_id, proofs),
            false => Ok(()),
        }
    }

    /// Must succeed before a pull with a pod's credentials starts.
    pub fn begin_pull(&self, image: &str) -> io::Result<()> {
        let written = self.update(|records| *records.pulling.entry(image.into()).or_default() += 1);
        written.inspect_err(|_| self.records.lock().end_pull(image))
    }

    /// Ends what `begin_pull` began, after `record` if the pull succeeded.
    pub fn end_pull(&self, image: &str) -> io::Result<()> {
        self.update(|records| records.end_pull(image))
    }

    /// The image name of each pull that has begun and not ended.
    pub(super) fn unfinished(&self) -> Vec<String> {
        let records = self.records.lock();
        let each = |(image, count): (&String, &u32)| vec![image.clone(); *count as usize];
        records.pulling.iter().flat_map(each).collect()
    }

    pub(super) fn has_record(&self, image_id: &str) -> bool {
        self.records.lock().images.contains_key(image_id)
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

/// Whether a pattern of the allowlist covers a repository. The pattern may use short names, as pods do.
fn is_listed(pattern: &str, repository: &str) -> bool {
    let Some(prefix) = pattern.strip_suffix('*') else {
        return name::repository(pattern) == repository;
    };
    // Only a whole name can be expanded, so a placeholder stands in for the wildcard.
    let expanded = name::repository(&format!("{prefix}x"));
    repository.starts_with(prefix)
        || expanded
            .strip_suffix('x')
            .is_some_and(|long| repository.starts_with(long))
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

    fn image(name: &str) -> Image {
        Image {
            id: "id".into(),
            repo_tags: vec![name.into()],
            ..Image::default()
        }
    }

    #[test]
    fn allowlist_takes_short_names() {
        for (pattern, name, expected) in [
            ("redis", "docker.io/library/redis:7", true),
            ("team/*", "docker.io/team/app:1", true),
            ("docker.io/*", "docker.io/team/app:1", true),
            ("redis", "r.example/redis:7", false),
            ("team/*", "docker.io/teams/app:1", false),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let policy = PullVerification::ExemptListed(vec![pattern.into()]);
            let access = Access::load(dir.path().join("pulls.json"), policy);
            assert_eq!(access.allows(&image(name), &[]), expected, "{pattern} {name}");
        }
    }

    #[test]
    fn pull_that_could_not_be_recorded_does_not_lock_preloaded_images() {
        let dir = tempfile::tempdir().unwrap();
        let access = Access::load(
            dir.path().join("state/pulls.json"),
            PullVerification::ExemptPreloaded,
        );
        std::fs::write(dir.path().join("state"), "").unwrap();
        access.begin_pull("r.example/app:2").unwrap_err();
        assert!(access.allows(&image("r.example/app:1"), &[]));
    }

    #[test]
    fn second_secret_with_the_same_login_keeps_access_after_its_rotation() {
        let dir = tempfile::tempdir().unwrap();
        let access = Access::load(dir.path().join("pulls.json"), PullVerification::ExemptPreloaded);
        let proofs = |secret: &str, login: &str| [secret.to_owned(), login.to_owned()];
        access.record_for("a", "id", &proofs("first", "login")).unwrap();
        access.complete("b", "id", &proofs("second", "login")).unwrap();
        access.complete("c", "id", &proofs("third", "guess")).unwrap();
        let allows = |secret| access.allows(&image("r.example/app:1"), &proofs(secret, "rotated"));
        assert_eq!(["second", "third"].map(allows), [true, false]);
    }
}
