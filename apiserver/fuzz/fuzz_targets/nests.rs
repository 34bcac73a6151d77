//! Valid nests in every encoding. The input is the generators' decisions.

#![no_main]

#[path = "../../../lib/schema/tests/schema/nests.rs"]
mod nests;

use keelson_testkit::nests::Choices;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    let mut choices = Choices::new(bytes);
    choices.pick(&nests::CHECKS)(&mut choices);
});
