//! Shares the backup target among the control nodes.
//!
//! Whoever chooses the target receives the CA keys. It is therefore published sealed, so that write access to the API
//! can neither read nor change it, and a node never goes back to an earlier generation.

use anyhow::{Context, ensure};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::Client;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::host::sealed;
use crate::io::files;
use crate::model::backup_target::{FILE, Target};
use crate::model::settings::Settings;
use crate::operations::{api, cluster};
use crate::render::objects;

pub(crate) const CONFIG_MAP: &str = "keelson-backup-target";
const ADVICE: &str = "run 'kubeadm backup-target set' or 'clear' again";

/// One version of the setting. That of a cleared setting has no target.
#[derive(Default, Deserialize, Serialize)]
pub(crate) struct Version {
    pub generation: i64,
    pub target: Option<Target>,
}

/// This node's copy.
pub(crate) fn load(settings: &Settings) -> anyhow::Result<Version> {
    Ok(files::read_json(&settings.layout.pki_file(FILE))
        .context(ADVICE)?
        .unwrap_or_default())
}

/// Sets or clears the target of all control nodes.
pub(crate) async fn publish(
    client: &Client,
    settings: &Settings,
    target: Option<Target>,
) -> anyhow::Result<()> {
    let published = cluster::config_maps(client)
        .get_opt(CONFIG_MAP)
        .await
        .context("read the backup target")?;
    let known = [load(settings), open(settings, &published.unwrap_or_default())];
    let next = known.iter().flatten().map(|version| version.generation + 1);
    let generation = next.fold(jiff::Timestamp::now().as_millisecond(), i64::max);
    let config_map = render(settings, &Version { generation, target })?;
    api::ensure(client, &json!(config_map)).await?;
    install(settings, &config_map)
}

/// Copies a newer version to this node. It also replaces a damaged copy.
pub(crate) fn install(settings: &Settings, published: &ConfigMap) -> anyhow::Result<()> {
    let (version, own) = (open(settings, published)?, load(settings).unwrap_or_default());
    ensure!(
        version.generation >= own.generation,
        "ConfigMap {CONFIG_MAP} was set back and is ignored: {ADVICE}"
    );
    if version.generation > own.generation {
        files::write_secret(&settings.layout.pki_file(FILE), &serde_json::to_string(&version)?)?;
    }
    Ok(())
}

fn render(settings: &Settings, version: &Version) -> anyhow::Result<ConfigMap> {
    let bytes = sealed::seal(&settings.layout, CONFIG_MAP, &serde_json::to_string(version)?)?;
    Ok(ConfigMap {
        binary_data: Some([(FILE.to_owned(), ByteString(bytes))].into()),
        ..serde_json::from_value(objects::config_map(CONFIG_MAP, &json!({})))?
    })
}

fn open(settings: &Settings, published: &ConfigMap) -> anyhow::Result<Version> {
    let bytes = published.binary_data.as_ref().and_then(|data| data.get(FILE));
    let text = sealed::open(&settings.layout, CONFIG_MAP, bytes.map_or(&[], |bytes| &bytes.0)).with_context(
        || format!("ConfigMap {CONFIG_MAP} is not from a control node and is ignored: {ADVICE}"),
    )?;
    serde_json::from_str(&text).context("the backup target needs a newer kubeadm")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::control_node;

    #[test]
    fn ignores_forged_and_earlier_versions() {
        let ((_dir, settings), (_other_dir, stranger)) = (control_node(), control_node());
        let offer = |author, generation| {
            install(
                &settings,
                &render(
                    author,
                    &Version {
                        generation,
                        target: None,
                    },
                )
                .unwrap(),
            )
        };
        offer(&settings, 2).unwrap();
        assert!(offer(&settings, 1).unwrap_err().to_string().contains("set back"));
        assert!(
            offer(&stranger, 3)
                .unwrap_err()
                .to_string()
                .contains("not from a control node")
        );
        assert_eq!(load(&settings).unwrap().generation, 2);

        std::fs::write(settings.layout.pki_file(FILE), "{").unwrap();
        assert!(load(&settings).is_err());
        offer(&settings, 2).unwrap();
        assert_eq!(load(&settings).unwrap().generation, 2);
    }
}
