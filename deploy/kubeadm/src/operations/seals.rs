//! Seals again what a release before 0.6 sealed with a key that anyone can derive.

use k8s_openapi::api::core::v1::ConfigMap;
use kube::Client;
use kube::api::PostParams;

use crate::host::sealed;
use crate::io::files;
use crate::model::layout::Layout;
use crate::model::{backup_target, encryption};
use crate::operations::{self, cluster};

/// Each sealed ConfigMap, and the name that its entry and each control node's copy have.
const SEALED: [(&str, &str); 2] = [
    (operations::encryption::CONFIG_MAP, encryption::FILE),
    (operations::backup::target::CONFIG_MAP, backup_target::FILE),
];

/// Makes no request unless `sa.key` begins with a public block.
pub(crate) async fn replace_exposed(client: &Client, layout: &Layout) -> anyhow::Result<()> {
    let config_maps = cluster::config_maps(client);
    for (name, file) in SEALED {
        if sealed::exposed_key(layout, name)?.is_some()
            && let Some(found) = config_maps.get_opt(name).await?
            && let Some(renewed) = seal_again(layout, name, file, found)?
        {
            config_maps
                .replace(name, &PostParams::default(), &renewed)
                .await?;
            tracing::warn!("ConfigMap {name} was sealed with a public key; replace the secrets in {file}");
        }
    }
    Ok(())
}

/// The old seal proves nothing, so only text that equals this node's copy gets a new one.
fn seal_again(
    layout: &Layout,
    name: &str,
    file: &str,
    mut found: ConfigMap,
) -> anyhow::Result<Option<ConfigMap>> {
    let entry = found.binary_data.as_mut().and_then(|data| data.get_mut(file));
    let (Some(key), Some(entry)) = (sealed::exposed_key(layout, name)?, entry) else {
        return Ok(None);
    };
    match (key.open(&entry.0), files::read(&layout.pki_file(file))) {
        (Ok(text), Ok(own)) if text == own => entry.0 = sealed::seal(layout, name, &own)?,
        _ => return Ok(None),
    }
    Ok(Some(found))
}

#[cfg(test)]
mod tests {
    use k8s_openapi::ByteString;

    use super::*;
    use crate::model::sealing::Key;
    use crate::testing::control_node;

    #[test]
    fn replaces_an_exposed_seal_only_around_the_nodes_own_copy() {
        let (_dir, settings) = control_node();
        let (layout, parameters) = (&settings.layout, b"a curve's name");
        let path = layout.pki_file("sa.key");
        let first = pem::encode(&pem::Pem::new("EC PARAMETERS", *parameters));
        files::write_secret(&path, &(first + &files::read(&path).unwrap())).unwrap();
        for (name, file) in SEALED {
            files::write_secret(&layout.pki_file(file), "own").unwrap();
            let migrate = |text| {
                let old = Key::derive(name, parameters).seal(text).unwrap();
                let found = ConfigMap {
                    binary_data: Some([(file.to_owned(), ByteString(old))].into()),
                    ..ConfigMap::default()
                };
                seal_again(layout, name, file, found).unwrap()
            };
            assert_eq!(migrate("forged"), None);
            let renewed = migrate("own").unwrap();
            let bytes = &renewed.binary_data.as_ref().unwrap()[file].0;
            assert_eq!(sealed::open(layout, name, bytes).unwrap(), "own");
            assert_eq!(seal_again(layout, name, file, renewed).unwrap(), None);
        }
    }
}
