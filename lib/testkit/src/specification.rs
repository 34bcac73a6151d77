//! The interface tables in `tests/fixtures/spec`, and upstream's fixture files, which are downloaded on first use.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The name of the fixtures for `fetch.sh`, and of their directory.
const FIXTURES: &str = "fixtures";

/// One line of a table, by the names of its columns.
pub type Row = BTreeMap<String, String>;

/// The directory of the tables.
pub fn tables() -> PathBuf {
    crate::repository().join("tests/fixtures/spec")
}

/// The directory that holds upstream's `fixtures/`, if they can be had.
pub fn directory() -> Option<PathBuf> {
    let fixtures = crate::upstream::fetch(FIXTURES).ok()?;
    fixtures.parent().map(Path::to_owned)
}

/// [`directory`], for tests that need the fixtures.
///
/// # Panics
/// The fixtures are missing.
pub fn external() -> PathBuf {
    let mut directory = crate::upstream::fetch(FIXTURES).unwrap_or_else(|error| panic!("{error}"));
    directory.pop();
    directory
}

/// A table's lines.
///
/// # Panics
/// It cannot be read, or is empty.
pub fn rows(path: &Path) -> Vec<Row> {
    let text = std::fs::read_to_string(path)
        .unwrap_or_else(|error| panic!("cannot read {}: {error}", path.display()));
    let mut lines = text.lines();
    let head: Vec<&str> = lines.next().expect("a table has a head").split('\t').collect();
    let row = |line: &str| {
        let values = line.split('\t').map(str::to_owned);
        head.iter().map(|name| (*name).to_owned()).zip(values).collect()
    };
    lines.map(row).collect()
}

/// The JSON fixture of each kind. Its protobuf twin is beside it.
///
/// # Panics
/// The fixtures are missing.
pub fn json_fixtures() -> Vec<PathBuf> {
    let files = std::fs::read_dir(external().join(FIXTURES)).expect("the fixtures can be listed");
    let mut paths: Vec<PathBuf> = files.flatten().map(|file| file.path()).collect();
    paths.retain(|path| path.extension() == Some("json".as_ref()));
    paths.sort();
    paths
}

/// The JSON fixture of a kind and its protobuf twin.
pub fn fixture(spec: &Path, group: &str, version: &str, kind: &str) -> Option<(Vec<u8>, Vec<u8>)> {
    let group = if group.is_empty() { "core" } else { group };
    let read = |extension: &str| {
        let name = format!("{group}.{version}.{kind}.{extension}");
        std::fs::read(spec.join(FIXTURES).join(name)).ok()
    };
    Some((read("json")?, read("pb")?))
}
