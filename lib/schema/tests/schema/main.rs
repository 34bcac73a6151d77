//! The type tables, packed field sets and hostile input.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod hostile;
mod nests;
mod packing;
mod tables;

#[test]
fn nests_are_refused_or_usable() {
    for check in nests::CHECKS {
        keelson_testkit::nests::generate(100, check);
    }
}
