//! Claims for devices, and the slices and classes that offer them: what is refused, with upstream's exact texts.

use keelson_kinds::find;
use keelson_machinery::Value;
use serde_json::json;

const GROUP: &str = "resource.k8s.io";

fn texts(errors: &keelson_machinery::FieldErrors) -> Vec<String> {
    errors.0.iter().map(ToString::to_string).collect()
}

fn create(resource: &str, spec: Value) -> Vec<String> {
    let kind = find(GROUP, resource).unwrap();
    let mut obj = json!({"metadata": {"name": "a", "uid": "u"}, "spec": spec});
    if kind.info().namespaced {
        obj["metadata"]["namespace"] = "d".into();
    }
    kind.set_defaults(&mut obj);
    kind.prepare_create(&mut obj);
    texts(&kind.validate(&obj, None))
}

fn claim(devices: Value) -> Vec<String> {
    create("resourceclaims", json!({ "devices": devices }))
}

fn request(name: &str, extra: Value) -> Value {
    let mut exactly = json!({"deviceClassName": "gpu"});
    for (key, value) in extra.as_object().unwrap() {
        exactly[key.as_str()] = value.clone();
    }
    json!({"name": name, "exactly": exactly})
}

#[test]
fn requests_of_a_claim() {
    let alternatives = json!({"name": "b", "firstAvailable": [{"name": "x", "deviceClassName": "gpu"}]});
    let good = json!({"requests": [request("a", json!({})), alternatives],
        "constraints": [{"requests": ["a", "b/x"], "matchAttribute": "gpu.example.com/numa"}],
        "config": [{"requests": ["b"], "opaque": {"driver": "gpu.example.com", "parameters": {"a": 1}}}]});
    assert_eq!(claim(good), [""; 0]);
    assert_eq!(
        claim(
            json!({"requests": [{"name": "a"}, request("a", json!({"allocationMode": "All", "count": 2}))]})
        ),
        [
            "spec.devices.requests[0]: Required value: exactly one of `exactly` or `firstAvailable` is required",
            "spec.devices.requests[1].exactly.count: Invalid value: 2: must not be specified when \
             allocationMode is 'All'",
            "spec.devices.requests[1]: Duplicate value: \"a\"",
        ]
    );
    assert_eq!(
        claim(json!({"requests": [request("a", json!({}))],
            "constraints": [{"requests": ["b", "a/x"], "matchAttribute": "numa"}],
            "config": [{"opaque": {"driver": "gpu.example.com", "parameters": [1]}}]})),
        [
            "spec.devices.constraints[0].requests[0]: Invalid value: \"b\": must be the name of a request \
             in the claim or the name of a request and a subrequest separated by '/'",
            "spec.devices.constraints[0].requests[1]: Invalid value: \"a/x\": must be the name of a request \
             in the claim or the name of a request and a subrequest separated by '/'",
            "spec.devices.constraints[0].matchAttribute: Invalid value: \"numa\": a fully qualified name \
             must be a domain and a name separated by a slash",
            "spec.devices.config[0].opaque.parameters: Invalid value: \"<value omitted>\": must be a valid JSON object",
        ]
    );
    let many: Vec<Value> = (0..33)
        .map(|index| request(&format!("r{index}"), json!({})))
        .collect();
    assert_eq!(
        claim(json!({ "requests": many })),
        ["spec.devices.requests: Too many: 33: must have at most 32 items"]
    );
}

#[test]
fn selectors_are_compiled() {
    let of = |expression: &str| {
        let selectors = json!([{"cel": {"expression": expression}}]);
        claim(json!({"requests": [request("a", json!({ "selectors": selectors }))]}))
    };
    assert_eq!(
        of("device.driver == 'gpu.example.com' && device.attributes['a.b'].fast"),
        [""; 0]
    );
    assert_eq!(
        of("device.capacity['a.b'].memory.compareTo(quantity('1Gi')) >= 0"),
        [""; 0]
    );
    for (expression, expected) in [
        ("device.driver", "must evaluate to bool"),
        ("device.colour == 'red'", "undefined field 'colour'"),
        ("device.driver ==", "Syntax error"),
    ] {
        let found = of(expression).concat();
        assert!(found.contains(expected), "{expression}: {found}");
        assert!(
            found.starts_with("spec.devices.requests[0].exactly.selectors[0].cel.expression: Invalid value")
        );
    }
}

#[test]
fn selectors_have_an_estimated_cost() {
    let of = |expression: &str| {
        let selectors = json!([{"cel": {"expression": expression}}]);
        claim(json!({"requests": [request("a", json!({ "selectors": selectors }))]}))
    };
    let nested = |depth| "[0, 1, 2, 3, 4, 5, 6, 7, 8, 9].all(x, ".repeat(depth) + "true" + &")".repeat(depth);
    let by_name = "device.attributes.all(d, device.attributes[d].all(n, n.matches('^a') && d.contains(n)))";
    for cheap in [
        &nested(5),
        by_name,
        "device.attributes['a.b'].model.lowerAscii().matches('^a+$')",
    ] {
        assert_eq!(of(cheap), [""; 0], "{cheap}");
    }
    let path = "spec.devices.requests[0].exactly.selectors[0].cel.expression";
    assert_eq!(
        of(&nested(6)),
        [format!("{path}: Forbidden: too complex, exceeds cost limit")]
    );
}

fn slice(extra: Value) -> Vec<String> {
    let mut spec =
        json!({"driver": "gpu.example.com", "pool": {"name": "n", "resourceSliceCount": 1}, "nodeName": "n"});
    for (key, value) in extra.as_object().unwrap() {
        spec[key.as_str()] = value.clone();
    }
    create("resourceslices", spec)
}

#[test]
fn devices_of_a_slice() {
    let device = json!({"name": "d", "attributes": {"model": {"string": "x"}, "a.b/size": {"int": 3}},
        "capacity": {"memory": {"value": "1Gi"}}, "taints": [{"key": "a.b/c", "effect": "NoSchedule"}]});
    assert_eq!(slice(json!({ "devices": [device] })), [""; 0]);
    assert_eq!(
        slice(json!({"allNodes": true, "pool": {"name": "n/A", "resourceSliceCount": 0, "generation": -1}})),
        [
            "spec.pool.name: Invalid value: \"A\": a lowercase RFC 1123 subdomain must consist of lower \
             case alphanumeric characters, '-' or '.', and must start and end with an alphanumeric \
             character (e.g. 'example.com', regex used for validation is \
             '[a-z0-9]([-a-z0-9]*[a-z0-9])?(\\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*')",
            "spec.pool.resourceSliceCount: Invalid value: 0: must be greater than zero",
            "spec.pool.generation: Invalid value: -1: must be greater than or equal to zero",
            "spec: Invalid value: \"{`nodeName`, `allNodes`}\": exactly one of `nodeName`, `nodeSelector`, `allNodes`, \
             `perDeviceNodeSelection` is required, but multiple fields are set",
        ]
    );
    assert_eq!(
        slice(json!({"devices": [
            {"name": "d", "attributes": {"a-b": {"string": "x", "int": 1}, "v": {"version": "1"}}},
            {"name": "d", "allNodes": true, "taints": [{"key": "a", "effect": "Never"}]}]})),
        [
            "spec.devices[0].attributes: Invalid value: \"a-b\": a valid C identifier must start with \
             alphabetic character or '_', followed by a string of alphanumeric characters or '_' (e.g. \
             'my_name',  or 'MY_NAME',  or 'MyName', regex used for validation is '[A-Za-z_][A-Za-z0-9_]*')",
            "spec.devices[0].attributes[a-b]: Invalid value: {\"int\":1,\"string\":\"x\"}: exactly one \
             value must be specified",
            "spec.devices[0].attributes[v].version: Invalid value: \"1\": must be a string compatible with \
             semver.org spec 2.0.0",
            "spec.devices[1].taints[0].effect: Unsupported value: \"Never\": supported values: \
             \"NoExecute\", \"NoSchedule\", \"None\"",
            "spec.devices[1]: Invalid value: null: `nodeName`, `nodeSelector` and `allNodes` can only be set if \
             `perDeviceNodeSelection` is set to true in the ResourceSlice spec",
            "spec.devices[1]: Duplicate value: \"d\"",
        ]
    );
}

#[test]
fn classes() {
    assert_eq!(
        create(
            "deviceclasses",
            json!({"extendedResourceName": "cpu", "config": [{}]})
        ),
        [
            "spec.config[0].opaque: Required value",
            "spec.extendedResourceName: Invalid value: \"cpu\": must be a valid extended resource name",
        ]
    );
}

fn allocate(status: Value, before: Value) -> Vec<String> {
    let kind = find(GROUP, "resourceclaims").unwrap();
    let of = |status: Value| {
        let mut claim = json!({"metadata": {"name": "a", "namespace": "d", "uid": "u", "resourceVersion": "1"},
            "spec": {"devices": {"requests": [request("a", json!({}))]}}, "status": status});
        kind.set_defaults(&mut claim);
        claim
    };
    texts(
        &kind
            .subresource("status")
            .unwrap()
            .validate(&of(status), &of(before)),
    )
}

#[test]
fn what_was_allocated_stays() {
    let result = |request: &str| json!({"request": request, "driver": "a.b", "pool": "p", "device": "d"});
    let allocation = |request: &str| json!({"devices": {"results": [result(request)]}});
    let pod = json!([{"resource": "pods", "name": "p", "uid": "1"}]);
    let allocated = json!({"allocation": allocation("a"), "reservedFor": pod});
    assert_eq!(allocate(allocated.clone(), json!({})), [""; 0]);
    assert_eq!(
        allocate(json!({}), allocated),
        [""; 0],
        "a claim can be given back"
    );
    assert_eq!(
        allocate(json!({"allocation": allocation("b")}), json!({})),
        [
            "status.allocation.devices.results[0].request: Invalid value: \"b\": must be the name of a \
             request in the claim or the name of a request and a subrequest separated by '/'",
        ]
    );
    assert_eq!(
        allocate(json!({ "reservedFor": pod }), json!({})),
        ["status.reservedFor: Forbidden: may not be specified when `allocated` is not set"]
    );
    let other = json!({"allocation": allocation("b")});
    let found = allocate(other, json!({"allocation": allocation("a")})).concat();
    assert!(found.ends_with("field is immutable"), "{found}");
}

#[test]
fn devices_report_only_when_allocated() {
    let results = json!([{"request": "a", "driver": "a.b", "pool": "p", "device": "d"}]);
    let device = |name: &str| {
        json!({"driver": "a.b", "pool": "p", "device": name,
            "networkData": {"ips": ["10.0.0.1"]}})
    };
    let status =
        |device: Value| json!({"allocation": {"devices": {"results": results}}, "devices": [device]});
    let found = allocate(status(device("e")), status(device("d")));
    assert_eq!(
        found,
        [
            "status.devices[0]: Invalid value: \"a.b/p/e\": must be an allocated device in the claim",
            "status.devices[0].networkData.ips[0]: Invalid value: \"10.0.0.1\": must be a valid address in \
             CIDR form, (e.g. 10.9.8.7/24 or 2001:db8::1/64)",
        ]
    );
}
