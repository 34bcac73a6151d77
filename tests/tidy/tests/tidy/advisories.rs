//! Each advisory in the manual names a test that exists.

use crate::{report, root};

/// Whether the text has a test function of this name, a feature of the differential test, or a transcript's commands.
fn has_test(file: &str, text: &str, name: &str) -> bool {
    match file.rsplit('.').next() {
        Some("rs") => text
            .split_once(&format!("fn {name}()"))
            .is_some_and(|(before, _)| {
                let attribute = before.lines().rev().nth(usize::from(!before.ends_with('\n')));
                attribute.is_some_and(|line| line.contains("#[test") || line.contains("#[tokio::test"))
            }),
        Some("yaml") => text.contains(&format!("name: {name},")),
        _ => name == "The transcript" && text.contains("\n$ "),
    }
}

#[test]
fn every_advisory_has_its_test() {
    let page = std::fs::read_to_string(root().join("docs/reference/advisories.md")).unwrap();
    let rows = Vec::from_iter(page.lines().filter(|line| line.starts_with("| CVE-")));
    assert!(rows.len() >= 57, "only {} advisories", rows.len());
    let lacks_test = |row: &&str| {
        let cells = Vec::from_iter(row.split('|').map(|cell| cell.trim().trim_matches('`')));
        let text = std::fs::read_to_string(root().join(cells[3])).unwrap_or_default();
        !has_test(cells[3], &text, cells[4])
    };
    report(
        "advisories without a test",
        &Vec::from_iter(rows.into_iter().filter(lacks_test).map(str::to_owned)),
    );
}
