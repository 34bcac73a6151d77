//! The manifests directory of a control node: its objects, the record of what was applied, and what to prune.
//!
//! An object is pruned only while the very directory in which this node saw it is still there.

pub mod parse;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::{bail, ensure};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::io::{files, ownership};
use crate::model::layout::Layout;

pub const FILE_BYTES_MAX: u64 = 16 << 20;

/// Names an object.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Key {
    pub api_version: String,
    pub kind: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub namespace: String,
    pub name: String,
}

impl Key {
    /// The group and the version.
    pub fn group_version(&self) -> (&str, &str) {
        self.api_version
            .split_once('/')
            .unwrap_or(("", &self.api_version))
    }

    pub fn is_definition(&self) -> bool {
        (self.group_version().0, self.kind.as_str()) == ("apiextensions.k8s.io", "CustomResourceDefinition")
    }

    /// Objects are applied in this order, and pruned in the reverse one.
    pub fn rank(&self) -> u8 {
        match self.kind.as_str() {
            _ if self.is_definition() => 0,
            "Namespace" => 1,
            "ServiceAccount" | "PriorityClass" | "RuntimeClass" | "Role" | "ClusterRole" => 2,
            // A webhook whose server does not run yet would refuse the other objects.
            "MutatingWebhookConfiguration" | "ValidatingWebhookConfiguration" => 4,
            _ => 3,
        }
    }
}

impl std::fmt::Display for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let slash = if self.namespace.is_empty() { "" } else { "/" };
        write!(f, "{} {}{slash}{}", self.kind, self.namespace, self.name)
    }
}

/// An object in a file. The items of a list have the list's line.
#[derive(Debug)]
pub struct Object {
    pub line: usize,
    pub key: Key,
    pub body: Value,
}

/// Why a file was not applied completely.
#[derive(Debug)]
pub struct Mistake {
    /// 0: the file as a whole.
    pub line: usize,
    pub problem: String,
}

impl Mistake {
    pub fn at(line: usize, problem: impl std::fmt::Display) -> Self {
        let problem = problem.to_string();
        Self { line, problem }
    }

    /// `PATH:LINE: PROBLEM`.
    pub fn describe(&self, path: &Path) -> String {
        let line = (self.line > 0).then(|| format!(":{}", self.line));
        format!("{}{}: {}", path.display(), line.unwrap_or_default(), self.problem)
    }
}

/// An object as the API server stored it.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub struct Applied {
    #[serde(flatten)]
    pub key: Key,
    pub uid: String,
    /// The identity of the directory in which this node saw its file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seen_in: Option<String>,
}

/// What a node has applied of one file.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct FileRecord {
    /// Of the version that was applied completely; empty after a partial one.
    pub sha256: String,
    pub objects: Vec<Applied>,
}

/// What a node has applied.
#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct Record {
    /// By path below the directory.
    pub files: BTreeMap<String, FileRecord>,
    /// Objects that have left a file that asks for pruning, and are not deleted yet.
    pub removed: Vec<Applied>,
}

pub fn is_manifest(path: &Path) -> bool {
    path.extension().is_some_and(|end| {
        ["yaml", "yml", "json"]
            .iter()
            .any(|known| end.eq_ignore_ascii_case(known))
    })
}

/// Reads a file, unless someone could have written it who cannot also replace `admin.conf`.
pub fn read(path: &Path, layout: &Layout) -> anyhow::Result<Vec<u8>> {
    // Opening a pipe would block the agent.
    ensure!(path.metadata()?.is_file(), "it is not a regular file");
    if let Some(open) = ownership::controlled_by_others(path, &layout.conf_dir())? {
        bail!(
            "another user can change {}: let only root own and write it",
            open.display()
        );
    }
    files::read_at_most(path, FILE_BYTES_MAX)
}

/// `NAME.prune.yaml` asks for pruning.
fn asks_for_pruning(file: &str) -> bool {
    let marker = Path::new(file)
        .file_stem()
        .map(Path::new)
        .and_then(Path::extension);
    marker.is_some_and(|marker| marker.eq_ignore_ascii_case("prune"))
}

impl FileRecord {
    /// Notes that an unchanged file is in a directory. Only the objects that it really has can be pruned later.
    pub fn confirm(&mut self, directory: Option<&str>, objects: &[Object]) {
        let name = |key: &Key| {
            let namespace = if key.namespace.is_empty() {
                "default"
            } else {
                &key.namespace
            };
            [&key.api_version, &key.kind, namespace, &key.name].map(str::to_owned)
        };
        // The API drops the namespace of a cluster-wide object.
        let unscoped = |key: &Key| {
            [
                key.api_version.clone(),
                key.kind.clone(),
                String::new(),
                key.name.clone(),
            ]
        };
        let held = BTreeSet::from_iter(
            objects
                .iter()
                .flat_map(|object| [name(&object.key), unscoped(&object.key)]),
        );
        self.objects.retain(|Applied { key, .. }| {
            held.contains(&if key.namespace.is_empty() {
                unscoped(key)
            } else {
                name(key)
            })
        });
        for object in &mut self.objects {
            object.seen_in = directory.map(str::to_owned);
        }
    }

    pub fn is_from(&self, directory: Option<&str>) -> bool {
        self.objects
            .iter()
            .all(|object| object.seen_in.as_deref() == directory)
    }
}

impl Record {
    /// For a record that is not this node's latest: it still says what was applied, but permits no pruning.
    pub fn distrust(&mut self) {
        let held = self.files.values_mut().flat_map(|file| &mut file.objects);
        held.chain(&mut self.removed)
            .for_each(|object| object.seen_in = None);
    }

    /// Records a version of a file. Without `sha256` it has failed in part, and its earlier objects stay its own.
    pub fn update(&mut self, file: &str, sha256: Option<String>, mut objects: Vec<Applied>) {
        let mut left = self.files.remove(file).unwrap_or_default().objects;
        let current = BTreeSet::from_iter(objects.iter().map(|object| object.uid.clone()));
        left.retain(|object| !current.contains(&object.uid));
        // A file without objects is more often the output of a failed command than a wish to delete everything.
        if sha256.is_none() || objects.is_empty() {
            objects.extend(left);
        } else if asks_for_pruning(file) {
            self.removed.extend(left);
        }
        let sha256 = sha256.unwrap_or_default();
        self.files.insert(file.to_owned(), FileRecord { sha256, objects });
    }

    /// Drops the files that are gone, and spares the removed objects that some file holds. Call it only if no file is
    /// broken, because an object may have moved there. Returns those that stay for being from none of `directories`.
    pub fn settle(&mut self, present: &BTreeSet<String>, directories: &BTreeSet<&str>) -> Vec<Applied> {
        for (file, record) in self.files.extract_if(.., |file, _| !present.contains(file)) {
            self.removed
                .extend(record.objects.into_iter().filter(|_| asks_for_pruning(&file)));
        }
        let held = self.files.values().flat_map(|record| &record.objects);
        let mut seen = BTreeSet::from_iter(held.map(|object| object.uid.clone()));
        self.removed.retain(|object| seen.insert(object.uid.clone()));
        self.removed
            .sort_by_key(|object| std::cmp::Reverse(object.key.rank()));
        let is_foreign = |object: &mut Applied| {
            object
                .seen_in
                .as_deref()
                .is_none_or(|dir| !directories.contains(dir))
        };
        self.removed.extract_if(.., is_foreign).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Applies versions of files, each with objects named by letters, and returns what is then pruned.
    fn pruned(versions: &[(&str, bool, &str)], present: &[&str]) -> String {
        let mut record = Record::default();
        for (file, is_complete, names) in versions {
            let object = |name: char| Applied {
                key: Key {
                    api_version: "v1".into(),
                    kind: if name == 'N' { "Namespace" } else { "Pod" }.into(),
                    namespace: String::new(),
                    name: name.into(),
                },
                uid: name.into(),
                seen_in: Some(if name == 'X' { "elsewhere" } else { "here" }.into()),
            };
            record.update(
                file,
                is_complete.then(|| "0".into()),
                names.chars().map(object).collect(),
            );
        }
        record.settle(
            &present.iter().map(|file| (*file).to_owned()).collect(),
            &["here"].into(),
        );
        record.removed.iter().map(|object| object.uid.as_str()).collect()
    }

    #[test]
    fn prunes_only_on_request() {
        let (plain, prune) = ("prune.yaml", "a.prune.yaml");
        assert_eq!(pruned(&[(prune, true, "ab"), (prune, true, "a")], &[prune]), "b");
        assert_eq!(pruned(&[(prune, true, "Na")], &[]), "aN");
        assert_eq!(pruned(&[(plain, true, "ab"), (plain, true, "a")], &[plain]), "");
        assert_eq!(pruned(&[(plain, true, "ab")], &[]), "");
    }

    #[test]
    fn spares_objects_that_moved_and_those_of_an_emptied_file() {
        let (plain, prune) = ("b.yaml", "a.prune.yaml");
        assert_eq!(
            pruned(
                &[(prune, true, "ab"), (prune, true, "a"), (plain, true, "b")],
                &[prune, plain]
            ),
            ""
        );
        assert_eq!(pruned(&[(prune, true, "ab"), (plain, true, "ab")], &[plain]), "");
        assert_eq!(pruned(&[(prune, true, "ab"), (prune, true, "")], &[prune]), "");
        assert_eq!(pruned(&[(prune, true, "ab"), (prune, true, "")], &[]), "ab");
    }

    #[test]
    fn partial_version_forgets_no_object() {
        let file = "a.prune.json";
        assert_eq!(pruned(&[(file, true, "ab"), (file, false, "c")], &[file]), "");
        assert_eq!(
            pruned(
                &[(file, true, "ab"), (file, false, "c"), (file, true, "a")],
                &[file]
            ),
            "cb"
        );
    }

    #[test]
    fn spares_objects_that_were_seen_in_another_directory() {
        let file = "a.prune.yaml";
        assert_eq!(pruned(&[(file, true, "aX")], &[]), "a");
        assert_eq!(pruned(&[(file, true, "aX"), (file, true, "a")], &[file]), "");
    }

    #[test]
    fn distrusted_record_prunes_only_what_a_file_has_confirmed() {
        let object = |name| {
            serde_json::json!({
                "apiVersion": "v1", "kind": "Namespace", "name": name, "uid": name, "seen_in": "here",
            })
        };
        let stored = serde_json::json!({
            "files": {
                "a.prune.yaml": {"objects": [object("a"), object("b")]},
                "c.prune.yaml": {"objects": [object("c")]},
            },
            "removed": [object("d")],
        });
        let mut record: Record = serde_json::from_value(stored).unwrap();
        record.distrust();
        let objects = parse::objects(b"{apiVersion: v1, kind: Namespace, metadata: {name: a}}").unwrap();
        record
            .files
            .get_mut("a.prune.yaml")
            .unwrap()
            .confirm(Some("here"), &objects);
        assert_eq!(record.settle(&BTreeSet::new(), &["here"].into()).len(), 2);
        assert!(matches!(&record.removed[..], [only] if only.uid == "a"));
    }
}
