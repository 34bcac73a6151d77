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

/// The key with which releases before 0.6 sealed, if `sa.key` begins with a public block such as `EC PARAMETERS`.
/// Anyone can derive it, so what it opens is not authentic.
#[doc(hidden)]
pub fn exposed_key(layout: &Layout, purpose: &str) -> anyhow::Result<Option<Key>> {
    let first = pem::parse(files::read(&layout.pki_file("sa.key"))?).context("parse sa.key")?;
    Ok((!is_private(&first)).then(|| Key::derive(purpose, first.contents())))
}

fn key(purpose: &str, pem: &str) -> anyhow::Result<Key> {
    let blocks = pem::parse_many(pem).context("parse sa.key")?;
    let private = blocks.iter().find(|block| is_private(block));
    Ok(Key::derive(
        purpose,
        private.context("sa.key has no private key")?.contents(),
    ))
}

fn is_private(block: &pem::Pem) -> bool {
    block.tag().ends_with("PRIVATE KEY")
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

    #[test]
    fn public_blocks_of_the_key_file_do_not_make_the_key() {
        let parameters = pem::encode(&pem::Pem::new("EC PARAMETERS", *b"a curve's name"));
        let nodes = [control_node(), control_node()];
        let [ours, theirs] = nodes.each_ref().map(|(_, Settings { layout, .. })| {
            let path = layout.pki_file("sa.key");
            files::write_secret(&path, &(parameters.clone() + &files::read(&path).unwrap())).unwrap();
            layout
        });
        assert_eq!(open(ours, "", &seal(ours, "", "text").unwrap()).unwrap(), "text");
        assert!(open(ours, "", &seal(theirs, "", "text").unwrap()).is_err());
    }
}
