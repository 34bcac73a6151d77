//! Warnings for entries that are ignored or that cannot mean what they say.
//!
//! Upstream refuses most of them. They are not errors here, because earlier releases started with them.

use std::collections::HashSet;
use std::ops::RangeInclusive;

use keelson_machinery::names::{is_qualified_name, is_valid_label_value};
use keelson_rules::resources::is_native;
use keelson_rules::time::parse_std_duration;
use serde_json::Value;

use super::unimplemented::takes_args;
use super::{FOREIGN, File, PluginConfig, ProfileFile, is_known};

/// The numbers in the arguments of plugins. `*` stands for each item of a list.
const RANGES: [(&str, RangeInclusive<i64>); 5] = [
    ("minCandidateNodesPercentage", 0..=100),
    ("hardPodAffinityWeight", 0..=100),
    ("defaultConstraints.*.maxSkew", 1..=i32::MAX as i64),
    ("resources.*.weight", 0..=1),
    ("scoringStrategy.resources.*.weight", 0..=100),
];

const CHOICES: [(&str, &[&str]); 2] = [
    ("defaultingType", &["", "System", "List"]),
    (
        "defaultConstraints.*.whenUnsatisfiable",
        &["DoNotSchedule", "ScheduleAnyway"],
    ),
];

/// Lists, with the fields that each item needs and that tell the items apart.
const KEYS: [(&str, &[&str]); 2] = [
    ("defaultConstraints", &["topologyKey", "whenUnsatisfiable"]),
    ("resources", &["name"]),
];

const AFFINITY_TERMS: [&str; 2] = [
    "addedAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms.*",
    "addedAffinity.preferredDuringSchedulingIgnoredDuringExecution.*.preference",
];

pub(super) fn warnings(file: &File) -> Vec<String> {
    let mut warnings = Vec::new();
    let backoff = file.backoff();
    if backoff.initial.is_zero() || backoff.max < backoff.initial {
        warnings.push("podInitialBackoffSeconds should be from 1 to podMaxBackoffSeconds".to_owned());
    }
    let mut seen = HashSet::new();
    let managed = file
        .extenders
        .iter()
        .flat_map(|extender| &extender.managed_resources);
    for name in managed.map(|resource| &resource.name) {
        if is_native(name) || !is_qualified_name(name).is_empty() {
            warnings.push(format!(
                "extenders: {name:?} is not the name of an extended resource"
            ));
        } else if !seen.insert(name) {
            warnings.push(format!("extenders: {name} is managed twice"));
        }
    }
    for (at, profile) in file.profiles.iter().enumerate() {
        let problems = of_profile(profile).into_iter();
        warnings.extend(problems.map(|problem| format!("profiles[{at}]: {problem}")));
    }
    warnings
}

fn of_profile(profile: &ProfileFile) -> Vec<String> {
    let mut problems = Vec::new();
    if profile.scheduler_name.as_deref() == Some("") {
        problems.push("schedulerName is empty, so no pod asks for this profile".to_owned());
    }
    for set in profile.plugins.sets() {
        let unknown = set.disabled.iter().filter(|plugin| !is_known(&plugin.name));
        problems.extend(unknown.map(|plugin| format!("the disabled plugin {} does not exist", plugin.name)));
        let negative = set.enabled.iter().filter(|plugin| plugin.weight < 0);
        problems.extend(negative.map(|plugin| format!("the negative weight of {} counts as 1", plugin.name)));
        let foreign = set
            .enabled
            .iter()
            .filter(|plugin| FOREIGN.contains(&plugin.name.as_str()));
        problems.extend(foreign.map(|plugin| format!("the plugin {} has no effect", plugin.name)));
    }
    if profile
        .plugins
        .queue_sort
        .enabled
        .iter()
        .any(|plugin| plugin.name != "PrioritySort")
    {
        problems.push("queueSort is ignored: only PrioritySort orders the queue".to_owned());
    }
    let mut seen = HashSet::new();
    for PluginConfig { name, args } in &profile.plugin_config {
        if !takes_args(name) {
            problems.push(format!(
                "pluginConfig {name} is ignored: no such plugin takes arguments"
            ));
            continue;
        }
        if !seen.insert(name) {
            problems.push(format!("pluginConfig {name} occurs twice"));
        }
        if let Some(kind) = args["kind"].as_str()
            && !kind.is_empty()
            && kind.strip_suffix("Args") != Some(name)
        {
            problems.push(format!(
                "pluginConfig {name}: the kind {kind} is read as {name}Args"
            ));
        }
        let of_args = invalid_values(args)
            .into_iter()
            .chain(invalid_keys(args))
            .chain(invalid_requirements(args))
            .chain(invalid_resource_names(args))
            .chain(contradictions(args).map(str::to_owned));
        problems.extend(of_args.map(|problem| format!("pluginConfig {name}: {problem}")));
    }
    problems
}

fn invalid_values(args: &Value) -> Vec<String> {
    let mut problems = Vec::new();
    for (path, range) in RANGES {
        let mut numbers = select(args, path).into_iter().filter_map(Value::as_i64);
        if let Some(number) = numbers.find(|number| !range.contains(number)) {
            problems.push(format!(
                "{path} is {number}, but should be from {} to {}",
                range.start(),
                range.end()
            ));
        }
    }
    for (path, choices) in CHOICES {
        let mut texts = select(args, path).into_iter().filter_map(Value::as_str);
        if let Some(text) = texts.find(|text| !choices.contains(text)) {
            problems.push(format!("{path} is {text:?}, but should be one of {choices:?}"));
        }
    }
    let terms = AFFINITY_TERMS.iter().flat_map(|path| select(args, path));
    let keys = terms.flat_map(|term| select(term, "matchExpressions.*.key"));
    let keys = keys.chain(select(args, "defaultConstraints.*.topologyKey"));
    for key in keys.filter_map(Value::as_str) {
        if !is_qualified_name(key).is_empty() {
            problems.push(format!("no node can have the label {key:?}"));
        }
    }
    problems
}

fn invalid_requirements(args: &Value) -> impl Iterator<Item = String> {
    let terms = AFFINITY_TERMS.iter().flat_map(|path| select(args, path));
    terms.flat_map(|term| {
        let labels = select(term, "matchExpressions.*")
            .into_iter()
            .filter(|one| !is_label_requirement(one));
        let fields = select(term, "matchFields.*").into_iter().filter(|one| {
            !matches!(one["operator"].as_str(), Some("In" | "NotIn")) || select(one, "values.*").len() != 1
        });
        labels
            .chain(fields)
            .map(|one| format!("the operator and values of {one} do not fit"))
    })
}

fn is_label_requirement(requirement: &Value) -> bool {
    let values: Vec<&str> = select(requirement, "values.*")
        .into_iter()
        .filter_map(Value::as_str)
        .collect();
    let fits = match (requirement["operator"].as_str(), &values[..]) {
        (Some("In" | "NotIn"), [_, ..]) | (Some("Exists" | "DoesNotExist"), []) => true,
        (Some("Gt" | "Lt"), [bound]) => bound.parse::<i64>().is_ok(),
        _ => false,
    };
    fits && values.iter().all(|value| is_valid_label_value(value).is_empty())
}

fn invalid_resource_names(args: &Value) -> impl Iterator<Item = String> {
    let lists = [("ignoredResources", true), ("ignoredResourceGroups", false)];
    lists.into_iter().flat_map(move |(list, allows_prefix)| {
        let names = args[list]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str);
        names
            .filter(move |name| !is_qualified_name(name).is_empty() || !allows_prefix && name.contains('/'))
            .map(move |name| format!("{list}: {name:?} matches no resource"))
    })
}

fn invalid_keys(args: &Value) -> impl Iterator<Item = String> {
    KEYS.into_iter().filter_map(|(list, fields)| {
        let mut seen = HashSet::new();
        let mut items = args[list].as_array().into_iter().flatten();
        let is_sound = items.all(|item| {
            let key: Option<Vec<&str>> = fields.iter().map(|field| item[field].as_str()).collect();
            key.is_some_and(|key| seen.insert(key))
        });
        (!is_sound).then(|| format!("each item of {list} needs its own {}", fields.join(" and ")))
    })
}

fn contradictions(args: &Value) -> impl Iterator<Item = &'static str> {
    let strategy = &args["scoringStrategy"];
    let timeout = args["bindingTimeout"].as_str().map(parse_std_duration);
    let checks = [
        (
            args["minCandidateNodesPercentage"] == 0 && args["minCandidateNodesAbsolute"] == 0,
            "minCandidateNodesPercentage and minCandidateNodesAbsolute should not both be 0",
        ),
        (
            select(args, "defaultConstraints.*")
                .iter()
                .any(|one| one["maxSkew"].is_null()),
            "a default constraint needs maxSkew",
        ),
        (
            !select(args, "defaultConstraints.*.labelSelector").is_empty(),
            "the labelSelector of a default constraint is ignored",
        ),
        (
            strategy["type"] != "RequestedToCapacityRatio" && !strategy["requestedToCapacityRatio"].is_null(),
            "requestedToCapacityRatio is ignored unless it is the strategy's type",
        ),
        (
            timeout.is_some_and(|timeout| timeout.is_ok_and(|timeout| timeout.as_secs() == 0)),
            "bindingTimeout should be at least 1s",
        ),
    ];
    checks
        .into_iter()
        .filter_map(|(holds, problem)| holds.then_some(problem))
}

/// The values at a dotted path, without nulls.
fn select<'a>(value: &'a Value, path: &str) -> Vec<&'a Value> {
    path.split('.').fold(vec![value], |values, step| {
        let below = values.into_iter().flat_map(|value| match value.as_array() {
            Some(items) if step == "*" => items.as_slice(),
            _ => std::slice::from_ref(&value[step]),
        });
        below.filter(|value| !value.is_null()).collect()
    })
}
