//! Tests that every setting has a class, and that the reference shows the table.

use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use super::*;
use crate::io::files;
use crate::model::addons::{self, optional};
use crate::model::configuration;
use crate::render::units;

const PAGE: &str = "docs/reference/setting-classes.md";
const PAGE_HEAD: &str = "\
<!-- Generated from deploy/kubeadm/model/src/render/risks/classes.toml by the tests of kubeadm-model, with UPDATE=1. -->
# Classes of settings

Before anything restarts, kubeadm judges each changed setting
[by its class](../tasks/configure.md#what-kubeadm-checks-first).
A setting that is not listed here cannot break a running cluster.
A flag of the kubelet or of kube-proxy is listed under its field.
The values in parentheses pass without the warning, as does leaving that setting out.
";

fn in_repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..").join(path)
}

fn read(path: &str) -> String {
    files::read(&in_repository(path)).unwrap()
}

/// The names in the first column of a page's tables, and their aliases.
fn listed(page: &str) -> Vec<String> {
    let cells = page.lines().filter_map(|line| line.strip_prefix("| `"));
    let cells = cells.map(|cell| cell.trim_start_matches("-v, ").trim_start_matches("-V, "));
    let names = cells.chain(page.split("[alias: ").skip(1));
    names
        .filter_map(|cell| cell.split([' ', '`', '[', ']']).next())
        .map(str::to_owned)
        .collect()
}

/// The flags in a program's reference, which is generated from its help, without those of its subcommands.
fn flags_of(program: &str) -> Vec<String> {
    let page = read(&format!("docs/reference/{program}.md"));
    let mut flags = listed(page.split("\n## ").next().unwrap());
    flags.retain(|name| name.starts_with("--"));
    flags
}

fn without_class(program: &str, names: &[String]) -> Vec<String> {
    assert!(!names.is_empty(), "{program}");
    let lacks = |name: &&String| find(program, listed_name(program, name)).is_none();
    names
        .iter()
        .filter(lacks)
        .map(|name| format!("{program} {name}"))
        .collect()
}

#[test]
fn every_flag_has_a_class() {
    let mut programs = Vec::from(units::CONTROL_PLANE);
    programs.push("kubelet");
    programs.extend(addons::ALL.map(|addon| addon.unit));
    programs.extend(optional::ALL.map(|addon| addon.unit));
    let missing = programs
        .into_iter()
        .flat_map(|program| without_class(program, &flags_of(program)));
    assert_eq!(Vec::from_iter(missing), Vec::<String>::new());
}

fn leaves(path: &str, value: &Value) -> Vec<String> {
    match value.as_object().filter(|fields| !fields.is_empty()) {
        Some(fields) => fields
            .iter()
            .flat_map(|(key, field)| leaves(format!("{path}.{key}").trim_start_matches('.'), field))
            .collect(),
        None => vec![path.to_owned()],
    }
}

#[test]
fn every_field_of_kubeadm_has_a_class() {
    let file = configuration::Configuration::default();
    let keelson = configuration::KeelsonConfiguration::default();
    let documents = [
        json!(file.init),
        json!(file.join),
        json!(file.cluster),
        json!(keelson),
    ];
    let mut fields = Vec::from_iter(documents.iter().flat_map(|document| leaves("", document)));
    // Later fields are not written while they are unset, but the error about an unknown one names them.
    let error = serde_json::from_value::<configuration::KeelsonConfiguration>(json!({"?": 0})).unwrap_err();
    let error = error.to_string();
    let named = Vec::from_iter(error.split('`').skip(3).step_by(2));
    assert!(named.contains(&"addons"), "{error}");
    let unwritten = named.into_iter().filter(|name| documents[3].get(*name).is_none());
    fields.extend(unwritten.map(str::to_owned));
    assert_eq!(without_class("kubeadm", &fields), Vec::<String>::new());
}

#[test]
fn every_field_of_the_kubelet_has_a_class() {
    let page = read("docs/reference/node.md");
    let mut fields = listed(page.split_once("## KubeletConfiguration fields").unwrap().1);
    let upstream = read("kubelet/src/settings/file/upstream_fields.txt");
    let is_setting = |line: &&str| !line.starts_with('#') && !matches!(*line, "" | "apiVersion" | "kind");
    fields.extend(upstream.lines().filter(is_setting).map(str::to_owned));
    assert_eq!(without_class("kubelet", &fields), Vec::<String>::new());
}

/// Programs do not depend on each other, so the implemented fields are read from the declaration of each file.
#[test]
fn every_field_of_the_proxy_and_the_scheduler_has_a_class() {
    for (program, source) in [
        ("kube-proxy", "kube-proxy/src/config.rs"),
        ("kube-scheduler", "scheduler/src/config/mod.rs"),
    ] {
        let mut unimplemented = listed(&read(&format!("docs/reference/{program}.md")));
        // The arguments of plugins lie within `profiles`.
        unimplemented.retain(|name| !name.starts_with('-') && !name.starts_with("args."));
        assert_eq!(without_class(program, &unimplemented), Vec::<String>::new());
        let rows = TABLE
            .rows
            .iter()
            .filter(|row| row.of.split_whitespace().any(|name| name == program));
        let sections = rows
            .flat_map(Row::entries)
            .filter_map(|entry| entry.name.split('.').next());
        let mut known = Vec::from_iter(sections.map(str::to_lowercase));
        known.extend(["apiversion", "kind", "warnings"].map(str::to_owned));
        let source = read(source);
        let body = source
            .split_once("struct File {")
            .unwrap()
            .1
            .split_once("\n}")
            .unwrap()
            .0;
        for (head, _) in body.lines().filter_map(|line| line.split_once(": ")) {
            let field = head.rsplit(' ').next().unwrap().replace('_', "");
            assert!(
                head.trim().starts_with("//") || known.contains(&field),
                "{program} {field}"
            );
        }
    }
}

#[test]
fn each_row_says_what_its_class_needs_and_no_setting_has_two() {
    let mut seen = std::collections::BTreeSet::new();
    for row in &TABLE.rows {
        let (has_reason, has_risk) = (row.why.is_some(), row.risk.is_some());
        let is_complete = match row.class {
            Class::Harmless => !has_reason && !has_risk,
            Class::Compared => has_reason,
            Class::Tried => !has_reason,
            Class::Fixed => has_reason && !has_risk,
            Class::Unforeseen => !has_reason && has_risk,
        };
        for entry in row.entries() {
            assert!(is_complete, "{} {}", row.of, entry.name);
            for program in row.of.split_whitespace() {
                assert!(seen.insert((program, entry.name)), "{program} {}", entry.name);
            }
        }
    }
}

fn page_row(row: &'static Row) -> String {
    let settings = row
        .entries()
        .map(|entry| match entry.safe.filter(|_| row.risk.is_some()) {
            Some("") => format!("`{}` (unset)", entry.name),
            Some(safe) => format!("`{}` ({})", entry.name, safe.replace('|', ", ")),
            None => format!("`{}`", entry.name),
        });
    let reason = if row.class == Class::Fixed {
        "Refused, because"
    } else {
        "Compared with"
    };
    let notes = [
        (reason, &row.why),
        ("Warning:", &row.risk),
        ("To go back,", &row.back),
    ];
    let notes = notes
        .into_iter()
        .filter_map(|(head, text)| Some(format!("{head} {}.", text.as_ref()?)));
    let on_return = row
        .both_ways
        .then(|| "The return to those values warns too.".to_owned());
    format!(
        "| {} | {} | {} |\n",
        Vec::from_iter(row.of.split_whitespace()).join(", "),
        Vec::from_iter(settings).join(", "),
        Vec::from_iter(notes.chain(on_return)).join(" ")
    )
}

#[test]
fn the_reference_shows_the_table() {
    let mut page = PAGE_HEAD.to_owned();
    for (class, title) in [
        (Class::Fixed, "Fixed for the cluster's life"),
        (Class::Tried, "Tried on the stored data and the credentials"),
        (Class::Compared, "Compared"),
        (Class::Unforeseen, "Harm that cannot be seen beforehand"),
    ] {
        page += &format!("\n## {title}\n\n| Of | Settings | Notes |\n|---|---|---|\n");
        page.extend(TABLE.rows.iter().filter(|row| row.class == class).map(page_row));
    }
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(in_repository(PAGE), &page).unwrap();
    }
    assert!(
        read(PAGE) == page,
        "{PAGE} is out of date: run this test with UPDATE=1"
    );
}
