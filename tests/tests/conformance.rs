//! `tests/conformance.md` against what it speaks of: the tests and transcripts it names, and the behaviours there are.

#![expect(clippy::unwrap_used, reason = "a page that cannot be read fails the test")]

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// Who the page answers for.
const SIGS: [&str; 3] = ["[sig-api-machinery] ", "[sig-cli] ", "[sig-architecture] "];
/// Where a name without a directory is looked for.
const PLACES: [&str; 3] = ["", "apiserver/tests/api", "tests/scenarios"];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// Behaviours with what shows them.
fn rows() -> Vec<(String, String)> {
    let page = std::fs::read_to_string(root().join("tests/conformance.md")).unwrap();
    let rows = page.lines().filter_map(|line| {
        let (behaviour, shown) = line.strip_prefix("| ")?.strip_suffix(" |")?.split_once(" | ")?;
        (behaviour != "behaviour").then(|| (behaviour.to_owned(), shown.to_owned()))
    });
    rows.collect()
}

fn find(name: &str) -> Option<PathBuf> {
    let paths = PLACES.map(|place| root().join(place).join(name));
    paths.into_iter().find(|path| path.is_file())
}

#[test]
fn every_behaviour_is_shown_by_what_is_there_or_said_to_be_missing() {
    let mut wrong = Vec::new();
    for (behaviour, shown) in rows() {
        if !shown.contains('`') && !shown.contains("**missing**") {
            wrong.push(format!("{behaviour}: neither shown nor missing"));
        }
        // `file` name, name; `file` name
        let mut parts = shown.split('`').skip(1);
        while let (Some(file), Some(names)) = (parts.next(), parts.next()) {
            let Some(path) = find(file) else {
                wrong.push(format!("{behaviour}: {file} does not exist"));
                continue;
            };
            let text = std::fs::read_to_string(path).unwrap();
            let names = names.split([' ', ',', ';']).filter(|name| name.contains('_'));
            for name in names.filter(|name| !text.contains(&format!("fn {name}("))) {
                wrong.push(format!("{behaviour}: {file} has no test {name}"));
            }
        }
    }
    assert!(wrong.is_empty(), "\n{}", wrong.join("\n"));
}

#[test]
#[ignore = "needs upstream's fixtures"]
fn no_behaviour_is_left_out() {
    let spec = keelson_testkit::specification::external();
    let text = std::fs::read_to_string(spec.join("conformance.yaml")).unwrap();
    // A name goes on in the lines below it until the next key.
    let known = text.split("\n- ").filter_map(|entry| {
        let (name, _) = entry
            .strip_prefix("- ")
            .unwrap_or(entry)
            .split_once("\n  release:")?;
        let words: Vec<&str> = name.strip_prefix("name:")?.split_whitespace().collect();
        let name = words.join(" ").trim_matches(['\'', '"']).replace("''", "'");
        SIGS.iter()
            .find_map(|sig| name.strip_prefix(sig).map(str::to_owned))
    });
    let known: BTreeSet<String> = known.map(|name| name.replace(" [Conformance]", "")).collect();
    let told: BTreeSet<String> = rows().into_iter().map(|(behaviour, _)| behaviour).collect();
    assert!(known.len() > 100, "only {} behaviours", known.len());
    let missing: Vec<&String> = known.difference(&told).collect();
    assert!(missing.is_empty(), "not in the page: {missing:#?}");
}
