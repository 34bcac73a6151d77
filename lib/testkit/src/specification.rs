//! The interface tables in `tests/fixtures/spec`, and upstream's fixture files, which are outside the repository.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// Directories of fixtures, oldest first. A later one holds only the kinds that are new or changed.
const FIXTURE_DIRECTORIES: [&str; 2] = ["fixtures", "1.37/fixtures"];

/// One line of a table, by the names of its columns.
pub type Row = BTreeMap<String, String>;

/// The directory of the tables.
pub fn tables() -> PathBuf {
    crate::repository().join("tests/fixtures/spec")
}

/// The directory that holds upstream's `fixtures/`, if it exists: `KEELSON_SPEC`, or `../shared/spec`.
pub fn directory() -> Option<PathBuf> {
    let beside = crate::repository().join("../shared/spec");
    let spec = std::env::var_os("KEELSON_SPEC").map_or(beside, PathBuf::from);
    FIXTURE_DIRECTORIES
        .iter()
        .all(|name| spec.join(name).exists())
        .then_some(spec)
}

/// [`directory`], for tests that the runner skips unless the fixtures are present.
///
/// # Panics
/// The fixtures are missing.
pub fn external() -> PathBuf {
    directory().expect("upstream's fixtures are missing: see tests/fixtures/spec/README.md")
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

/// The newest JSON fixture of each kind. Its protobuf twin is beside it.
///
/// # Panics
/// The fixtures are missing.
pub fn json_fixtures() -> Vec<PathBuf> {
    let (spec, mut newest) = (external(), BTreeMap::new());
    for directory in FIXTURE_DIRECTORIES {
        let files = std::fs::read_dir(spec.join(directory)).expect("the fixtures can be listed");
        newest.extend(files.flatten().map(|file| (file.file_name(), file.path())));
    }
    // Kubernetes 1.37 removed this kind.
    newest.retain(|name, path| {
        path.extension() == Some("json".as_ref()) && name != "core.v1.PodStatusResult.json"
    });
    newest.into_values().collect()
}

/// The newest JSON fixture of a kind and its protobuf twin.
pub fn fixture(spec: &Path, group: &str, version: &str, kind: &str) -> Option<(Vec<u8>, Vec<u8>)> {
    let group = if group.is_empty() { "core" } else { group };
    let read = |extension: &str| {
        let name = format!("{group}.{version}.{kind}.{extension}");
        let mut directories = FIXTURE_DIRECTORIES.iter().rev();
        directories.find_map(|directory| std::fs::read(spec.join(directory).join(&name)).ok())
    };
    Some((read("json")?, read("pb")?))
}
