//! Seals data that control nodes exchange through the API. The keys derive from `sa.key`, which is never in the store.

use anyhow::Context;

use crate::io::files;
use crate::model::layout::Layout;
use crate::model::sealing::Key;

pub fn seal(layout: &Layout, purpose: &str, text: &str) -> anyhow::Result<Vec<u8>> {
    key(purpose, &files::read(&layout.pki_file("sa.key"))?)?.seal(text)
}

/// During a rotation, the old and the new key both work.
pub fn open(layout: &Layout, purpose: &str, sealed: &[u8]) -> anyhow::Result<String> {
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
mod tests {
    use super::*;
    use crate::model::settings::Settings;
    use crate::testing::control_node;

    #[test]
    fn opens_only_for_the_same_purpose() {
        let (_dir, Settings { layout, .. }) = control_node();
        let sealed = seal(&layout, "one", "text").unwrap();
        assert_eq!(open(&layout, "one", &sealed).unwrap(), "text");
        assert!(open(&layout, "two", &sealed).is_err());
    }
}
