//! Parsing and validation of the configuration file.

use clap::Parser;

use super::*;
use crate::framework::args::ScoringStrategy;

const HEAD: &str = "apiVersion: kubescheduler.config.k8s.io/v1\nkind: KubeSchedulerConfiguration\n";

fn profiles(rest: &str) -> Result<Vec<Profile>, String> {
    File::parse(&format!("{HEAD}{rest}"))?
        .profiles()
        .map_err(|e| e.to_string())
}

fn weight(profile: &Profile, name: &str) -> Option<i64> {
    let scores = profile
        .fixed_scores
        .iter()
        .chain(&profile.normalized_scores)
        .chain(&profile.cluster_scores);
    scores
        .into_iter()
        .find(|s| PLUGINS[s.row].name == name)
        .map(|s| s.weight)
}

#[test]
fn plugins_are_enabled_disabled_and_weighed() {
    let rest = "profiles:\n- schedulerName: mine\n  plugins:\n    score:\n      disabled: [{name: \
                    ImageLocality}]\n      enabled: [{name: NodeAffinity, weight: 7}]\n    \
                    multiPoint:\n      disabled: [{name: DefaultPreemption}, {name: TaintToleration}]\n";
    let mine = &profiles(rest).unwrap()[0];
    assert_eq!(&*mine.name, "mine");
    assert_eq!(weight(mine, "NodeAffinity"), Some(7));
    assert_eq!(weight(mine, "ImageLocality"), None);
    assert_eq!(weight(mine, "TaintToleration"), None);
    assert_eq!(weight(mine, "PodTopologySpread"), Some(2));
    assert!(!mine.preempts && mine.gates);
    assert!(
        mine.node_filters
            .iter()
            .all(|f| PLUGINS[f.row].name != "TaintToleration")
    );
}

#[test]
fn arguments_reach_their_plugins() {
    let rest = "profiles:\n- pluginConfig:\n  - name: NodeResourcesFit\n    args:\n      scoringStrategy:\n        \
                    type: RequestedToCapacityRatio\n        requestedToCapacityRatio: {shape: \
                    [{utilization: 0, score: 0}, {utilization: 100, score: 10}]}\n  - name: \
                    InterPodAffinity\n    args: {hardPodAffinityWeight: 5}\n";
    let args = &profiles(rest).unwrap()[0].args;
    let expected = ScoringStrategy::RequestedToCapacityRatio(vec![(0, 0), (100, 100)]);
    assert_eq!(
        (&args.scoring_strategy, args.hard_pod_affinity_weight),
        (&expected, 5)
    );
}

#[test]
fn written_flags_are_a_configuration() {
    let flags = [
        "kube-scheduler",
        "--kubeconfig=/c",
        "--leader-elect-retry-period=3s",
    ];
    let written = crate::config::flags::Flags::parse_from(flags).configuration();
    let file = File::parse(&yaml::to_string(&written)).unwrap();
    assert_eq!(file.client_connection.kubeconfig, "/c");
    assert_eq!(file.leader_election.retry_period.as_deref(), Some("3s"));
}

#[test]
fn mistakes_are_refused() {
    for (rest, expected) in [
        ("nonsense: 1\n", "unknown field `nonsense`"),
        (
            "profiles:\n- plugins: {filter: {enabled: [{name: Foo}]}}\n",
            "Foo does not exist",
        ),
        (
            "profiles: [{schedulerName: a}, {schedulerName: a}]\n",
            "Duplicate value: \"a\"",
        ),
        (
            "extenders: [{urlPrefix: http://x, prioritizeVerb: p}]\n",
            "extenders[0].weight",
        ),
    ] {
        let error = profiles(rest).err().unwrap();
        assert!(error.contains(expected), "{error}");
    }
    assert!(File::parse("apiVersion: v1\nkind: Pod\n").is_err());
}

#[test]
fn misspelt_and_unimplemented_fields_warn() {
    let rest = "parallelism: 4\nprofiles: [{pluginConfig: [{name: VolumeBinding, args: {bindTimeout: 5}}]}]";
    assert_eq!(
        File::parse(&format!("{HEAD}{rest}")).unwrap().warnings,
        [
            "parallelism has no effect here: nodes are evaluated on one thread",
            "unknown field \"bindTimeout\" in VolumeBinding is ignored"
        ]
    );
}

#[test]
fn storage_shape_is_checked_and_causes_no_warning() {
    let rest = |score: i64| {
        let args = format!("{{shape: [{{utilization: 0, score: {score}}}]}}");
        format!("profiles:\n- pluginConfig:\n  - {{name: VolumeBinding, args: {args}}}\n")
    };
    assert!(
        File::parse(&format!("{HEAD}{}", rest(10)))
            .unwrap()
            .warnings
            .is_empty()
    );
    assert_eq!(weight(&profiles(&rest(10)).unwrap()[0], "VolumeBinding"), Some(1));
    let refused = profiles(&rest(11)).err().unwrap();
    assert!(
        refused.contains("VolumeBinding: shape: needs points"),
        "{refused}"
    );
}

#[test]
fn accepts_the_extension_points_of_pod_groups_without_their_plugins() {
    for point in ["placementGenerate", "placementScore", "podGroupPostFilter"] {
        let with = |set: &str| profiles(&format!("profiles:\n- plugins:\n    {point}: {set}\n"));
        assert_eq!(with("{}").err(), None);
        let refused = with("{enabled: [{name: PodGroupPodsCount}]}").err().unwrap();
        assert!(refused.contains("does not exist"), "{refused}");
    }
}

#[test]
fn listed_plugin_without_a_weight_weighs_one() {
    for point in ["multiPoint", "score"] {
        let rest = format!("profiles: [{{plugins: {{{point}: {{enabled: [{{name: TaintToleration}}]}}}}}}]");
        let profile = &profiles(&rest).unwrap()[0];
        assert_eq!(weight(profile, "TaintToleration"), Some(1));
        assert_eq!(weight(profile, "NodeAffinity"), Some(2));
    }
}

#[test]
fn zero_values_are_unset() {
    let rest = "leaderElection: {leaseDuration: 0s, retryPeriod: 1s, resourceName: ''}";
    let election = File::parse(&format!("{HEAD}{rest}")).unwrap().leader_election;
    assert_eq!((election.lease_duration, election.resource_name), (None, None));
    assert_eq!(election.retry_period.as_deref(), Some("1s"));

    let rest = "profiles: [{pluginConfig: [{name: NodeResourcesFit, args: {ignoredResources: null, scoringStrategy: \
        {type: RequestedToCapacityRatio, requestedToCapacityRatio: {shape: [{score: 10}, {utilization: 100}]}}}}]}]";
    assert_eq!(
        profiles(rest).unwrap()[0].args.scoring_strategy,
        ScoringStrategy::RequestedToCapacityRatio(vec![(0, 100), (100, 0)])
    );
}

#[test]
fn extender_without_verbs_needs_no_address() {
    let rest = "extenders: [{managedResources: [{name: a.test/b, ignoredByScheduler: true}]}]";
    assert_eq!(profiles(rest).unwrap()[0].args.ignored_resources.len(), 1);
    assert!(profiles("extenders: [{filterVerb: f}]").is_err());
}

#[test]
fn ignored_and_invalid_entries_warn() {
    let args = |plugin: &str, args: &str| format!("pluginConfig: [{{name: {plugin}, args: {{{args}}}}}]");
    let constraint = |fields: &str| {
        args(
            "PodTopologySpread",
            &format!("defaultingType: List, defaultConstraints: [{{maxSkew: 1, {fields}}}]"),
        )
    };
    for (profile, expected) in [
        (
            "plugins: {score: {disabled: [{name: Removed}]}}".to_owned(),
            "Removed does not exist",
        ),
        ("schedulerName: ''".to_owned(), "schedulerName is empty"),
        (args("Other", "resources: 1"), "Other is ignored"),
        (
            args("InterPodAffinity", "hardPodAffinityWeight: -5"),
            "from 0 to 100",
        ),
        (
            args("PodTopologySpread", "defaultingType: list"),
            "defaultingType is",
        ),
        (constraint("topologyKey: a"), "needs its own topologyKey and"),
        (
            args(
                "NodeResourcesBalancedAllocation",
                "resources: [{name: a}, {name: a}]",
            ),
            "needs its own name",
        ),
        (
            args("NodeAffinity", "kind: VolumeBindingArgs"),
            "is read as NodeAffinityArgs",
        ),
        (args("DynamicResources", "bindingTimeout: 10ms"), "at least 1s"),
        (
            constraint("topologyKey: a, whenUnsatisfiable: Never"),
            "whenUnsatisfiable is",
        ),
        (
            constraint("topologyKey: 'a b', whenUnsatisfiable: DoNotSchedule"),
            "no node can have",
        ),
    ] {
        let file = File::parse(&format!("{HEAD}profiles: [{{{profile}}}]")).unwrap();
        assert!(file.profiles().is_ok(), "{profile}");
        assert!(
            matches!(&file.warnings[..], [only] if only.contains(expected)),
            "{profile}: {:?}",
            file.warnings
        );
    }
}

#[test]
fn names_and_requirements_that_match_nothing_warn() {
    let args = |plugin: &str| format!("profiles: [{{pluginConfig: [{{name: {plugin}}}]}}]");
    let term = |term: &str| {
        let preferred =
            format!("preferredDuringSchedulingIgnoredDuringExecution: [{{weight: 1, preference: {term}}}]");
        args(&format!("NodeAffinity, args: {{addedAffinity: {{{preferred}}}}}"))
    };
    let managed = "extenders: [{managedResources: [{name: a.test/b}, {name: X}]}]";
    for (template, sound, doubtful) in [
        (managed.to_owned(), "a.test/c", "cpu"),
        (managed.to_owned(), "a.test/c", "a.test/b"),
        (
            "profiles: [{plugins: {filter: {enabled: [{name: X}]}}}]".to_owned(),
            "NodeName",
            "EBSLimits",
        ),
        (
            "profiles: [{plugins: {queueSort: {enabled: [{name: X}]}}}]".to_owned(),
            "PrioritySort",
            "NodeName",
        ),
        (
            args("NodeResourcesFit, args: {ignoredResources: [X]}"),
            "a.test/b",
            "a/b/c",
        ),
        (
            args("NodeResourcesFit, args: {ignoredResourceGroups: [X]}"),
            "a.test",
            "a.test/b",
        ),
        (
            term("{matchExpressions: [{key: a, operator: X, values: [b]}]}"),
            "In",
            "Gt",
        ),
        (
            term("{matchFields: [{key: metadata.name, operator: In, values: [X]}]}"),
            "a",
            "a, b",
        ),
    ] {
        for (value, count) in [(sound, 0), (doubtful, 1)] {
            let file = File::parse(&format!("{HEAD}{}", template.replace('X', value))).unwrap();
            assert!(file.profiles().is_ok(), "{template}");
            assert_eq!(
                file.warnings.len(),
                count,
                "{template} with {value}: {:?}",
                file.warnings
            );
        }
    }
}
