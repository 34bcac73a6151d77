//! Seals data that control nodes exchange through the API. The keys derive from `sa.key`, which is never in the store.

use anyhow::Context;

use crate::io::files;
use crate::model::layout::Layout;
use crate::model::sealing::Key;

pub(crate) fn seal(layout: &Layout, purpose: &str, text: &str) -> anyhow::Result<Vec<u8>> {
    key(purpose, &files::read(&layout.pki_file("sa.key"))?)?.seal(text)
}

/// During a rotation, the old and the new key both work.
pub(crate) fn open(layout: &Layout, purpose: &str, sealed: &[u8]) -> anyhow::Result<String> {
    let versions = super::rotation::versions_of(layout, "sa.key")?;
    versions
        .iter()
        .map(|pem| key(purpose, pem)?.open(sealed))
        .reduce(Result::or)
        .context("there is no sa.key")?
}

fn key(purpose: &str, pem: &str) -> anyhow::Result<Key> {
    Ok(Key::derive(
        purpose,
        pem::parse(pem).context("parse sa.key")?.contents(),
    ))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::certificates::pki::{self, Policy};
    use crate::model::configuration::KeyAlgorithm;
    use crate::model::settings::Settings;

    /// A node with its CAs and service account key.
    pub(crate) fn control_node() -> (tempfile::TempDir, Settings) {
        let dir = tempfile::tempdir().unwrap();
        let mut settings = crate::model::settings::tests::sample();
        settings.layout = Layout::new(Some(dir.path().into()), None);
        settings.cluster.config.encryption_algorithm = KeyAlgorithm::P384;
        let (keys, policy) = (settings.layout.pki(), Policy::of(&settings.cluster));
        pki::ensure_service_account_key(&keys, policy).unwrap();
        for (file, name) in pki::CAS {
            pki::ensure_ca(&keys, file, name, policy).unwrap();
        }
        (dir, settings)
    }

    #[test]
    fn opens_only_for_the_same_purpose() {
        let (_dir, Settings { layout, .. }) = control_node();
        let sealed = seal(&layout, "one", "text").unwrap();
        assert_eq!(open(&layout, "one", &sealed).unwrap(), "text");
        assert!(open(&layout, "two", &sealed).is_err());
    }
}
