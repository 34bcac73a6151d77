//! Objects are untyped JSON in the API server, where a misspelt field name reads as an absent field.
//! This test checks the names in the source against the API's definitions.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::path::{Path, PathBuf};

use keelson_schema::types::Shape;
use regex::Regex;

/// Consecutive lookups: `["a"]`, `.child("b")`, `.get("c")`.
const CHAIN: &str = r#"(?:[a-z0-9_)\]?]\["[[:alnum:]]+"\]|\.(?:child|get|get_mut)\("[[:alnum:]]+"\))(?:\[0\]|\?|\["[[:alnum:]]+"\]|\s*\.(?:child|get|get_mut)\("[[:alnum:]]+"\))*"#;
const POINTER: &str = r#"\.pointer(?:_mut)?\(\s*"[^"]+""#;
const ACCESSOR: &str = r#"(?:set|meta)::(?:absent|zero|put|remove|copy|object|some|items|field|set|set_str)\([^"();]*"[[:alnum:]]+""#;
/// Finds names that reach a lookup through a list or a parameter.
const CAMEL_CASE: &str = r#""[a-z]+[A-Z][[:alnum:]]*""#;

struct Checker {
    /// For each field name, the names that can occur below it.
    children: HashMap<String, HashSet<String>>,
    /// Names outside the API's definitions, from `field_names.txt`.
    others: HashSet<String>,
    patterns: [Regex; 4],
}

impl Checker {
    fn new() -> Self {
        let mut children: HashMap<String, HashSet<String>> = HashMap::new();
        for field in keelson_schema::types::all().flat_map(|definition| &definition.fields) {
            let below = children.entry(field.name.to_string()).or_default();
            match field.shape.object() {
                _ if matches!(
                    field.shape,
                    Shape::Map(_) | Shape::Any | Shape::SchemaOrArray(_) | Shape::SchemaOrBool(_)
                ) =>
                {
                    below.extend(["*".to_owned()])
                }
                Some(definition) => {
                    below.extend(definition.fields.iter().map(|field| field.name.to_string()))
                }
                None => {}
            }
        }
        let listed = std::fs::read_to_string(
            keelson_testkit::repository().join("tests/harness/tests/field_names.txt"),
        )
        .unwrap();
        let lines = listed.lines().filter(|line| !line.starts_with('#'));
        Self {
            children,
            others: lines.flat_map(str::split_whitespace).map(str::to_owned).collect(),
            patterns: [CHAIN, POINTER, ACCESSOR, CAMEL_CASE].map(|pattern| Regex::new(pattern).unwrap()),
        }
    }

    /// The line and the name of each unknown field, and of each field that its parent cannot have.
    fn mistakes(&self, source: &str) -> BTreeSet<(usize, String)> {
        let mut found = BTreeSet::new();
        for lookup in self.patterns.iter().flat_map(|pattern| pattern.find_iter(source)) {
            let quoted = lookup.as_str().split('"').skip(1).step_by(2);
            let names: Vec<&str> = quoted
                .flat_map(|text| text.split('/'))
                .filter(|name| name.starts_with(char::is_alphabetic))
                .collect();
            let unknown = names
                .iter()
                .filter(|name| !self.children.contains_key(**name))
                .map(ToString::to_string);
            let misplaced = names
                .windows(2)
                .filter(|pair| self.is_misplaced(pair[0], pair[1]))
                .map(|pair| pair.join("."));
            for name in unknown
                .chain(misplaced)
                .filter(|name| !self.others.contains(name.as_str()))
            {
                found.insert((source[..lookup.end()].lines().count(), name));
            }
        }
        found
    }

    fn is_misplaced(&self, parent: &str, child: &str) -> bool {
        self.children.contains_key(child)
            && self
                .children
                .get(parent)
                .is_some_and(|below| !below.contains(child) && !below.contains("*"))
    }
}

fn product_sources(directory: &Path, found: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        let stem = path.file_stem().unwrap().to_str().unwrap();
        if stem.ends_with("tests") || ["target", "fuzz", "testkit", "testing"].contains(&stem) {
            continue;
        }
        if path.is_dir() {
            product_sources(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }
}

#[test]
fn json_lookups_name_existing_fields() {
    let root = &keelson_testkit::repository();
    let (checker, mut files, mut mistakes) = (Checker::new(), Vec::new(), Vec::new());
    for directory in ["apiserver", "lib"] {
        product_sources(&root.join(directory), &mut files);
    }
    // CEL's names are functions, not fields.
    files.retain(|file| !file.starts_with(root.join("lib/cel")));
    assert!(files.len() > 100, "the sources have moved");
    for file in &files {
        let source = std::fs::read_to_string(file).unwrap();
        let product = source.split("#[cfg(test)]\nmod tests {").next().unwrap();
        let file = file.strip_prefix(root).unwrap().display();
        mistakes.extend(
            checker
                .mistakes(product)
                .iter()
                .map(|(line, name)| format!("{file}:{line}: {name}")),
        );
    }
    assert!(
        mistakes.is_empty(),
        "Unknown field names. Correct them, or list them in tests/harness/tests/field_names.txt:\n{}",
        mistakes.join("\n")
    );
}

#[test]
fn finds_mistakes_in_every_lookup_form() {
    let checker = Checker::new();
    for (source, name) in [
        (r#"context["priviliged"]"#, "priviliged"),
        (r#"spec.child("volumse")"#, "volumse"),
        (r#"pod.get("staus")"#, "staus"),
        (r#"pod.pointer("/spec/containers/0/imgae")"#, "imgae"),
        (r#"set::absent(spec, "replcias", 1)"#, "replcias"),
        (r#"for key in ["hostIPC", "hostPid"] {"#, "hostPid"),
        (r#"pod["metadata"]["nodeName"]"#, "metadata.nodeName"),
    ] {
        assert_eq!(checker.mistakes(source), BTreeSet::from([(1, name.to_owned())]));
    }
    assert!(
        checker
            .mistakes(r#"pod["spec"]["containers"][0]["image"]"#)
            .is_empty()
    );
}
