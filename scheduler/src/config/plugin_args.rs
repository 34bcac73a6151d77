//! The `args` of a `pluginConfig` entry.

use std::time::Duration;

use k8s_openapi::api::core::v1 as api;
use keelson_rules::time::parse_std_duration;
use keelson_rules::yaml;
use serde::Deserialize;

use super::unimplemented::takes_args;
use crate::framework::args::{Args, ScoringStrategy, WeightedResource};
use crate::model::labels::{Labels, NodeTerm};
use crate::model::terms::SpreadConstraint;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", default)]
#[derive(Default)]
struct ArgsFile {
    added_affinity: Option<api::NodeAffinity>,
    ignored_resources: Vec<String>,
    ignored_resource_groups: Vec<String>,
    scoring_strategy: Option<StrategyFile>,
    resources: Option<Vec<ResourceFile>>,
    default_constraints: Vec<api::TopologySpreadConstraint>,
    defaulting_type: Option<String>,
    hard_pod_affinity_weight: Option<i32>,
    ignore_preferred_terms_of_existing_pods: bool,
    bind_timeout_seconds: Option<u64>,
    binding_timeout: Option<String>,
    min_candidate_nodes_percentage: Option<usize>,
    min_candidate_nodes_absolute: Option<usize>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct StrategyFile {
    #[serde(rename = "type")]
    type_: String,
    resources: Option<Vec<ResourceFile>>,
    requested_to_capacity_ratio: Option<RatioFile>,
}

#[derive(Deserialize)]
struct ResourceFile {
    name: String,
    weight: Option<i64>,
}

#[derive(Deserialize)]
struct RatioFile {
    shape: Vec<PointFile>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct PointFile {
    utilization: i64,
    score: i64,
}

pub(super) fn set_args(args: &mut Args, plugin: &str, value: serde_json::Value) -> Result<(), String> {
    if !takes_args(plugin) {
        return Ok(());
    }
    let file: ArgsFile = yaml::from_value(value).map_err(|e| e.to_string())?;
    match plugin {
        "NodeAffinity" => set_added_affinity(args, file.added_affinity.unwrap_or_default()),
        "NodeResourcesFit" => {
            args.ignored_resources = file.ignored_resources.into_iter().map(Into::into).collect();
            args.ignored_resource_groups = file.ignored_resource_groups.into_iter().map(Into::into).collect();
            if let Some(strategy) = file.scoring_strategy {
                args.scoring_strategy = match strategy.type_.as_str() {
                    "LeastAllocated" => ScoringStrategy::LeastAllocated,
                    "MostAllocated" => ScoringStrategy::MostAllocated,
                    "RequestedToCapacityRatio" => ScoringStrategy::RequestedToCapacityRatio(shape(
                        "requestedToCapacityRatio.shape",
                        strategy
                            .requested_to_capacity_ratio
                            .map(|ratio| ratio.shape)
                            .unwrap_or_default(),
                    )?),
                    other => return Err(format!("scoringStrategy.type: Unsupported value: \"{other}\"")),
                };
                if let Some(resources) = strategy.resources.filter(|r| !r.is_empty()) {
                    args.scored_resources = weighted(resources);
                }
            }
        }
        "NodeResourcesBalancedAllocation" => {
            if let Some(resources) = file.resources.filter(|r| !r.is_empty()) {
                args.balanced_resources = weighted(resources);
            }
        }
        "PodTopologySpread" => {
            if file.defaulting_type.as_deref() == Some("List") {
                let constraints = file.default_constraints.iter();
                args.default_constraints = Some(
                    constraints
                        .map(|c| SpreadConstraint::new(c, &Labels::default()))
                        .collect(),
                );
            } else if !file.default_constraints.is_empty() {
                return Err("defaultConstraints: when .defaultingType is System".to_owned());
            }
        }
        "InterPodAffinity" => {
            args.hard_pod_affinity_weight = file.hard_pod_affinity_weight.unwrap_or(1);
            args.ignore_preferred_terms_of_existing_pods = file.ignore_preferred_terms_of_existing_pods;
        }
        "DefaultPreemption" => {
            args.min_candidate_nodes_percentage = file.min_candidate_nodes_percentage.unwrap_or(10);
            args.min_candidate_nodes_absolute = file.min_candidate_nodes_absolute.unwrap_or(100);
        }
        "VolumeBinding" => {
            if let Some(seconds) = file.bind_timeout_seconds {
                args.volume_bind_timeout = Duration::from_secs(seconds);
            }
        }
        "DynamicResources" => {
            if let Some(text) = file.binding_timeout {
                args.device_binding_timeout =
                    parse_std_duration(&text).map_err(|error| format!("bindingTimeout: {error}"))?;
            }
        }
        _ => {}
    }
    Ok(())
}

/// The `shape` in the arguments of VolumeBinding, for which the released `Args` has no field.
pub(super) fn storage_shape(args: &serde_json::Value) -> Result<Option<Vec<(i64, i64)>>, String> {
    let points: Option<Vec<PointFile>> =
        yaml::from_value(args["shape"].clone()).map_err(|e| e.to_string())?;
    let points = points.filter(|points| !points.is_empty());
    points.map(|points| shape("shape", points)).transpose()
}

fn shape(field: &str, points: Vec<PointFile>) -> Result<Vec<(i64, i64)>, String> {
    // Scores are given as 0..=10 and kept as 0..=100.
    let points: Vec<_> = points
        .into_iter()
        .map(|p| (p.utilization, p.score.saturating_mul(10)))
        .collect();
    let sorted = points.is_sorted_by(|a, b| a.0 < b.0);
    let inside = points
        .iter()
        .all(|(u, s)| (0..=100).contains(u) && (0..=100).contains(s));
    if points.is_empty() || !sorted || !inside {
        return Err(format!(
            "{field}: needs points with increasing utilization (0 to 100) and scores from 0 to 10"
        ));
    }
    Ok(points)
}

fn set_added_affinity(args: &mut Args, added: api::NodeAffinity) {
    let required = added.required_during_scheduling_ignored_during_execution;
    args.added_required_node_terms =
        required.map(|r| r.node_selector_terms.iter().map(NodeTerm::new).collect());
    let preferred = added
        .preferred_during_scheduling_ignored_during_execution
        .unwrap_or_default();
    args.added_preferred_node_terms = preferred
        .iter()
        .map(|p| (p.weight, NodeTerm::new(&p.preference)))
        .collect();
}

fn weighted(list: Vec<ResourceFile>) -> Vec<WeightedResource> {
    list.into_iter()
        .map(|r| WeightedResource {
            name: r.name.into(),
            weight: r.weight.unwrap_or(1).max(1),
        })
        .collect()
}
