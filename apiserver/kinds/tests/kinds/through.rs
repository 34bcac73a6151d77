//! What the server does with an object that it was sent; the fuzzer of `apiserver/fuzz` takes it from here too.

use jiff::Timestamp;
use keelson_kinds::Kind;
use keelson_machinery::Value;
use keelson_schema::{json, protobuf, types};

/// Everything the server does with an object that it was sent, over what was there before.
pub fn goes_through(kind: &dyn Kind, sent: &Value, old: &Value, now: Timestamp) {
    let mut new = sent.clone();
    kind.set_defaults(&mut new);
    let mut updated = new.clone();
    kind.prepare_create(&mut new);
    let _ = (kind.validate(&new, None).to_string(), kind.warnings(&new, None));
    kind.canonicalize(&mut new);
    kind.prepare_update(&mut updated, old);
    let _ = (
        kind.validate(&updated, Some(old)).to_string(),
        kind.warnings(&updated, Some(old)),
    );
    for info in &kind.info().subresources {
        if let Some(part) = kind.subresource(&info.name) {
            let mut new = sent.clone();
            part.prepare_update(&mut new, old);
            part.stamp(&mut new, old, now);
            let _ = (part.validate(&new, old), part.warnings(&new, old));
        }
    }
    assert_eq!(kind.cells(&new, now).len(), kind.columns().len());
    let _ = (kind.selectable_fields(&new), kind.graceful_delete(&new, Some(30)));
    let def = types::of_kind(&kind.info().group_version_kind()).expect("a built-in kind has a type");
    let text = json::to_vec(&new, def);
    assert!(serde_json::from_slice::<Value>(&text).is_ok());
    let _ = protobuf::encode_as(&new, def);
}
