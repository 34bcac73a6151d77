//! The committed list of public Rust items is current, and keeps what the releases promised.

use std::collections::BTreeSet;

use keelson_tidy::public::{self, Surface};

use crate::{report, root};

const CURRENT: &str = "current.txt";

/// One test, because reading the source takes most of its time.
#[test]
fn public_items_are_listed_and_compatible() {
    let (surface, directory) = (public::read(&root()).unwrap(), root().join("tests/tidy/public"));
    let text = surface.to_string();
    if std::env::var_os("UPDATE").is_some_and(|value| value == "1") {
        std::fs::write(directory.join(CURRENT), &text).unwrap();
    }

    let files = std::fs::read_dir(&directory)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let releases = Vec::from_iter(files.filter(|path| !path.ends_with(CURRENT)));
    assert!(!releases.is_empty(), "no release is recorded");
    for release in releases {
        let released = Surface::parse(&std::fs::read_to_string(&release).unwrap());
        let what = format!("breaks of release {}", release.file_stem().unwrap().display());
        report(&what, &surface.breaks(&released));
    }

    let listed = std::fs::read_to_string(directory.join(CURRENT)).unwrap();
    let (listed, actual) = (
        BTreeSet::from_iter(listed.lines()),
        BTreeSet::from_iter(text.lines()),
    );
    let changes = listed
        .symmetric_difference(&actual)
        .map(|line| format!("{} {line}", if actual.contains(line) { '+' } else { '-' }));
    report(
        "the public items changed; if that is intended, run `UPDATE=1 cargo test -p keelson-tidy public`",
        &Vec::from_iter(changes),
    );
}
