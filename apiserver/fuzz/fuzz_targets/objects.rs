//! Bodies in every encoding, as any kind: the first byte chooses the kind, the second the encoding.

#![no_main]

#[path = "../../kinds/tests/kinds/through.rs"]
mod through;

use keelson_kinds::kinds;
use keelson_schema::decode::{self, Strictness};
use keelson_schema::{protobuf, types};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    let [kind, encoding, body @ ..] = bytes else {
        return;
    };
    let kind = kinds()[usize::from(*kind) % kinds().len()];
    let def = types::of_kind(&kind.info().group_version_kind()).expect("a built-in kind has a type");
    let decoded = match encoding % 3 {
        0 => decode::json(body, def, Strictness::Warn)
            .map(|decoded| decoded.value)
            .ok(),
        1 => decode::yaml(body, def, Strictness::Warn)
            .map(|decoded| decoded.value)
            .ok(),
        _ => protobuf::decode_as(body, def).ok(),
    };
    if let Some(sent) = decoded {
        let old = serde_json::json!({"metadata": {"name": "a"}});
        through::goes_through(kind, &sent, &old, jiff::Timestamp::UNIX_EPOCH);
    }
});
