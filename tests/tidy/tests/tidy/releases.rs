//! The flags, configuration fields, routes and metric names of every release still exist.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use keelson_tidy::{PROGRAMS, SHARED, flags, names, source};

use crate::{report, root};

/// The recorded lines of all releases, as kind, program and the whole line after the kind.
fn recorded() -> BTreeSet<(String, String, String)> {
    let mut lines = BTreeSet::new();
    for entry in std::fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("releases")).unwrap() {
        for line in std::fs::read_to_string(entry.unwrap().path()).unwrap().lines() {
            let (kind, rest) = line.split_once(' ').unwrap();
            lines.insert((kind.into(), rest.split(' ').next().unwrap().into(), rest.into()));
        }
    }
    lines
}

#[test]
fn released_commands_and_flags_exist() {
    let built = Path::new(env!("CARGO_BIN_EXE_record-release")).with_file_name("");
    let bin_dir = std::env::var_os("KEELSON_BIN").map_or(built, Into::into);
    let listed = PROGRAMS
        .iter()
        .flat_map(|(program, _)| flags::listed(&bin_dir, program).unwrap());
    let listed: BTreeSet<String> = listed.collect();
    let released = recorded().into_iter().filter(|(kind, ..)| kind == "command");
    let (kept, removed): (Vec<_>, Vec<_>) = released
        .map(|(.., line)| line)
        .partition(|line| listed.contains(line));
    report("removed commands and flags", &removed);
    assert!(kept.len() > 500, "only {} flags are recorded", kept.len());
}

#[test]
fn released_settings_routes_and_metrics_exist() {
    let known: BTreeMap<&str, BTreeSet<String>> = PROGRAMS
        .iter()
        .chain([&(SHARED, SHARED)])
        .map(|(program, directory)| {
            (
                *program,
                names::known(&source::read(&root().join(directory)).unwrap()),
            )
        })
        .collect();
    let released = recorded().into_iter().filter(|(kind, ..)| kind != "command");
    let (kept, removed): (Vec<_>, Vec<_>) = released.partition(|(_, program, line)| {
        let name = &line[program.len() + 1..];
        known[program.as_str()].contains(name) || known[SHARED].contains(name)
    });
    report(
        "removed names",
        &Vec::from_iter(removed.iter().map(|(kind, _, line)| format!("{kind} {line}"))),
    );
    assert!(kept.len() > 500, "only {} names are recorded", kept.len());
}
