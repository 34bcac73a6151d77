//! Checks of the source tree: style, layers, and the interfaces that releases promised.

mod advisories;
mod layers;
mod public;
mod readers;
mod releases;
mod style;

use std::path::{Path, PathBuf};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

fn report(what: &str, wrong: &[String]) {
    assert!(wrong.is_empty(), "{what}:\n{}", wrong.join("\n"));
}
