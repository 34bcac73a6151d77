//! These are no unit tests, because those would compile every decoder a second time.

use keelson_codec::{KINDS, decode_next};
use serde_json::Value;

#[test]
fn decodes_one_value_and_leaves_the_rest() {
    let mut text = r#" {"a": "}"} ,"é"]"#;
    assert_eq!(decode_next::<Value>(&mut text).unwrap()["a"], "}");
    assert_eq!(text, r#" ,"é"]"#);
    for mut invalid in [text, "", " ", r#"{"a": 1"#] {
        let before = invalid;
        assert!(decode_next::<Value>(&mut invalid).is_err());
        assert_eq!(invalid, before);
    }
}

#[test]
fn every_kind_keeps_its_metadata() {
    for (kind, round_trip) in KINDS {
        let object = round_trip(r#"{"metadata": {"name": "a"}}"#).unwrap();
        assert_eq!([&object["kind"], &object["metadata"]["name"]], [kind, "a"]);
    }
}
