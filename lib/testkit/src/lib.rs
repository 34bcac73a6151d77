//! Test support for several crates: sample objects, interface tables, mutated and generated inputs, and upstream's programs.

use std::path::{Path, PathBuf};

pub mod gzip;
pub mod mutations;
pub mod nests;
pub mod objects;
pub mod specification;
pub mod sweep;
pub mod upstream;

pub use objects::Objects;

/// The root of the source tree.
pub fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}
