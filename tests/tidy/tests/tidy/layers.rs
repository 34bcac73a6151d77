//! In every program, a top-level module uses only the modules that `lib.rs` declares after it, so they form no cycle.

use std::collections::{BTreeMap, BTreeSet};

use keelson_tidy::source::{self, File, compact, is, walk};
use keelson_tidy::{PROGRAMS, imports};

use crate::{report, root};

fn sources(directory: &str) -> Vec<File> {
    source::read(&root().join(directory).join("src")).unwrap()
}

fn layers(files: &[File]) -> Vec<String> {
    imports::declared(files.iter().find(|file| file.path == "lib.rs").unwrap())
}

/// kubeadm's crates from the top. Each imports the layers of those after it into its root.
const KUBEADM: [&str; 3] = ["deploy/kubeadm", "deploy/kubeadm/host", "deploy/kubeadm/model"];

#[test]
fn modules_use_only_lower_layers() {
    let mut upward = Vec::new();
    for directory in PROGRAMS
        .iter()
        .map(|program| program.1)
        .chain(KUBEADM[1..].iter().copied())
    {
        let files = sources(directory);
        let mut layers = layers(&files);
        for lower in KUBEADM.iter().skip_while(|name| **name != directory).skip(1) {
            layers.extend(self::layers(&sources(lower)));
        }
        // A name that is no module, such as an alias from `compat`, ranks above all.
        let rank = |module: &str| layers.iter().position(|name| name == module);
        for file in files.iter().filter(|file| file.modules()[0] != "compat") {
            let wrong = imports::used(file)
                .into_iter()
                .filter(|used| rank(used) < rank(file.modules()[0]));
            upward.extend(wrong.map(|used| format!("{directory}/src/{} uses crate::{used}", file.path)));
        }
    }
    report("imports from a higher layer", &upward);
}

#[test]
fn api_server_layers_follow_the_request_path() {
    let declared = layers(&sources("apiserver"));
    let path = ["server", "filters", "handlers", "registry", "cache", "storage"];
    assert!(
        path.map(|layer| declared.iter().position(|name| name == layer).unwrap())
            .is_sorted()
    );
}

#[test]
fn ingress_parts_are_separate() {
    let mut wrong = Vec::new();
    for file in sources("addons/ingress") {
        let forbidden: &[&str] = match file.modules()[0] {
            "controller" | "acme" => &["proxy"],
            "proxy" => &["watches", "cache", "gateway"],
            "gateway" => &["ingress"],
            _ => &[],
        };
        let used = imports::used(&file)
            .into_iter()
            .filter(|used| forbidden.contains(&used.as_str()));
        wrong.extend(used.map(|used| format!("{} uses crate::{used}", file.path)));
    }
    report("imports across the parts of the ingress", &wrong);
}

#[test]
fn ingress_parts_have_no_cycle() {
    for part in ["routing", "ingress", "gateway", "proxy", "proxy/pipeline"] {
        let mut uses = BTreeMap::<String, BTreeSet<String>>::new();
        for file in source::read(&root().join("addons/ingress/src").join(part)).unwrap() {
            // With the part as the root, `imports` lists a file's siblings.
            let text = proc_macro2::TokenStream::from_iter(file.tokens.clone()).to_string();
            let text = text
                .replace("crate ::", "outer ::")
                .replace(&format!("outer :: {} ::", part.replace('/', " :: ")), "crate ::");
            let mut used = imports::used(&File::parse(&file.path, &text).unwrap());
            used.remove(file.modules()[0]);
            uses.entry(file.modules()[0].to_owned())
                .or_default()
                .append(&mut used);
        }
        assert!(uses.values().any(|used| !used.is_empty()));
        while let Some(leaf) = uses.keys().find(|name| uses[*name].is_empty()).cloned() {
            uses.remove(&leaf);
            uses.values_mut().for_each(|used| _ = used.remove(&leaf));
        }
        assert!(
            uses.is_empty(),
            "{part} has a cycle, or imports through its mod.rs: {uses:?}"
        );
    }
}

/// Counts the types `Result<_, String>`.
fn string_errors(file: &File) -> usize {
    let mut count = 0;
    walk(&file.tokens, &mut |tokens| {
        for at in (0..tokens.len()).filter(|at| is(&tokens[*at], "Result")) {
            let mut depth = 0;
            let end = (at + 1..tokens.len()).find(|end| {
                let closes = is(&tokens[*end], ">") && !is(&tokens[end - 1], "-");
                depth += i32::from(is(&tokens[*end], "<")) - i32::from(closes);
                depth == 0
            });
            count += usize::from(end.is_some_and(|end| compact(&tokens[at..=end]).ends_with(",String>")));
        }
    });
    count
}

#[test]
fn counts_only_strings_in_the_error_position() {
    let text = "fn f(a: Result<Vec<u8>, String>, b: Result<Map<u8, String>, E>) -> io::Result<String> { Result::Ok }";
    assert_eq!(string_errors(&File::parse("f.rs", text).unwrap()), 1);
}

#[test]
fn kubelet_and_kubeadm_errors_are_types() {
    let mut wrong = Vec::new();
    for directory in KUBEADM.into_iter().chain(["kubelet"]) {
        let own = sources(directory)
            .into_iter()
            .filter(|file| file.modules()[0] != "compat");
        wrong.extend(
            own.filter(|file| string_errors(file) > 0)
                .map(|file| format!("{directory}/src/{}", file.path)),
        );
    }
    report("files with Result<_, String>", &wrong);
}
