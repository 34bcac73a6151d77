//! Style check: each top-level module uses only modules that `lib.rs` declares after it, so layers form no cycle.

use std::path::{Path, PathBuf};

fn sources(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    entries
        .flat_map(|path| if path.is_dir() { sources(&path) } else { vec![path] })
        .collect()
}

/// The top-level modules that a file names, `depth` modules below the crate root.
fn imports(text: &str, depth: usize) -> Vec<String> {
    let code = text.lines().take_while(|line| *line != "#[cfg(test)]");
    let code = code
        .filter(|line| !line.trim_start().starts_with("//") && !line.starts_with("pub use crate::compat::"));
    let code = code
        .collect::<Vec<_>>()
        .join(" ")
        .replace(&"super::".repeat(depth), "crate::");
    let name = |path: &str| {
        path.trim_start()
            .chars()
            .take_while(|c| c.is_alphanumeric() || *c == '_')
            .collect::<String>()
    };
    let paths = code
        .split("crate::")
        .skip(1)
        .flat_map(|rest| match rest.strip_prefix('{') {
            Some(group) => group.split(';').next().unwrap().split(',').collect(),
            None => vec![rest],
        });
    paths.map(name).filter(|name| !name.is_empty()).collect()
}

#[test]
fn finds_every_form_of_import() {
    let text = "use crate::a::B;\nuse crate::{c, d::E};\n// crate::no\nsuper::super::f::g(super::no);";
    assert_eq!(imports(text, 2), ["a", "c", "d", "f"]);
}

#[test]
fn modules_use_only_lower_layers() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let lib = std::fs::read_to_string(root.join("lib.rs")).unwrap();
    let order: Vec<&str> = lib
        .lines()
        .filter_map(|line| line.split_once("mod ")?.1.strip_suffix(';'))
        .collect();
    let rank = |module: &str| order.iter().position(|name| *name == module);
    let layers = ["server", "filters", "handlers", "registry", "cache", "storage"];
    assert!(layers.map(|layer| rank(layer).unwrap()).is_sorted());

    let mut upward = Vec::new();
    for path in sources(&root) {
        let file = path.strip_prefix(&root).unwrap().to_str().unwrap();
        let modules: Vec<&str> = file
            .trim_end_matches(".rs")
            .trim_end_matches("/mod")
            .split('/')
            .collect();
        let used = imports(&std::fs::read_to_string(&path).unwrap(), modules.len());
        // A name that is no module, such as an alias from `compat`, ranks above all.
        let wrong = used.iter().filter(|used| rank(used) < rank(modules[0]));
        upward.extend(wrong.map(|used| format!("{file} uses crate::{used}")));
    }
    assert!(
        upward.is_empty(),
        "imports from a higher layer:\n{}",
        upward.join("\n")
    );
}
