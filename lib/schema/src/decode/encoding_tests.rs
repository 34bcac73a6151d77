//! Every encoding passes the same checks of depth and of values.

use serde_json::{Value, json};

use super::*;

const CRD: (&str, &str) = ("apiextensions.k8s.io/v1", "CustomResourceDefinition");

fn def_of((api_version, kind): (&str, &str)) -> &'static TypeDef {
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    types::of(group, version, kind).unwrap()
}

fn varint(mut value: u64) -> Vec<u8> {
    let mut out = Vec::new();
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
    out
}

fn integer(number: u64, value: i64) -> Vec<u8> {
    [varint(number << 3), varint(value as u64)].concat()
}

/// `content` within the fields `path`, outermost first.
fn within(path: &[u64], content: &[u8]) -> Vec<u8> {
    path.iter().rev().fold(content.to_vec(), |inner, number| {
        [varint(number << 3 | 2), varint(inner.len() as u64), inner].concat()
    })
}

fn from_message(kind: (&str, &str), message: &[u8]) -> Result<Value, Status> {
    let framed = protobuf::frame(kind.0, kind.1, message);
    Ok(body(&framed, Encoding::Protobuf, def_of(kind), Strictness::Warn, None)?.value)
}

/// A frame of `kind` that holds another in the bytes field at `path`, 2,000 times over.
fn nested_frames(kind: (&str, &str), path: &[u64]) -> Vec<u8> {
    (0..2_000).fold(b"{}".to_vec(), |inner, _| {
        protobuf::frame(kind.0, kind.1, &within(path, &inner))
    })
}

fn nested_json(depth: usize) -> String {
    format!("{}1{}", r#"{"a":"#.repeat(depth), "}".repeat(depth))
}

#[test]
fn embedded_frames_are_not_decoded() {
    let pod = protobuf::decode(&nested_frames(("v1", "Pod"), &[1, 17, 7, 1])).unwrap();
    assert_eq!(pod["metadata"]["managedFields"], json!([{"fieldsV1": ""}]));
    for (kind, path) in [
        (("apps/v1", "ControllerRevision"), &[2, 1][..]),
        (("resource.k8s.io/v1", "DeviceClass"), &[2, 2, 1, 1, 2, 1]),
        (("v1", "List"), &[2, 1]),
        (CRD, &[2, 7, 4, 1, 8, 1]),
    ] {
        let error = protobuf::decode(&nested_frames(kind, path)).unwrap_err();
        assert!(error.to_string().contains("JSON"), "{kind:?}: {error}");
    }
}

#[test]
fn every_recursive_field_of_a_schema_is_bounded() {
    // items (one and many), allOf, oneOf, anyOf, not, properties, additionalProperties, patternProperties, dependencies,
    // additionalItems and definitions.
    let steps: [&[u64]; 12] = [
        &[24, 1],
        &[24, 2],
        &[25],
        &[26],
        &[27],
        &[28],
        &[29, 2],
        &[30, 2],
        &[31, 2],
        &[32, 2, 1],
        &[33, 2],
        &[34, 2],
    ];
    for step in steps {
        for depth in [1, 40, 60, 62, 120, 124, 2_000] {
            let path = [&[2, 7, 4, 1], &*step.repeat(depth)].concat();
            match from_message(CRD, &within(&path, b"")) {
                Ok(value) => assert!(untyped(value.to_string().as_bytes()).is_ok(), "{step:?} {depth}"),
                Err(status) => assert!(status.code == 400 && depth > 60, "{step:?} {depth}: {status}"),
            }
        }
    }
}

#[test]
fn depth_of_messages_and_of_their_json_adds_up() {
    let kind = ("apps/v1", "ControllerRevision");
    for (depth, is_accepted) in [(126, true), (127, false), (128, false), (50_000, false)] {
        let data = nested_json(depth);
        let text = format!(r#"{{"data":{data}}}"#);
        let accepted = [
            from_message(kind, &within(&[2, 1], data.as_bytes())).is_ok(),
            json(text.as_bytes(), def_of(kind), Strictness::Warn).is_ok(),
        ];
        assert_eq!(accepted, [is_accepted; 2], "{depth}");
    }
    let path = [&[2, 7, 4, 1][..], &[28; 100], &[8, 1]].concat();
    assert!(from_message(CRD, &within(&path, nested_json(10).as_bytes())).is_ok());
    assert!(from_message(CRD, &within(&path, nested_json(100).as_bytes())).is_err());
}

#[test]
fn yaml_aliases_do_not_restart_the_depth() {
    let level = |index: usize| {
        format!(
            "  k{}: &k{} {}*k{index}{}\n",
            index + 1,
            index + 1,
            "[".repeat(50),
            "]".repeat(50)
        )
    };
    for (levels, is_accepted) in [(2, true), (3, false), (500, false)] {
        let text = format!(
            "data:\n  k0: &k0 1\n{}",
            (0..levels).map(level).collect::<String>()
        );
        let decoded = yaml(
            text.as_bytes(),
            def_of(("apps/v1", "ControllerRevision")),
            Strictness::Warn,
        );
        assert_eq!(decoded.is_ok(), is_accepted, "{levels}");
    }
}

#[test]
fn protobuf_quantities_are_checked_and_made_canonical() {
    let overhead = |text: &str| {
        let entry = [within(&[1], b"memory"), within(&[2, 1], text.as_bytes())].concat();
        let pod = from_message(("v1", "Pod"), &within(&[2, 32], &entry));
        pod.map(|pod| pod["spec"]["overhead"]["memory"].clone())
            .map_err(|status| status.code)
    };
    assert_eq!(overhead("1024Mi"), Ok(json!("1Gi")));
    for text in ["junk", "", " 64Mi", "1i", "1e2000"] {
        assert_eq!(overhead(text), Err(400), "{text:?}");
    }
}

#[test]
fn quantities_with_too_many_digits_are_refused() {
    for (text, is_accepted) in [
        ("1e999".to_owned(), true),
        ("0e100000".to_owned(), true),
        ("1e-100000".to_owned(), true),
        ("99999999999999999999e100000".to_owned(), false),
        ("9".repeat(2_000), false),
    ] {
        let mut pod = json!({"spec": {"overhead": {"memory": text}}});
        assert_eq!(
            normalize(&mut pod, def_of(("v1", "Pod"))).is_ok(),
            is_accepted,
            "{text}"
        );
    }
}

#[test]
fn int_or_string_of_an_unknown_type_is_refused() {
    for (kind, is_accepted) in [(0, true), (1, true), (2, false)] {
        let budget = from_message(
            ("policy/v1", "PodDisruptionBudget"),
            &within(&[2, 1], &integer(1, kind)),
        );
        assert_eq!(budget.is_ok(), is_accepted, "{kind}");
    }
}

#[test]
fn years_0_to_9999_are_accepted_in_every_encoding() {
    let kind = ("v1", "Event");
    for (field, number, fraction) in [("firstTimestamp", 6, ""), ("eventTime", 10, ".000000")] {
        for (local, offset, seconds) in [
            ("0000-01-01T00:00:00", "Z", -62_167_219_200),
            ("0000-01-01T00:00:00", "+14:00", -62_167_269_600),
            ("9999-12-31T23:59:59", "Z", 253_402_300_799),
            ("9999-12-31T23:59:59", "-00:01", 253_402_300_859),
        ] {
            let sent = format!("{local}{fraction}{offset}");
            let text = json!({field: sent}).to_string();
            let stored = (offset == "Z").then_some(sent);
            let decoded = [
                json(text.as_bytes(), def_of(kind), Strictness::Warn).map(|decoded| decoded.value),
                yaml(text.as_bytes(), def_of(kind), Strictness::Warn).map(|decoded| decoded.value),
                from_message(kind, &within(&[number], &integer(1, seconds))),
            ];
            for event in decoded {
                assert_eq!(
                    event.ok().map(|event| event[field].clone()),
                    stored.clone().map(Value::from)
                );
            }
        }
    }
}

#[test]
fn nanoseconds_count_only_in_micro_times() {
    let time = [integer(1, 10), integer(2, -1_000_001_999)].concat();
    let event = from_message(
        ("v1", "Event"),
        &[within(&[6], &time), within(&[10], &time)].concat(),
    )
    .unwrap();
    assert_eq!(event["firstTimestamp"], "1970-01-01T00:00:10Z");
    assert_eq!(event["eventTime"], "1970-01-01T00:00:08.999999Z");
}

#[test]
fn invalid_utf8_is_replaced_in_protobuf_as_in_json() {
    let (kind, text) = (("v1", "Event"), b"a\xe2\x82b\xff");
    let sent = [br#"{"message":""#, &text[..], br#""}"#].concat();
    for event in [
        from_message(kind, &within(&[4], text)).unwrap(),
        json(&sent, def_of(kind), Strictness::Warn).unwrap().value,
    ] {
        assert_eq!(event["message"], "a\u{fffd}\u{fffd}b\u{fffd}");
    }
}

#[test]
fn floats_that_json_cannot_hold_are_refused() {
    for (float, is_accepted) in [(1.5, true), (f64::NAN, false), (f64::INFINITY, false)] {
        let maximum = [&[9 << 3 | 1], &float.to_le_bytes()[..]].concat();
        assert_eq!(
            from_message(CRD, &within(&[2, 7, 4, 1], &maximum)).is_ok(),
            is_accepted
        );
    }
}

#[test]
fn frame_of_another_kind_is_not_taken_for_the_expected_one() {
    let framed = protobuf::frame("v1", "WatchEvent", b"");
    let def = def_of(("v1", "ConfigMap"));
    let decoded = body(&framed, Encoding::Protobuf, def, Strictness::Warn, None).unwrap();
    assert_eq!(decoded.value["kind"], "WatchEvent");
}

#[test]
fn embedded_json_survives_protobuf() {
    let revision = json!({"apiVersion": "apps/v1", "kind": "ControllerRevision", "metadata": {}, "revision": 1,
        "data": protobuf::LEFT_OUT});
    assert_eq!(
        protobuf::decode(&protobuf::encode(&revision).unwrap()),
        Ok(revision)
    );
}

#[test]
fn update_keeps_only_the_invalid_values_that_are_stored() {
    let container = |name: &str, limits: Value| json!({"name": name, "resources": {"limits": limits}});
    let pod = |containers: &[&Value]| json!({"spec": {"containers": containers}});
    let (bad, good) = (
        container("a", json!({"memory": "junk"})),
        container("b", json!({"cpu": "1"})),
    );
    let stored = pod(&[&good, &bad]);
    let mut reported = stored.clone();
    reported["status"] = json!({"containerStatuses": [bad]});
    for (mut new, is_accepted) in [
        (stored.clone(), true),
        (pod(&[&bad]), true),
        (reported, true),
        (pod(&[&bad, &bad]), false),
        (pod(&[&container("a", json!({"cpu": "junk"}))]), false),
        (pod(&[&container("a", json!({"memory": "other"}))]), false),
    ] {
        let def = def_of(("v1", "Pod"));
        assert!(normalize(&mut new.clone(), def).is_err());
        assert_eq!(
            fit_update(&mut new, Some(&stored), def).is_ok(),
            is_accepted,
            "{new}"
        );
    }
}

#[test]
fn stored_time_before_year_zero_is_read_and_encoded() {
    let mut event = json!({"apiVersion": "v1", "kind": "Event", "firstTimestamp": "-001-12-31T10:00:00Z"});
    normalize_stored(&mut event, def_of(("v1", "Event"))).unwrap();
    assert_eq!(event["firstTimestamp"], "-001-12-31T10:00:00Z");
    let framed = protobuf::encode(&event).unwrap();
    let sent_back = body(
        &framed,
        Encoding::Protobuf,
        def_of(("v1", "Event")),
        Strictness::Warn,
        Some(&event),
    );
    assert_eq!(sent_back.unwrap().value, event);
    assert!(normalize_stored(&mut json!({"count": "1"}), def_of(("v1", "Event"))).is_err());
}

#[test]
fn stored_time_of_any_year_is_read_and_encoded_unchanged() {
    let def = def_of(("v1", "Event"));
    for seconds in [
        i64::MIN,
        -400_000_000_000,
        253_402_300_799,
        253_402_300_800,
        i64::MAX,
    ] {
        let time = |nanos| [integer(1, seconds), integer(2, nanos)].concat();
        let fields = [within(&[6], &time(0)), within(&[10], &time(999_999_000))];
        let mut event = protobuf::decode_as(&fields.concat(), def).unwrap();
        normalize_stored(&mut event, def).unwrap();
        let encoded = protobuf::encode_as(&event, def).unwrap();
        for field in fields {
            assert!(encoded.windows(field.len()).any(|part| part == field), "{event}");
        }
        assert!(fit_update(&mut event.clone(), Some(&event), def).is_ok());
    }
}

#[test]
fn integers_have_gos_range() {
    let lease = |text: &str| {
        let text = format!(r#"{{"spec":{{"leaseTransitions":{text}}}}}"#);
        let decoded = json(
            text.as_bytes(),
            def_of(("coordination.k8s.io/v1", "Lease")),
            Strictness::Warn,
        );
        decoded.ok()?.value["spec"]["leaseTransitions"].as_i64()
    };
    assert_eq!(
        ["-0", "-2147483648", "2147483647"].map(lease),
        [0, i32::MIN, i32::MAX].map(|n| Some(n.into()))
    );
    assert_eq!(["0.0", "1e0", "2147483648", "-2147483649"].map(lease), [None; 4]);
}

#[test]
fn only_a_refused_value_may_be_excused_by_the_stored_object() {
    for (text, is_misfit) in [
        (r#"{"count": "1"}"#, true),
        (r#"{"count": "#, false),
        (r#"{"a": 1}"#, false),
    ] {
        for encoding in [Encoding::Json, Encoding::Yaml] {
            let decoded = body(
                text.as_bytes(),
                encoding,
                def_of(("v1", "Event")),
                Strictness::Strict,
                None,
            );
            assert_eq!(
                matches!(decoded.unwrap_err(), BodyError::Misfit(_)),
                is_misfit,
                "{text}"
            );
        }
    }
}

#[test]
fn message_of_another_kind_is_not_read() {
    let def = def_of(("authentication.k8s.io/v1", "SelfSubjectReview"));
    let framed = protobuf::frame("v1", "NodeList", &within(&[2], b"").repeat(10));
    let read = body(&framed, Encoding::Protobuf, def, Strictness::Warn, None)
        .unwrap()
        .value;
    assert_eq!(
        (&read["apiVersion"], &read["kind"]),
        (&json!("v1"), &json!("NodeList"))
    );
    assert_eq!(read["items"], Value::Null);
}
