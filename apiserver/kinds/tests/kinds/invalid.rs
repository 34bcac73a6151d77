//! Objects that are refused, each with upstream's exact texts: one table over many kinds.

use keelson_kinds::find;
use keelson_machinery::Value;
use serde_json::json;

fn create(group: &str, resource: &str, mut obj: Value) -> Vec<String> {
    let kind = find(group, resource).unwrap();
    if obj["metadata"].is_null() {
        obj["metadata"] = json!({"name": "a", "uid": "u"});
        if kind.info().namespaced {
            obj["metadata"]["namespace"] = "d".into();
        }
    }
    kind.set_defaults(&mut obj);
    kind.prepare_create(&mut obj);
    let errors = kind.validate(&obj, None);
    errors.0.iter().map(ToString::to_string).collect()
}

fn check(table: Vec<(&str, &str, Value, Vec<&str>)>) {
    for (group, resource, obj, expected) in table {
        assert_eq!(create(group, resource, obj.clone()), expected, "{resource} {obj}");
    }
}

fn template(labels: Value) -> Value {
    json!({"metadata": {"labels": labels}, "spec": {"containers": [{"name": "a", "image": "b:1"}]}})
}

#[test]
#[expect(clippy::too_many_lines, reason = "one table")]
fn workloads() {
    let app = json!({"app": "a"});
    let selector = json!({"matchLabels": {"app": "a"}});
    let mut once = template(app.clone());
    once["spec"]["restartPolicy"] = "Never".into();
    check(vec![
        (
            "apps",
            "replicasets",
            json!({"spec": {"template": template(app.clone())}}),
            vec![
                "spec.selector: Required value",
                "spec.template.metadata.labels: Invalid value: {\"app\":\"a\"}: `selector` does not match \
                 template `labels`",
            ],
        ),
        (
            "apps",
            "replicasets",
            json!({"spec": {"replicas": -1, "selector": selector, "template": once.clone()}}),
            vec![
                "spec.replicas: Invalid value: -1: must be greater than or equal to 0",
                "spec.template.spec.restartPolicy: Unsupported value: \"Never\": supported values: \"Always\"",
            ],
        ),
        (
            "",
            "replicationcontrollers",
            json!({"spec": {"selector": {"app": "b"}, "template": template(app.clone())}}),
            vec![
                "spec.template.metadata.labels: Invalid value: {\"app\":\"a\"}: `selector` does not match template \
                 `labels`",
            ],
        ),
        (
            "apps",
            "daemonsets",
            json!({"spec": {"selector": selector, "template": template(app.clone()),
                "updateStrategy": {"rollingUpdate": {"maxUnavailable": 1, "maxSurge": 1}}}}),
            vec![
                "spec.updateStrategy.rollingUpdate.maxSurge: Invalid value: 1: may not be set when maxUnavailable is \
                 non-zero",
            ],
        ),
        (
            "apps",
            "deployments",
            json!({"spec": {"selector": selector, "template": template(app.clone()), "progressDeadlineSeconds": 5,
                "minReadySeconds": 5, "strategy": {"rollingUpdate": {"maxUnavailable": 0, "maxSurge": "0%"}}}}),
            vec![
                "spec.strategy.rollingUpdate.maxUnavailable: Invalid value: 0: may not be 0 when `maxSurge` is 0",
                "spec.progressDeadlineSeconds: Invalid value: 5: must be greater than minReadySeconds",
            ],
        ),
        (
            "apps",
            "deployments",
            json!({"spec": {"selector": selector, "template": template(app.clone()),
                "strategy": {"type": "Recreate", "rollingUpdate": {}}}}),
            vec![
                "spec.strategy.rollingUpdate: Forbidden: may not be specified when strategy `type` is 'Recreate'",
            ],
        ),
        (
            "apps",
            "statefulsets",
            json!({"spec": {"selector": selector, "template": template(app), "podManagementPolicy": "Any"}}),
            vec!["spec.podManagementPolicy: Invalid value: \"Any\": must be 'OrderedReady' or 'Parallel'"],
        ),
        (
            "batch",
            "jobs",
            json!({"spec": {"template": once, "completionMode": "Indexed", "parallelism": 1}}),
            vec!["spec.completions: Required value: when completion mode is Indexed"],
        ),
    ]);
}

#[test]
#[expect(clippy::too_many_lines, reason = "one table")]
fn volumes_and_limits() {
    check(vec![
        (
            "",
            "persistentvolumes",
            json!({"spec": {"accessModes": ["Often"], "capacity": {"storage": "1Gi"}}}),
            vec![
                "spec.accessModes: Unsupported value: \"Often\": supported values: \"ReadOnlyMany\", \
                 \"ReadWriteMany\", \"ReadWriteOnce\", \"ReadWriteOncePod\"",
                "spec: Required value: must specify a volume type",
            ],
        ),
        (
            "",
            "persistentvolumeclaims",
            json!({"spec": {}}),
            vec![
                "spec.accessModes: Required value: at least 1 access mode is required",
                "spec.resources[storage]: Required value",
            ],
        ),
        (
            "storage.k8s.io",
            "storageclasses",
            json!({"provisioner": "a.b/c", "reclaimPolicy": "Recycle"}),
            vec!["reclaimPolicy: Unsupported value: \"Recycle\": supported values: \"Delete\", \"Retain\""],
        ),
        (
            "storage.k8s.io",
            "volumeattachments",
            json!({"spec": {"attacher": "a.b", "nodeName": "n", "source": {}}}),
            vec![
                "spec.source: Required value: must specify exactly one of inlineVolumeSpec and persistentVolumeName",
            ],
        ),
        (
            "",
            "resourcequotas",
            json!({"spec": {"hard": {"pods": "-1", "cups": "1"}, "scopes": ["BestEffort", "NotBestEffort"]}}),
            vec![
                "spec.hard[cups]: Invalid value: \"cups\": must be a standard resource type or fully qualified",
                "spec.hard[cups]: Invalid value: \"cups\": must be a standard resource for quota",
                "spec.hard[pods]: Invalid value: \"-1\": must be greater than or equal to 0",
                "spec.scopes: Invalid value: [\"BestEffort\",\"NotBestEffort\"]: conflicting scopes",
            ],
        ),
        (
            "",
            "limitranges",
            json!({"spec": {"limits": [{"type": "Pod", "min": {"cpu": "2"}, "max": {"cpu": "1"},
                "default": {"cpu": "1"}}]}}),
            vec![
                "spec.limits[0].default: Forbidden: may not be specified when `type` is 'Pod'",
                "spec.limits[0].min[cpu]: Invalid value: \"2\": min value 2 is greater than max value 1",
            ],
        ),
        (
            "",
            "limitranges",
            json!({"spec": {"limits": [{"type": "Container", "default": {"a.b/gpu": "2"},
                "defaultRequest": {"a.b/gpu": "1"}}]}}),
            vec![
                "spec.limits[0].defaultRequest[a.b/gpu]: Invalid value: \"1\": default value 2 must equal to \
                 defaultRequest value 1 in a.b/gpu",
            ],
        ),
        (
            "policy",
            "poddisruptionbudgets",
            json!({"spec": {"minAvailable": "a%"}}),
            vec![
                "spec.minAvailable: Invalid value: \"a%\": a valid percent string must be a numeric string followed \
                 by an ending '%' (e.g. '1%',  or '93%', regex used for validation is '[0-9]+%')",
            ],
        ),
    ]);
}

#[test]
#[expect(clippy::too_many_lines, reason = "one table")]
fn cluster() {
    check(vec![
        (
            "scheduling.k8s.io",
            "priorityclasses",
            json!({"value": 2_000_000_000}),
            vec!["value: Forbidden: maximum allowed value of a user defined priority is 1000000000"],
        ),
        (
            "coordination.k8s.io",
            "leases",
            json!({"spec": {"leaseDurationSeconds": 0, "leaseTransitions": -1}}),
            vec![
                "spec.leaseDurationSeconds: Invalid value: 0: must be greater than 0",
                "spec.leaseTransitions: Invalid value: -1: must be greater than or equal to 0",
            ],
        ),
        (
            "node.k8s.io",
            "runtimeclasses",
            json!({"handler": "a/b"}),
            vec![
                "handler: Invalid value: \"a/b\": a lowercase RFC 1123 label must consist of lower case alphanumeric \
                 characters or '-', and must start and end with an alphanumeric character (e.g. 'my-name',  or \
                 '123-abc', regex used for validation is '[a-z0-9]([-a-z0-9]*[a-z0-9])?')",
            ],
        ),
        (
            "networking.k8s.io",
            "ipaddresses",
            json!({"metadata": {"name": "10.0.0.01"}, "spec": {}}),
            vec![
                "metadata.name: Invalid value: \"10.0.0.01\": must not have leading 0s",
                "spec.parentRef: Required value",
            ],
        ),
        (
            "networking.k8s.io",
            "servicecidrs",
            json!({"spec": {"cidrs": ["10.0.0.0"]}}),
            vec![
                "spec.cidrs[0]: Invalid value: \"10.0.0.0\": must be a valid CIDR value, (e.g. 10.9.8.0/24 or \
                 2001:db8::/64)",
            ],
        ),
        (
            "networking.k8s.io",
            "ingressclasses",
            json!({"spec": {"controller": "nobody"}}),
            vec![
                "spec.controller: Invalid value: \"nobody\": must be a domain-prefixed path (such as \"acme.io/foo\")",
            ],
        ),
        (
            "flowcontrol.apiserver.k8s.io",
            "flowschemas",
            json!({"spec": {"matchingPrecedence": 20000, "priorityLevelConfiguration": {}}}),
            vec![
                "spec.matchingPrecedence: Invalid value: 20000: must not be greater than 10000",
                "spec.priorityLevelConfiguration.name: Required value: must reference a priority level",
            ],
        ),
        (
            "apiregistration.k8s.io",
            "apiservices",
            json!({"metadata": {"name": "x"}, "spec": {"group": "b.c", "version": "v1", "versionPriority": 1}}),
            vec![
                "metadata.name: Invalid value: \"x\": must be `spec.version+\".\"+spec.group`: \"v1.b.c\"",
                "spec.groupPriorityMinimum: Invalid value: 0: must be positive and less than 20000",
            ],
        ),
        (
            "",
            "serviceaccounts",
            json!({"metadata": {"name": "A", "namespace": "d"}}),
            vec![
                "metadata.name: Invalid value: \"A\": a lowercase RFC 1123 subdomain must consist of lower case \
                 alphanumeric characters, '-' or '.', and must start and end with an alphanumeric character (e.g. \
                 'example.com', regex used for validation is \
                 '[a-z0-9]([-a-z0-9]*[a-z0-9])?(\\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*')",
            ],
        ),
    ]);
}

fn indexed(extra: Value) -> Value {
    let mut spec = json!({"template": template(json!({})), "completionMode": "Indexed", "completions": 3,
        "parallelism": 1});
    spec["template"]["spec"]["restartPolicy"] = "Never".into();
    for (key, value) in extra.as_object().unwrap() {
        spec[key.as_str()] = value.clone();
    }
    json!({ "spec": spec })
}

#[test]
fn jobs() {
    let table: Vec<(Value, Vec<&str>)> = vec![
        (
            json!({"maxFailedIndexes": 4}),
            vec![
                "spec.backoffLimitPerIndex: Required value: when maxFailedIndexes is specified",
                "spec.maxFailedIndexes: Invalid value: 4: must be less than or equal to completions",
            ],
        ),
        (
            json!({"maxFailedIndexes": 20_000, "completions": 200_000, "backoffLimitPerIndex": 1}),
            vec![
                "spec.maxFailedIndexes: Invalid value: 20000: must be less than or equal to 10000 when completions are \
                 above 100000 and used with backoff limit per index",
            ],
        ),
        (
            json!({"podFailurePolicy": {"rules": [
                {"action": "Ignore", "onExitCodes": {"operator": "In", "values": [3, 0, 3]}},
                {"action": "FailIndex", "onPodConditions": [{"type": "DisruptionTarget", "status": "True"}]},
                {"action": "Count"}]}}),
            vec![
                "spec.podFailurePolicy.rules[0].onExitCodes.values[1]: Invalid value: 0: must not be 0 for \
                 the In operator",
                "spec.podFailurePolicy.rules[0].onExitCodes.values[2]: Duplicate value: 3",
                "spec.podFailurePolicy.rules[0].onExitCodes.values: Invalid value: [3,0,3]: must be ordered",
                "spec.podFailurePolicy.rules[1].action: Invalid value: \"FailIndex\": requires the \
                 backoffLimitPerIndex to be set",
                "spec.podFailurePolicy.rules[2]: Invalid value: specifying one of OnExitCodes and OnPodConditions is \
                 required",
            ],
        ),
        (
            json!({"successPolicy": {"rules": [{}, {"succeededIndexes": "0-1", "succeededCount": 3},
                {"succeededIndexes": "0,7"}]}}),
            vec![
                "spec.successPolicy.rules[0]: Required value: at least one of succeededCount or \
                 succeededIndexes must be specified",
                "spec.successPolicy.rules[1].succeededCount: Invalid value: 3: must be less than or equal \
                 to 2 (the number of indexes in the specified succeededIndexes field)",
                "spec.successPolicy.rules[2].succeededIndexes: Invalid value: \"0,7\": error parsing \
                 succeededIndexes: too large index: \"7\"",
            ],
        ),
        (
            json!({"successPolicy": {"rules": []}}),
            vec![
                "spec.successPolicy.rules: Required value: at least one rules must be specified when the \
                 successPolicy is specified",
            ],
        ),
    ];
    let table = table
        .into_iter()
        .map(|(extra, expected)| ("batch", "jobs", indexed(extra), expected));
    check(table.collect());
}

#[test]
#[expect(clippy::too_many_lines, reason = "one table")]
fn storage() {
    let volume = |extra: Value| {
        let mut spec = json!({"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}});
        for (key, value) in extra.as_object().unwrap() {
            spec[key.as_str()] = value.clone();
        }
        json!({ "spec": spec })
    };
    check(vec![
        (
            "",
            "persistentvolumes",
            volume(json!({"local": {"path": "/a"}})),
            vec!["spec.nodeAffinity: Required value: Local volume requires node affinity"],
        ),
        (
            "",
            "persistentvolumes",
            volume(json!({"hostPath": {"path": "/"}, "persistentVolumeReclaimPolicy": "Recycle"})),
            vec![
                "spec.persistentVolumeReclaimPolicy: Forbidden: may not be 'recycle' for a hostPath mount of '/'",
            ],
        ),
        (
            "",
            "persistentvolumes",
            volume(
                json!({"csi": {"driver": "a.b", "volumeHandle": "v", "nodePublishSecretRef": {"name": "s"}}}),
            ),
            vec!["spec.csi.nodePublishSecretRef.namespace: Required value"],
        ),
        (
            "",
            "persistentvolumes",
            volume(json!({"hostPath": {"path": "/a"}, "volumeAttributesClassName": "gold"})),
            vec!["spec.csi: Required value: has to be specified when using volumeAttributesClassName"],
        ),
        (
            "",
            "persistentvolumeclaims",
            json!({"spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}},
                "dataSource": {"kind": "PersistentVolumeClaim", "name": "a"},
                "dataSourceRef": {"kind": "PersistentVolumeClaim", "name": "b"}}}),
            vec!["spec: Invalid value: {}: must match dataSourceRef"],
        ),
        (
            "storage.k8s.io",
            "storageclasses",
            json!({"provisioner": "a.b/c", "allowedTopologies": [
                {"matchLabelExpressions": [{"key": "zone", "values": ["a", "a"]}, {"key": "zone", "values": []}]}]}),
            vec![
                "allowedTopologies[0].matchLabelExpressions[0].values[1]: Duplicate value: \"a\"",
                "allowedTopologies[0].matchLabelExpressions[1].values: Required value",
                "allowedTopologies[0].matchLabelExpressions[1].key: Duplicate value: \"zone\"",
            ],
        ),
        (
            "storage.k8s.io",
            "csidrivers",
            json!({"spec": {"tokenRequests": [{"audience": "a"}, {"audience": "a"},
                {"audience": "b", "expirationSeconds": 60}],
                "nodeAllocatableUpdatePeriodSeconds": 5}}),
            vec![
                "spec.tokenRequests[1].audience: Duplicate value: \"a\"",
                "spec.tokenRequests[2].expirationSeconds: Invalid value: 60: may not specify a duration \
                 less than 10 minutes",
                "spec.nodeAllocatableUpdatePeriodSeconds: Invalid value: 5: must be greater than or equal \
                 to 10 seconds",
            ],
        ),
        (
            "storage.k8s.io",
            "csinodes",
            json!({"spec": {"drivers": [{"name": "a.b", "nodeID": "n"}, {"name": "a.b", "nodeID": ""}]}}),
            vec![
                "spec.drivers[1].nodeID: Required value",
                "spec.drivers[1].name: Duplicate value: \"a.b\"",
            ],
        ),
        (
            "storage.k8s.io",
            "volumeattachments",
            json!({"spec": {"attacher": "a.b", "nodeName": "n", "source": {"inlineVolumeSpec": {
                "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"},
                "csi": {"driver": "a.b", "volumeHandle": "v"}}}}}),
            vec![
                "spec.source.inlineVolumeSpec.capacity: Forbidden: may not be specified in the context of \
                 inline volumes",
            ],
        ),
        (
            "",
            "resourcequotas",
            json!({"spec": {"hard": {"pods": "1", "services": "1"}, "scopes": ["Terminating"]}}),
            vec!["spec.scopes: Invalid value: [\"Terminating\"]: unsupported scope applied to resource"],
        ),
    ]);
}

#[test]
#[expect(clippy::too_many_lines, reason = "one table")]
fn services_nodes_and_requests() {
    let service = |annotations: Value, spec: Value| {
        json!({"metadata": {"name": "a", "namespace": "d",
            "annotations": annotations}, "spec": spec})
    };
    let ports = json!([{"port": 80}]);
    check(vec![
        (
            "",
            "services",
            service(
                json!({"service.beta.kubernetes.io/load-balancer-source-ranges": "10.0.0.0/8, 10.0.0.0"}),
                json!({"ports": ports, "type": "LoadBalancer"}),
            ),
            vec![
                "metadata.annotations[service.beta.kubernetes.io/load-balancer-source-ranges]: Invalid value: \
                 \"10.0.0.0\": must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)",
            ],
        ),
        (
            "",
            "services",
            service(
                json!({"service.beta.kubernetes.io/load-balancer-source-ranges": "10.0.0.0/8"}),
                json!({"ports": ports}),
            ),
            vec![
                "metadata.annotations[service.beta.kubernetes.io/load-balancer-source-ranges]: Forbidden: \
                 may only be used when `type` is 'LoadBalancer'",
            ],
        ),
        (
            "",
            "services",
            service(
                json!({"service.kubernetes.io/topology-mode": "Auto",
                    "service.kubernetes.io/topology-aware-hints": "Disabled"}),
                json!({"ports": ports}),
            ),
            vec![
                "metadata.annotations[service.kubernetes.io/topology-mode]: Invalid value: \"Auto\": must match \
                 annotations[service.kubernetes.io/topology-aware-hints] when both are specified",
            ],
        ),
        (
            "",
            "nodes",
            json!({"spec": {"podCIDRs": ["10.0.0.1/8", "10.1.0.0/16"]}}),
            vec![
                "spec.podCIDRs[0]: Invalid value: \"10.0.0.1/8\": must not have bits set beyond the prefix length",
                "spec.podCIDRs: Invalid value: [\"10.0.0.1/8\",\"10.1.0.0/16\"]: may specify no more than one CIDR for \
                 each IP family",
            ],
        ),
        (
            "",
            "nodes",
            json!({"spec": {}, "status": {"declaredFeatures": ["B", "A"]}}),
            vec!["status.declaredFeatures[1]: Invalid value: \"A\": list must be sorted alphabetically"],
        ),
        (
            "certificates.k8s.io",
            "certificatesigningrequests",
            json!({"spec": {"request": "MA==", "usages": ["client auth"], "signerName": "a.b/c"}}),
            vec!["spec.request: Invalid value: \"MA==\": PEM block type must be CERTIFICATE REQUEST"],
        ),
        (
            "autoscaling",
            "horizontalpodautoscalers",
            json!({"spec": {"scaleTargetRef": {"kind": "Deployment", "name": "a", "apiVersion": "apps/v1"},
                "maxReplicas": 3, "metrics": [{"type": "Resource", "resource": {"name": "cpu",
                "target": {"type": "Utilization", "averageUtilization": 0}}}, {"type": "Pods"}]}}),
            vec![
                "spec.metrics[0].resource.target.averageUtilization: Invalid value: 0: must be greater than 0",
                "spec.metrics[1].pods: Required value: must populate information for the given metric source",
            ],
        ),
        (
            "",
            "configmaps",
            json!({"metadata": {"name": "a", "namespace": "d", "finalizers": ["mine"]}}),
            vec![
                "metadata.finalizers[0]: Invalid value: \"mine\": name is neither a standard finalizer name \
                 nor is it fully qualified",
            ],
        ),
    ]);
}
