//! Decides whether the Secret with the registry setting is from a control node.
//!
//! The signature has a key of its own, which earlier releases ignore. A node never goes back to an earlier generation.
//! A setting that it already has needs no signature, which carries settings across upgrades and CA rotations.

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::host::signed::Signed;
use crate::io::files;
use crate::model::layout::Layout;
use crate::model::registries::{KEY, Registries, SECRET};
use crate::model::settings::Settings;

const SIGNATURE_KEY: &str = "signature.json";
const ADVICE: &str = "run 'kubeadm registry apply --replace FILE' or 'clear' on an up-to-date control node";

#[derive(Debug, PartialEq, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("the Secret kube-system/{SECRET} is not signed by a control node and is ignored: {ADVICE}")]
    NotSigned,
    #[error("the Secret kube-system/{SECRET} was set back and is ignored: {ADVICE}")]
    SetBack,
}

/// What is signed.
#[derive(Debug, Default, PartialEq, Deserialize, Serialize)]
pub(crate) struct Version {
    generation: i64,
    sha256: String,
}

#[derive(Debug, PartialEq)]
pub(crate) enum Accepted {
    Signed(Version),
    /// This node has the setting already, but others would refuse it.
    Known {
        generation: i64,
    },
}

/// What a node knows without the API.
pub(crate) struct Verifier {
    ca_bundle: String,
    last: Version,
    installed_digest: Option<String>,
}

impl Verifier {
    /// A damaged record counts as missing, and the next signed version replaces it.
    pub(crate) fn load(layout: &Layout) -> anyhow::Result<Self> {
        Ok(Self {
            ca_bundle: files::read(&layout.pki_file("ca.crt"))?,
            last: files::read_json(&layout.registries_version())
                .ok()
                .flatten()
                .unwrap_or_default(),
            installed_digest: installed_digest(layout),
        })
    }

    pub(crate) fn check(&self, secret: &Secret) -> Result<Accepted, Refusal> {
        let (sha256, generation) = (digest(secret), self.last.generation);
        match self
            .signed_version(secret)
            .filter(|version| version.sha256 == sha256)
        {
            Some(version) if version.generation >= generation => Ok(Accepted::Signed(version)),
            _ if sha256 == self.last.sha256 || self.is_installed(secret) => {
                Ok(Accepted::Known { generation })
            }
            Some(_) => Err(Refusal::SetBack),
            None => Err(Refusal::NotSigned),
        }
    }

    /// Checks a Secret, and records its version so that earlier ones are refused.
    pub(crate) fn accept(layout: &Layout, secret: &Secret) -> anyhow::Result<()> {
        let verifier = Self::load(layout)?;
        match verifier.check(secret)? {
            Accepted::Signed(version) if version != verifier.last => {
                files::write_secret(&layout.registries_version(), &serde_json::to_string(&version)?)
            }
            _ => Ok(()),
        }
    }

    /// The clock covers generations that a restore has lost.
    pub(super) fn next_generation(&self, stored: &Secret, now: jiff::Timestamp) -> i64 {
        let stored = self.signed_version(stored).unwrap_or_default();
        let latest = stored.generation.max(self.last.generation);
        latest.saturating_add(1).max(now.as_millisecond())
    }

    fn signed_version(&self, secret: &Secret) -> Option<Version> {
        let signed: Signed = serde_json::from_slice(value(secret, SIGNATURE_KEY)).ok()?;
        signed.open(SECRET, &self.ca_bundle)
    }

    fn is_installed(&self, secret: &Secret) -> bool {
        super::parse(secret)
            .is_ok_and(|stored| self.installed_digest == Some(digest(&super::render(&stored))))
    }
}

pub(super) fn sign(settings: &Settings, mut secret: Secret, generation: i64) -> anyhow::Result<Secret> {
    let sha256 = digest(&secret);
    let signed = Signed::new(settings, SECRET, &Version { generation, sha256 })?;
    let data = secret.data.get_or_insert_default();
    data.insert(SIGNATURE_KEY.to_owned(), ByteString(serde_json::to_vec(&signed)?));
    Ok(secret)
}

/// The digest of the setting that this node's runtime uses.
pub(crate) fn installed_digest(layout: &Layout) -> Option<String> {
    let text = files::read(&layout.registries().join(KEY)).ok()?;
    Some(digest(&super::render(
        &Registries::parse(text.as_bytes(), None).ok()?,
    )))
}

pub(super) fn digest(secret: &Secret) -> String {
    hex::encode(Sha256::digest(value(secret, KEY)))
}

fn value<'a>(secret: &'a Secret, key: &str) -> &'a [u8] {
    let found = secret.data.as_ref().and_then(|data| data.get(key));
    found.map_or(&[], |bytes| &bytes.0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::control_node;

    fn setting(host: &str) -> Registries {
        let mut setting = Registries::empty();
        setting.registries.entry(host.to_owned()).or_default().plain_http = true;
        setting
    }

    fn unsigned(host: &str) -> Secret {
        super::super::render(&setting(host))
    }

    fn check(settings: &Settings, secret: &Secret) -> Result<Accepted, Refusal> {
        Verifier::load(&settings.layout).unwrap().check(secret)
    }

    #[test]
    fn refuses_unsigned_changed_and_earlier_settings() {
        let ((_dir, own), (_other_dir, stranger)) = (control_node(), control_node());
        let current = sign(&own, unsigned("a.test"), 2).unwrap();
        Verifier::accept(&own.layout, &current).unwrap();
        let mut changed = current.clone();
        changed
            .data
            .as_mut()
            .unwrap()
            .extend(unsigned("b.test").data.unwrap());
        let foreign = sign(&stranger, unsigned("b.test"), 9).unwrap();
        for secret in [unsigned("b.test"), changed, foreign, Secret::default()] {
            assert_eq!(check(&own, &secret), Err(Refusal::NotSigned));
            let verifier = Verifier::load(&own.layout).unwrap();
            assert_eq!(verifier.next_generation(&secret, jiff::Timestamp::UNIX_EPOCH), 3);
        }
        let earlier = sign(&own, unsigned("b.test"), 1).unwrap();
        assert_eq!(check(&own, &earlier), Err(Refusal::SetBack));

        std::fs::write(own.layout.registries_version(), "{").unwrap();
        Verifier::accept(&own.layout, &current).unwrap();
        assert_eq!(check(&own, &earlier), Err(Refusal::SetBack));
    }

    #[test]
    fn keeps_the_setting_that_an_earlier_release_installed() {
        let (_dir, own) = control_node();
        files::write_secret(&own.layout.registries().join(KEY), &setting("a.test").render()).unwrap();
        assert_eq!(
            check(&own, &unsigned("a.test")),
            Ok(Accepted::Known { generation: 0 })
        );
        assert_eq!(check(&own, &unsigned("b.test")), Err(Refusal::NotSigned));
    }

    #[test]
    fn keeps_only_the_current_setting_of_a_replaced_ca() {
        let ((_dir, own), (_new_dir, new)) = (control_node(), control_node());
        let [current, later] = ["a.test", "b.test"].map(|host| sign(&own, unsigned(host), 2).unwrap());
        Verifier::accept(&own.layout, &current).unwrap();
        std::fs::copy(new.layout.pki_file("ca.crt"), own.layout.pki_file("ca.crt")).unwrap();
        assert_eq!(check(&own, &current), Ok(Accepted::Known { generation: 2 }));
        assert_eq!(check(&own, &later), Err(Refusal::NotSigned));
    }
}
