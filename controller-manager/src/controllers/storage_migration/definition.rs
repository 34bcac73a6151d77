//! Records a migration in the CustomResourceDefinition of its resource, and prunes `storedVersions` after a success.

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use keelson_client::{Key, path_segment};
use kube::Client;
use serde_json::{Value, json};

use crate::{conditions, requests};

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const CONDITION: &str = "StorageMigrating";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    Running,
    Succeeded,
    Failed,
}

/// Does nothing for a resource without a definition.
pub async fn record(
    client: &Client,
    resource: &Key,
    migration: &str,
    phase: Phase,
) -> Result<(), kube::Error> {
    let name = format!("{}.{}", resource.name, resource.namespace);
    let path = format!("{DEFINITIONS}/{}", path_segment(&name));
    let definition: Value = match requests::get(client, &path, requests::JSON).await {
        Err(kube::Error::Api(status)) if status.code == 404 => return Ok(()),
        definition => definition?,
    };
    let Some(patch) = status_patch(&definition, migration, phase, Timestamp::now()) else {
        return Ok(());
    };
    requests::send(client, http::Method::PATCH, &format!("{path}/status"), &patch).await
}

/// Versions are pruned only if the definition is as it was when this migration started.
pub fn status_patch(definition: &Value, migration: &str, phase: Phase, now: Timestamp) -> Option<Value> {
    let meta = &definition["metadata"];
    let mut all = definition["status"]["conditions"]
        .as_array()
        .cloned()
        .unwrap_or_default();
    let position = all.iter().position(|condition| condition["type"] == CONDITION);
    let before = position.map(|at| all.remove(at)).unwrap_or_default();
    let running = format!("Migration {migration} is running");
    let is_unchanged = before["message"] == running && before["observedGeneration"] == meta["generation"];
    let mut status = json!({});
    let (reason, message) = match phase {
        Phase::Running if is_unchanged => return None,
        Phase::Running => ("MigrationRunning", running.as_str()),
        _ if before["status"] != "True" => return None,
        Phase::Failed => ("MigrationFailed", "The migration has failed"),
        Phase::Succeeded if is_unchanged => {
            let versions = definition["spec"]["versions"].as_array()?;
            let stored = versions.iter().find(|version| version["storage"] == true)?;
            status["storedVersions"] = json!([stored["name"]]);
            (
                "MigrationSucceeded",
                "The migration has succeeded and the stored versions have been updated",
            )
        }
        Phase::Succeeded => (
            "MigrationSucceeded",
            "The migration has succeeded but the stored versions have not been updated due to a generation mismatch",
        ),
    };
    all.push(json!({
        "type": CONDITION, "status": conditions::status(phase == Phase::Running), "reason": reason,
        "message": message, "observedGeneration": meta["generation"], "lastTransitionTime": Time(now),
    }));
    status["conditions"] = all.into();
    Some(json!({"metadata": {"resourceVersion": meta["resourceVersion"]}, "status": status}))
}
