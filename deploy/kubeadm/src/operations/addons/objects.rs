//! The last step of an installation, an upgrade and a restore, after which all three have the same add-on objects.

use kube::Client;

use super::{manifest, selection};
use crate::model::addons;
use crate::model::settings::Settings;
use crate::operations::legacy;

/// Gives the objects of all enabled add-ons this release's form. What an operator has withdrawn stays withdrawn.
pub(crate) async fn update(client: &Client, settings: &Settings) -> anyhow::Result<()> {
    for addon in selection::fetch(client).await?.unwrap_or_default() {
        manifest::update(client, settings, &addon).await?;
    }
    let shared = legacy::rights_are_shared(client).await?;
    for addon in addons::enabled(&settings.cluster) {
        addon.install(client, settings, shared).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::model::addons::optional::ALL;
    use crate::testing::api_server::{ApiServer, Objects};

    async fn install(settings: &Settings) -> ApiServer {
        let server = ApiServer::default();
        let client = server.client();
        for addon in addons::enabled(&settings.cluster) {
            addon.install(&client, settings, false).await.unwrap();
        }
        for addon in &ALL {
            manifest::apply(&client, settings, addon).await.unwrap();
        }
        selection::record(&client, &ALL, true).await.unwrap();
        update(&client, settings).await.unwrap();
        server
    }

    fn without_versions(server: &ApiServer) -> Objects {
        let mut objects = server.objects();
        for object in objects.values_mut() {
            object["metadata"]["uid"].take();
            object["metadata"]["resourceVersion"].take();
        }
        objects
    }

    /// An earlier release granted less, had other policies, and recorded no grants.
    fn make_older(object: &mut Value) {
        if let Some(rules) = object.get_mut("rules").and_then(Value::as_array_mut) {
            rules.truncate(rules.len().saturating_sub(1).max(1));
            object["metadata"]["annotations"].take();
        } else if object["kind"] == "StorageClass" {
            object["allowVolumeExpansion"].take();
        } else if object["kind"] == "ValidatingAdmissionPolicy" {
            object["spec"]["validations"] = json!([{"expression": "false"}]);
        }
    }

    #[tokio::test]
    async fn data_of_an_earlier_release_ends_with_the_objects_of_an_installation() {
        let (_dir, settings) = crate::testing::control_node();
        let server = install(&settings).await;
        let (installed, mut backup) = (without_versions(&server), server.objects());
        backup.values_mut().for_each(make_older);
        server.restore(backup);
        assert_ne!(without_versions(&server), installed);
        update(&server.client(), &settings).await.unwrap();
        assert_eq!(without_versions(&server), installed);
    }

    #[tokio::test]
    async fn class_that_was_deleted_before_the_backup_stays_deleted() {
        let (_dir, settings) = crate::testing::control_node();
        let server = install(&settings).await;
        let has_class = || {
            server
                .objects()
                .values()
                .any(|object| object["kind"] == "StorageClass")
        };
        assert!(has_class());
        let mut backup = server.objects();
        backup.retain(|_, object| object["kind"] != "StorageClass");
        server.restore(backup);
        update(&server.client(), &settings).await.unwrap();
        assert!(!has_class());
    }
}
