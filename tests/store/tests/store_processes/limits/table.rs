//! Checks that every limit is in the documented table, with an exported metric and an existing test.

use std::collections::BTreeMap;
use std::net::TcpStream;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use regex::Regex;

use super::{get, world};

const PAGE: &str = "docs/reference/store-limits.md";
/// Where limits are named.
const NAMED: [&str; 3] = [
    "store/src/limits.rs",
    "store/mvcc/src/limits.rs",
    "store/raft/src/limits.rs",
];
/// Where tests of them may be.
const TESTED: [&str; 2] = ["store", "tests/store"];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

fn read(path: &Path) -> anyhow::Result<String> {
    std::fs::read_to_string(path).with_context(|| format!("read {}", path.display()))
}

/// All Rust below a directory as one text.
fn sources(dir: &Path, text: &mut String) -> anyhow::Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() && !path.ends_with("target") {
            sources(&path, text)?;
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            text.push_str(&read(&path)?);
        }
    }
    Ok(())
}

/// The table: metric and test of each limit.
fn table(page: &str) -> anyhow::Result<BTreeMap<String, (String, String)>> {
    let row = Regex::new(r"(?m)^\| `([A-Z_]+)` \|.*\| `([^`|]+)` \| `([a-z_0-9]+)` \|$")?;
    let rows = row.captures_iter(page).map(|row| {
        let [limit, metric, test] = row.extract().1.map(str::to_owned);
        (limit, (metric, test))
    });
    Ok(rows.collect())
}

#[test]
fn every_limit_has_a_metric_and_a_test() -> anyhow::Result<()> {
    let table = table(&read(&root().join(PAGE))?)?;
    let constant = Regex::new(r"(?m)^pub const ([A-Z_]+_MAX):")?;
    let mut limits = 0;
    for file in NAMED {
        let text = read(&root().join(file))?;
        for (_, [name]) in constant.captures_iter(&text).map(|found| found.extract()) {
            ensure!(table.contains_key(name), "{name} of {file} is not in {PAGE}");
            limits += 1;
        }
    }
    ensure!(limits > 15, "only {limits} limits were found");
    let mut text = String::new();
    for dir in TESTED {
        sources(&root().join(dir), &mut text)?;
    }
    // Some are shown for each other member.
    let world = world(3)?;
    let shown = get(&mut TcpStream::connect(world.address())?, "/metrics")?;
    for (limit, (metric, test)) in table {
        ensure!(
            shown.lines().any(|line| {
                let rest = line.strip_prefix(&metric);
                rest.is_some_and(|rest| rest.starts_with([' ', '{']))
            }),
            "{limit}: a member shows no {metric}"
        );
        let function = Regex::new(&format!(r"test\]\n *(async )?fn {test}\("))?;
        ensure!(function.is_match(&text), "{limit}: there is no test {test}");
    }
    Ok(())
}
