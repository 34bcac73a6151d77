//! Fields of the configuration that are accepted and have no effect.

use keelson_base::settings::{Refused, Setting, check_fields, describe_fields, valued};
use serde_json::Value;

const RATE: &str = "API requests are limited by concurrency, not by rate";
const JSON: &str = "API requests always use JSON";
const PROFILING: &str = "profiling endpoints are not served";
const SAMPLING: Setting =
    valued("percentageOfNodesToScore", "all nodes are always scored").harmless(&["0", "100"]);

const TOP_LEVEL: &[Setting] = &[
    SAMPLING,
    valued("parallelism", "nodes are evaluated on one thread").harmless(&["16"]),
    valued("enableProfiling", PROFILING).harmless(&["false"]),
    valued("enableContentionProfiling", PROFILING).harmless(&["false"]),
    valued("delayCacheUntilActive", "caches are always filled at start").harmless(&["false"]),
    valued("clientConnection.qps", RATE),
    valued("clientConnection.burst", RATE),
    valued("clientConnection.contentType", JSON).harmless(&["application/json"]),
    valued("clientConnection.acceptContentTypes", JSON).harmless(&["application/json"]),
    valued("leaderElection.resourceLock", "the lock is always a lease").harmless(&["leases"]),
];
const PLUGIN_CONFIG: &[Setting] = &[valued(
    "args.filterTimeout",
    "the device search is limited by steps, not by time",
)
.harmless(&["10s"])];
/// Extension points whose work follows the plugin's `filter` or `score` setting.
const IMPLIED_POINTS: [&str; 8] = [
    "queueSort",
    "preFilter",
    "preScore",
    "reserve",
    "permit",
    "preBind",
    "bind",
    "postBind",
];

/// One line for each such field that the document sets.
pub(super) fn warnings(document: &Value) -> Result<Vec<String>, Refused> {
    let items = |list: &Value| list.as_array().cloned().unwrap_or_default();
    let mut warnings = check_fields(document, TOP_LEVEL)?;
    for section in ["clientConnection", "leaderElection"] {
        warnings.extend(unknown_fields(section, &document[section]));
    }
    for profile in items(&document["profiles"]) {
        warnings.extend(check_fields(&profile, &[SAMPLING])?);
        for config in items(&profile["pluginConfig"]) {
            warnings.extend(check_fields(&config, PLUGIN_CONFIG)?);
            warnings.extend(unknown_fields(
                config["name"].as_str().unwrap_or_default(),
                &config["args"],
            ));
        }
        let disabling = IMPLIED_POINTS
            .iter()
            .filter(|point| !items(&profile["plugins"][point]["disabled"]).is_empty());
        warnings.extend(disabling.map(|point| {
            format!("plugins.{point}.disabled has no effect here: use multiPoint, filter or score")
        }));
    }
    Ok(warnings)
}

/// The list for `--help`.
pub fn help() -> String {
    let sections = [
        ("KubeSchedulerConfiguration", TOP_LEVEL),
        ("pluginConfig", PLUGIN_CONFIG),
    ];
    sections
        .map(|(kind, fields)| describe_fields(kind, fields))
        .join("\n")
}

pub(super) fn takes_args(plugin: &str) -> bool {
    known_args(plugin).is_some()
}

fn known_args(plugin: &str) -> Option<&'static [&'static str]> {
    Some(match plugin {
        "NodeAffinity" => &["addedAffinity"],
        "NodeResourcesFit" => &["ignoredResources", "ignoredResourceGroups", "scoringStrategy"],
        "NodeResourcesBalancedAllocation" => &["resources"],
        "PodTopologySpread" => &["defaultConstraints", "defaultingType"],
        "InterPodAffinity" => &["hardPodAffinityWeight", "ignorePreferredTermsOfExistingPods"],
        "DefaultPreemption" => &["minCandidateNodesPercentage", "minCandidateNodesAbsolute"],
        "VolumeBinding" => &["bindTimeoutSeconds", "shape"],
        "DynamicResources" => &["filterTimeout", "bindingTimeout"],
        _ => return None,
    })
}

/// The fields of the sections that are decoded leniently.
fn known_fields(parent: &str) -> Option<&'static [&'static str]> {
    Some(match parent {
        "scoringStrategy" => &["type", "resources", "requestedToCapacityRatio"],
        "resources" => &["name", "weight"],
        "addedAffinity" => &[
            "requiredDuringSchedulingIgnoredDuringExecution",
            "preferredDuringSchedulingIgnoredDuringExecution",
        ],
        "clientConnection" => &["kubeconfig", "qps", "burst", "contentType", "acceptContentTypes"],
        "leaderElection" => &[
            "leaderElect",
            "leaseDuration",
            "renewDeadline",
            "retryPeriod",
            "resourceLock",
            "resourceName",
            "resourceNamespace",
        ],
        plugin => return known_args(plugin),
    })
}

/// A warning for each unknown field in `value`, which is the arguments of the plugin `parent` or the section of that name.
fn unknown_fields(parent: &str, value: &Value) -> Vec<String> {
    match (known_fields(parent), value) {
        (Some(_), Value::Array(items)) => items
            .iter()
            .flat_map(|item| unknown_fields(parent, item))
            .collect(),
        (Some(known), Value::Object(fields)) => fields
            .iter()
            .flat_map(|(name, value)| match name.as_str() {
                "apiVersion" | "kind" => Vec::new(),
                name if known.contains(&name) => unknown_fields(name, value),
                name => vec![format!("unknown field {name:?} in {parent} is ignored")],
            })
            .collect(),
        _ => Vec::new(),
    }
}
