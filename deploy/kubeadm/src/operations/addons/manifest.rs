//! The API objects of optional add-ons. Objects that someone else installed are never changed or deleted.

use std::time::Duration;

use anyhow::{Context, ensure};
use k8s_openapi::ByteString;
use kube::api::{DeleteParams, ListParams, Patch, PatchParams};
use kube::{Client, ResourceExt};
use serde_json::{Value, json};

use crate::io::files;
use crate::io::output::say;
use crate::model::addons::optional::Optional;
use crate::model::configuration;
use crate::model::owned::name;
use crate::model::settings::Settings;
use crate::operations::{api, versions};

pub(crate) const OWNER_LABEL: &str = "keelson.io/addon";
/// Operators may edit objects of these kinds, so existing ones only get [`EXPANSION`], if they lack it.
const EDITABLE: [&str; 4] = ["Namespace", "Service", "IngressClass", "StorageClass"];
const CLASSES: [&str; 2] = ["IngressClass", "StorageClass"];
/// Only enabling an add-on creates objects of these kinds or [`EDITABLE`] ones, so a deleted one stays deleted.
const REGISTRATIONS: [&str; 2] = ["APIService", "ValidatingWebhookConfiguration"];
/// The field of a StorageClass that earlier releases did not set.
const EXPANSION: &str = "allowVolumeExpansion";
/// APIServices that add-ons serve only since a minor version. Discovery would fail while an older one still runs.
const FIRST_MINORS: [(&str, u32); 1] = [("v1.metrics.k8s.io", 37)];
/// How long an object that was just disabled may take to be deleted.
const DELETION_LIMIT: Duration = Duration::from_secs(120);

pub(crate) fn objects_of(addon: &Optional) -> anyhow::Result<Vec<Value>> {
    let mut objects = keelson_machinery::yaml::documents(addon.manifest.as_bytes())?;
    for object in &mut objects {
        object["metadata"]["labels"][OWNER_LABEL] = addon.name.into();
    }
    Ok(objects)
}

/// The objects for a cluster whose oldest node has this minor version.
fn objects_at(addon: &Optional, minor: u32) -> anyhow::Result<Vec<Value>> {
    let mut objects = objects_of(addon)?;
    objects.retain(|object| {
        FIRST_MINORS
            .iter()
            .all(|(later, first)| name(object) != *later || *first <= minor)
    });
    Ok(objects)
}

fn title(object: &Value) -> String {
    format!("{} {}", object["kind"].as_str().unwrap_or_default(), name(object))
}

async fn read(client: &Client, object: &Value) -> anyhow::Result<Option<Value>> {
    let found = api::api_of(client, object)?.get_opt(name(object)).await;
    Ok(found
        .with_context(|| format!("read {}", title(object)))?
        .map(|found| json!(found)))
}

/// Applying metrics-server's manifest over our APIService keeps the label but changes the Service.
fn is_ours(found: &Value, wanted: &Value) -> bool {
    found["metadata"]["labels"][OWNER_LABEL] == wanted["metadata"]["labels"][OWNER_LABEL]
        && found["spec"]["service"]["name"] == wanted["spec"]["service"]["name"]
}

/// Fails if another installation holds one of the add-on's names.
pub async fn check(client: &Client, addon: &Optional) -> anyhow::Result<()> {
    for object in objects_of(addon)? {
        ensure!(
            read(client, &object)
                .await?
                .is_none_or(|found| is_ours(&found, &object)),
            "cannot enable {}: {} belongs to another installation; remove that first",
            addon.name,
            title(&object)
        );
    }
    Ok(())
}

/// Creates or updates the add-on's objects.
pub async fn apply(client: &Client, settings: &Settings, addon: &Optional) -> anyhow::Result<()> {
    let objects = objects_at(addon, versions::fetch(client).await?)?;
    write(client, settings, objects).await
}

/// As [`apply`] for an add-on that is already enabled. See [`without_deleted`] for what it does not create.
pub(crate) async fn update(client: &Client, settings: &Settings, addon: &Optional) -> anyhow::Result<()> {
    update_at(client, settings, addon, versions::fetch(client).await?).await
}

/// As [`update`], for a cluster whose oldest node has this minor version.
pub(crate) async fn update_at(
    client: &Client,
    settings: &Settings,
    addon: &Optional,
    minor: u32,
) -> anyhow::Result<()> {
    let (objects, stated) = (objects_at(addon, minor)?, versions::fetch(client).await?);
    let is_new = |object: &Value| {
        FIRST_MINORS
            .iter()
            .any(|(later, first)| name(object) == *later && *first > stated)
    };
    let mut deleted = Vec::new();
    for object in objects
        .iter()
        .filter(|object| is_created_once(object) && !is_new(object))
    {
        if !is_live(client, object).await? {
            let advice = format!("'kubeadm addon enable {}' creates it again", addon.name);
            say(
                "withdrawn",
                format!("Not writing the deleted {}; {advice}", title(object)),
            );
            deleted.push(object.clone());
        }
    }
    write(client, settings, without_deleted(objects, &deleted)).await
}

fn is_created_once(object: &Value) -> bool {
    EDITABLE
        .iter()
        .chain(&REGISTRATIONS)
        .any(|kind| object["kind"] == *kind)
}

/// Whether an object exists and is not being deleted.
pub(crate) async fn is_live(client: &Client, object: &Value) -> anyhow::Result<bool> {
    let found = read(client, object).await?;
    Ok(found.is_some_and(|found| found["metadata"]["deletionTimestamp"].is_null()))
}

/// Drops the deleted objects, the contents of a deleted namespace, and later versions of a deleted API.
fn without_deleted(mut objects: Vec<Value>, deleted: &[Value]) -> Vec<Value> {
    for gone in deleted {
        objects.retain(|object| {
            let is_inside = gone["kind"] == "Namespace" && object["metadata"]["namespace"] == name(gone);
            let is_later = FIRST_MINORS.iter().any(|(later, _)| name(object) == *later);
            let is_successor = is_later && gone["kind"] == object["kind"];
            object != gone && !is_inside && !is_successor
        });
    }
    objects
}

fn is_class(object: &Value) -> bool {
    CLASSES.iter().any(|kind| object["kind"] == *kind)
}

async fn write(client: &Client, settings: &Settings, objects: Vec<Value>) -> anyhow::Result<()> {
    let placement = super::placement::fetch(client).await?;
    for mut object in objects {
        placement.limit(&mut object);
        let settled = async || {
            let found = read(client, &object).await?;
            let deleting = found
                .iter()
                .any(|found| found["metadata"]["deletionTimestamp"].is_string());
            ensure!(!deleting, "{} is still being deleted", title(&object));
            Ok(found)
        };
        let editable = EDITABLE.iter().any(|kind| object["kind"] == *kind);
        let found = api::retry(DELETION_LIMIT, settled).await?;
        if let Some(found) = found.filter(|found| editable || !is_ours(found, &object)) {
            allow_expansion(client, &found, &object).await?;
            continue;
        }
        if let Some(server) = server_of(&mut object) {
            let ca = files::read(&settings.layout.pki_file("ca.crt"))?;
            server["caBundle"] = json!(ByteString(ca.into_bytes()));
        }
        if has_other_default(client, &object).await? {
            configuration::take(&mut object, "/metadata/annotations");
        }
        api::maintain(client, &[object]).await?;
    }
    Ok(())
}

/// A merge patch if our StorageClass lacks the field. It fails if the operator sets it meanwhile.
fn expansion_patch(found: &Value, wanted: &Value) -> Option<Value> {
    let is_needed = found[EXPANSION].is_null() && !wanted[EXPANSION].is_null() && is_ours(found, wanted);
    let version = &found["metadata"]["resourceVersion"];
    is_needed.then(|| json!({"metadata": {"resourceVersion": version}, EXPANSION: wanted[EXPANSION]}))
}

async fn allow_expansion(client: &Client, found: &Value, wanted: &Value) -> anyhow::Result<()> {
    let Some(patch) = expansion_patch(found, wanted) else {
        return Ok(());
    };
    let (api, params) = (api::api_of(client, wanted)?, PatchParams::default());
    api::unless_superseded(api.patch(name(wanted), &params, &Patch::Merge(&patch)).await)
        .with_context(|| format!("write {}", title(wanted)))?;
    Ok(())
}

/// The part of an object that tells the API server how to call the add-on.
fn server_of(object: &mut Value) -> Option<&mut Value> {
    match object["kind"] == "APIService" {
        true => object.get_mut("spec"),
        false => object.pointer_mut("/webhooks/0/clientConfig"),
    }
}

/// Whether the object is a class, and the cluster already has a default class of that kind.
async fn has_other_default(client: &Client, object: &Value) -> anyhow::Result<bool> {
    if !is_class(object) {
        return Ok(false);
    }
    let classes = api::api_of(client, object)?.list(&ListParams::default()).await?;
    let mut annotations = classes.iter().flat_map(ResourceExt::annotations);
    Ok(annotations.any(|(key, value)| key.ends_with("/is-default-class") && value == "true"))
}

/// Deletes the add-on's objects that `selected` accepts.
pub async fn delete(client: &Client, addon: &Optional, selected: fn(&Value) -> bool) -> anyhow::Result<()> {
    for object in objects_of(addon)?.iter().rev().filter(|object| selected(object)) {
        if read(client, object)
            .await?
            .is_some_and(|found| is_ours(&found, object))
        {
            let objects = api::api_of(client, object)?;
            api::is_found(objects.delete(name(object), &DeleteParams::default()).await)
                .with_context(|| format!("delete {}", title(object)))?;
        }
    }
    Ok(())
}

/// Waits until the API server serves the APIs that the add-ons register.
pub async fn wait_for_apis(client: &Client, addons: &[Optional], limit: Duration) -> anyhow::Result<()> {
    let minor = versions::fetch(client).await?;
    for addon in addons {
        for service in objects_at(addon, minor)?
            .iter()
            .filter(|object| object["kind"] == "APIService")
        {
            let (version, group) = name(service).split_once('.').unwrap_or_default();
            api::retry(limit, async || {
                api::get(client, &format!("/apis/{group}/{version}")).await
            })
            .await
            .with_context(|| format!("{} is not available yet", title(service)))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::addons::optional::{ALL, INGRESS, LOCAL_STORAGE, METRICS};

    #[test]
    fn workers_get_no_cluster_wide_access_to_secrets() {
        let objects: Vec<Value> = ALL.iter().flat_map(|addon| objects_of(addon).unwrap()).collect();
        let for_workers: Vec<&Value> = objects
            .iter()
            .filter(|one| {
                one["kind"] == "ClusterRoleBinding" && one["subjects"].to_string().contains("\"Group\"")
            })
            .map(|binding| &binding["roleRef"]["name"])
            .collect();
        assert!(!for_workers.is_empty());
        for role in objects.iter().filter(|one| one["kind"] == "ClusterRole") {
            let rules = role["rules"].to_string();
            assert!(!rules.contains('*'), "{role}");
            assert!(
                !rules.contains("secrets") || !for_workers.contains(&&role["metadata"]["name"]),
                "{role}"
            );
        }
    }

    #[test]
    fn registers_a_new_api_version_only_once_every_node_serves_it() {
        let services = |minor| {
            let mut objects = objects_at(&METRICS, minor).unwrap();
            objects.retain(|object| object["kind"] == "APIService");
            Vec::from_iter(objects.iter().map(|object| name(object).to_owned()))
        };
        assert_eq!(services(36), ["v1beta1.metrics.k8s.io"]);
        assert_eq!(services(37), ["v1beta1.metrics.k8s.io", "v1.metrics.k8s.io"]);
    }

    #[test]
    fn an_update_leaves_out_what_depends_on_a_deleted_object() {
        let after_deleting = |addon: &Optional, kind: &str| {
            let objects = objects_of(addon).unwrap();
            let gone = objects.iter().find(|one| one["kind"] == kind).unwrap().clone();
            assert!(is_created_once(&gone), "{kind}");
            let left = without_deleted(objects, &[gone]);
            assert!(
                !left.is_empty() && left.iter().all(|one| one["kind"] != kind),
                "{kind}"
            );
            left
        };
        after_deleting(&METRICS, "APIService");
        after_deleting(&METRICS, "Service");
        after_deleting(&INGRESS, "ValidatingWebhookConfiguration");
        let left = after_deleting(&INGRESS, "Namespace");
        assert!(
            left.iter()
                .all(|one| one["metadata"]["namespace"] != INGRESS.unit)
        );
    }

    /// An upgrade would take a further one for deleted, so it needs an exception such as [`FIRST_MINORS`].
    #[test]
    fn no_object_is_added_that_only_enabling_creates() {
        let objects = ALL.iter().flat_map(|addon| objects_of(addon).unwrap());
        assert_eq!(objects.filter(is_created_once).count(), 8);
    }

    #[test]
    fn an_api_service_that_was_taken_over_is_not_ours() {
        let wanted = objects_of(&METRICS)
            .unwrap()
            .into_iter()
            .find(|one| one["kind"] == "APIService")
            .unwrap();
        let mut found = wanted.clone();
        assert!(is_ours(&found, &wanted));
        found["spec"]["service"]["name"] = "metrics-server".into();
        assert!(!is_ours(&found, &wanted));
    }

    #[test]
    fn existing_storage_class_allows_expansion_unless_the_operator_decided() {
        let mut objects = objects_of(&LOCAL_STORAGE).unwrap().into_iter();
        let wanted = objects.find(|one| one["kind"] == "StorageClass").unwrap();
        let mut found = wanted.clone();
        found["allowVolumeExpansion"] = json!(false);
        assert_eq!(expansion_patch(&found, &wanted), None);
        found["allowVolumeExpansion"] = Value::Null;
        assert_eq!(
            expansion_patch(&found, &wanted).unwrap()["allowVolumeExpansion"],
            true
        );
        found["metadata"]["labels"] = Value::Null;
        assert_eq!(
            expansion_patch(&found, &wanted),
            None,
            "another installation's class"
        );
    }
}
