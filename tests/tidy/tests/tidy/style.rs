//! The style of the tree, as tests: what CONTRIBUTING.md asks and a machine can see.
//!
//! Sizes work as a ratchet: a file named in `OVERSIZED` may not grow past its entry, and no other may be added
//! without a reason beside it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;

use keelson_tidy::PROGRAMS;
use serde_json::Value;

use crate::{report, root};

/// Lines of a file before its inline tests.
const FILE_LINES_MAX: usize = 600;

const LINE_COLUMNS_MAX: usize = 120;

/// Files that are longer, with the length they may not pass.
const OVERSIZED: &[(&str, usize)] = &[];

/// Names that say nothing about what is inside.
const BANNED_NAMES: &[&str] = &["utils", "util", "helpers", "helper", "common", "misc", "manager"];

/// Crates of pure logic: none may reach the async runtime. The wire definitions do not count: their generated
/// services name it, and these crates use only the messages.
const PURE: &[&str] = &[
    "keelson-machinery",
    "keelson-schema",
    "keelson-kinds",
    "keelson-auth",
    "keelson-admission",
    "keelson-cel",
    "keelson-rules",
    "keelson-identity",
    "keelson-store-raft",
    "keelson-store-mvcc",
];

fn sources() -> Vec<(String, String)> {
    let found = files(".rs");
    assert!(found.len() > 50, "the walk found only {} files", found.len());
    found
}

/// The path and text of every file whose name ends in `suffix`.
fn files(suffix: &str) -> Vec<(String, String)> {
    let mut found = Vec::new();
    let mut stack = vec![root()];
    while let Some(dir) = stack.pop() {
        for entry in std::fs::read_dir(&dir).unwrap() {
            let path = entry.unwrap().path();
            let name = path.file_name().unwrap().to_string_lossy().into_owned();
            if path.is_dir() && !path.is_symlink() {
                if !name.starts_with('.') && name != "target" && name != "node_modules" {
                    stack.push(path);
                }
            } else if name.ends_with(suffix) {
                let short = path.strip_prefix(root()).unwrap().display().to_string();
                found.push((short, std::fs::read_to_string(&path).unwrap()));
            }
        }
    }
    found.sort();
    found
}

#[test]
fn files_are_small() {
    let allowed: BTreeMap<&str, usize> = OVERSIZED.iter().copied().collect();
    let wrong: Vec<String> = sources()
        .iter()
        .filter_map(|(path, text)| {
            let lines = text
                .lines()
                .take_while(|line| !line.starts_with("#[cfg(test)]"))
                .count();
            let limit = allowed.get(path.as_str()).copied().unwrap_or(FILE_LINES_MAX);
            (lines > limit)
                .then(|| format!("{path}: {lines} lines, at most {limit}: split it by what it holds"))
        })
        .collect();
    report("files too long", &wrong);
}

/// rustfmt leaves a whole statement as it is if one of its lines cannot fit.
#[test]
fn lines_of_code_are_short() {
    let can_be_broken = |line: &str| {
        let is_text = line.trim_start().starts_with("//") || line.contains("r#\"");
        !is_text && line.split(' ').all(|word| word.len() < LINE_COLUMNS_MAX / 2)
    };
    let mut wrong = Vec::new();
    for (path, text) in sources() {
        let lines = (1..).zip(text.lines());
        let long = lines.filter(|(_, line)| line.chars().count() > LINE_COLUMNS_MAX && can_be_broken(line));
        wrong.extend(long.map(|(number, _)| format!("{path}:{number}")));
    }
    report("lines too long", &wrong);
}

#[test]
fn files_say_what_they_are_for() {
    let wrong: Vec<String> = sources()
        .iter()
        .filter(|(_, text)| !text.starts_with("//!"))
        .map(|(path, _)| path.clone())
        .collect();
    report("files that do not open with //!", &wrong);
}

#[test]
fn names_say_what_is_inside() {
    let wrong: Vec<String> = sources()
        .iter()
        .filter(|(path, _)| {
            path.split('/')
                .any(|part| BANNED_NAMES.contains(&part.trim_end_matches(".rs")))
        })
        .map(|(path, _)| path.clone())
        .collect();
    report("names that say nothing", &wrong);
}

#[test]
fn nothing_is_left_for_later_or_left_out() {
    // Put together here, so that this file does not find itself.
    let banned = [
        ["TO", "DO"].concat(),
        ["FIX", "ME"].concat(),
        ["todo", "!("].concat(),
        ["unimplemented", "!("].concat(),
        ["#[ig", "nore"].concat(),
        ["dbg", "!("].concat(),
    ];
    let mut wrong = Vec::new();
    for (path, text) in sources() {
        for (index, line) in text.lines().enumerate() {
            if banned.iter().any(|word| line.contains(word.as_str())) {
                wrong.push(format!("{path}:{}: {}", index + 1, line.trim()));
            }
        }
    }
    report("left for later, or left out of the tests", &wrong);
}

/// Manifests turn off test programs that would be empty. A test in such a place would never run.
#[test]
fn no_test_is_in_a_target_with_tests_turned_off() {
    let (metadata, sources) = (metadata(), sources());
    let packages = metadata["packages"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|package| package["source"].is_null());
    let mut wrong = Vec::new();
    for target in packages.flat_map(|package| package["targets"].as_array().unwrap()) {
        let main = Path::new(target["src_path"].as_str().unwrap());
        let main = main.strip_prefix(root().canonicalize().unwrap()).unwrap();
        let (is_library, is_program) = (target["kind"][0] == "lib", target["kind"][0] == "bin");
        let owns_directory = is_library || !root().join(main).with_file_name("lib.rs").exists();
        let owns = |path: &Path| path == main || owns_directory && path.starts_with(main.parent().unwrap());
        for (path, text) in sources.iter().filter(|(path, _)| owns(Path::new(path))) {
            let has_tests = text.contains("#[test]") || text.contains("#[tokio::test");
            let comments = text.lines().filter(|line| line.trim_start().starts_with("//"));
            let mut openings = comments
                .filter_map(|line| Some(line.split_once("```")?.1))
                .step_by(2);
            let has_examples = openings.any(|language| ["", "rust", "no_run"].contains(&language));
            if (is_library || is_program) && has_tests && target["test"] == false
                || is_library && has_examples && target["doctest"] == false
            {
                wrong.push(path.clone());
            }
        }
    }
    report(
        "tests that never run; see `test` and `doctest` in Cargo.toml",
        &wrong,
    );
}

fn metadata() -> Value {
    let output = Command::new(env!("CARGO"))
        .args(["metadata", "--format-version", "1", "--locked"])
        // For WebAssembly, some libraries have other dependencies.
        .args(["--filter-platform", "host-tuple"])
        .current_dir(root())
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    serde_json::from_slice(&output.stdout).unwrap()
}

/// Direct dependencies (not those of tests) by package, of the whole graph.
fn dependencies() -> BTreeMap<String, BTreeSet<String>> {
    let metadata = metadata();
    let name_of: BTreeMap<&str, &str> = metadata["packages"]
        .as_array()
        .unwrap()
        .iter()
        .map(|package| (package["id"].as_str().unwrap(), package["name"].as_str().unwrap()))
        .collect();
    let mut edges: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for node in metadata["resolve"]["nodes"].as_array().unwrap() {
        let from = edges
            .entry(name_of[node["id"].as_str().unwrap()].to_owned())
            .or_default();
        for dep in node["deps"].as_array().unwrap() {
            let normal = dep["dep_kinds"]
                .as_array()
                .unwrap()
                .iter()
                .any(|kind| kind["kind"].is_null());
            if normal {
                from.insert(name_of[dep["pkg"].as_str().unwrap()].to_owned());
            }
        }
    }
    edges
}

/// Whether `from` reaches `to`, by any way.
fn reaches(edges: &BTreeMap<String, BTreeSet<String>>, from: &str, to: &str) -> bool {
    let mut seen = BTreeSet::new();
    let mut stack = vec![from];
    while let Some(one) = stack.pop() {
        if one == to {
            return true;
        }
        if one != "keelson-proto" && seen.insert(one) {
            stack.extend(edges.get(one).into_iter().flatten().map(String::as_str));
        }
    }
    false
}

#[test]
fn pure_crates_do_not_reach_the_runtime() {
    let edges = dependencies();
    let wrong: Vec<&str> = PURE
        .iter()
        .copied()
        .filter(|name| reaches(&edges, name, "tokio"))
        .collect();
    assert!(wrong.is_empty(), "these reach tokio: {wrong:?}");
    assert!(
        reaches(&edges, "keelson-base", "tokio"),
        "the check itself finds nothing"
    );
}

#[test]
fn programs_do_not_depend_on_each_other() {
    let edges = dependencies();
    for (program, _) in PROGRAMS {
        let direct = edges
            .get(*program)
            .unwrap_or_else(|| panic!("no package {program}"));
        let others: Vec<&String> = direct
            .iter()
            .filter(|name| PROGRAMS.iter().any(|(program, _)| program == name))
            .collect();
        assert!(others.is_empty(), "{program} depends on {others:?}");
    }
}

#[test]
fn only_the_api_server_depends_on_its_crates() {
    let crates_in = |directory: &str| -> Vec<String> {
        let manifests = std::fs::read_dir(root().join(directory))
            .unwrap()
            .filter_map(|entry| std::fs::read_to_string(entry.unwrap().path().join("Cargo.toml")).ok());
        manifests
            .map(|text| {
                text.split("name = \"")
                    .nth(1)
                    .unwrap()
                    .split('"')
                    .next()
                    .unwrap()
                    .to_owned()
            })
            .collect()
    };
    let (edges, private, libraries) = (dependencies(), crates_in("apiserver"), crates_in("lib"));
    assert!(
        private.iter().any(|name| name == "keelson-admission"),
        "{private:?}"
    );
    let others = libraries
        .iter()
        .map(String::as_str)
        .chain(PROGRAMS.iter().map(|(program, _)| *program));
    for user in others.filter(|name| *name != "kube-apiserver") {
        for used in &private {
            assert!(
                !reaches(&edges, user, used),
                "{user} depends on {used}: move the shared code to lib/"
            );
        }
    }
}

#[test]
fn links_in_documents_resolve() {
    let mut wrong = Vec::new();
    for (path, text) in files(".md") {
        let links = text
            .split("](")
            .skip(1)
            .filter_map(|rest| rest.split([')', '#']).next());
        let broken =
            links.filter(|link| !link.contains("://") && !root().join(&path).with_file_name(link).exists());
        wrong.extend(broken.map(|link| format!("{path}: {link}")));
    }
    report("broken links", &wrong);
}

#[test]
fn only_the_server_and_the_store_know_the_store_protocol() {
    for (path, text) in sources() {
        let outside = !["store/", "apiserver/", "proto/", "tests/"]
            .iter()
            .any(|dir| path.starts_with(dir));
        assert!(
            !(outside && text.contains("proto::etcd")),
            "{path} speaks to the store; only the API server may"
        );
    }
}
