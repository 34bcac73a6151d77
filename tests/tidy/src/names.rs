//! The configuration fields, routes, metric names and flag aliases in a program's source.

use std::collections::BTreeSet;

use proc_macro2::{Delimiter, TokenTree};

use crate::source::{File, compact, group_in, is, string, walk};

/// Words in the paths of the files that define each kind of name.
const SETTING_FILES: &[&str] = &[
    "config",
    "settings",
    "audit/policy",
    "oidc/spec",
    "authz/abac",
    "admission/src/plugins/event_rate_limit",
    "admission/src/plugins/image_policy",
    "resource_quota/limited",
];
const ROUTE_FILES: &[&str] = &[
    "server",
    "routes",
    "health",
    "endpoints",
    "discovery/",
    "serving/src/port",
];
const METRIC_FILES: &[&str] = &["metrics", "exposition"];

/// The names that a release promises to keep, as `(kind, name)`.
pub fn published(files: &[File]) -> BTreeSet<(&'static str, String)> {
    let mut found = BTreeSet::new();
    for file in files {
        let defines = |words: &[&str]| words.iter().any(|word| file.path.contains(word));
        let mut add = |kind, names: Vec<String>| found.extend(names.into_iter().map(|name| (kind, name)));
        let strings =
            |keep: fn(&str) -> bool| Vec::from_iter(strings(file).into_iter().filter(|text| keep(text)));
        if defines(SETTING_FILES) {
            add("setting", fields(file));
            add("setting", strings(is_camel_case));
        }
        if defines(ROUTE_FILES) {
            add("route", matched_paths(file));
            add("route", strings(is_route));
        }
        if defines(METRIC_FILES) {
            add("metric", strings(is_snake_case));
        }
        add("metric", registered(file));
        add("alias", aliases(file));
    }
    found
}

/// Every name that the files still know, wherever it has moved.
pub fn known(files: &[File]) -> BTreeSet<String> {
    let names = files.iter().flat_map(|file| {
        [
            strings(file),
            fields(file),
            matched_paths(file),
            listed_paths(file),
        ]
    });
    names.flatten().collect()
}

/// Whether the text looks like a field name. `"camelCase"` is an argument of serde.
fn is_camel_case(text: &str) -> bool {
    text != "camelCase"
        && text.starts_with(char::is_lowercase)
        && text.contains(char::is_uppercase)
        && text.chars().all(char::is_alphanumeric)
}

fn is_snake_case(text: &str) -> bool {
    let allowed = |letter: char| letter.is_lowercase() || letter.is_ascii_digit() || letter == '_';
    text.starts_with(char::is_lowercase) && text.contains('_') && text.chars().all(allowed)
}

fn is_route(text: &str) -> bool {
    let is_file = ["/etc/", "/proc/", "/run/", "/var/"]
        .iter()
        .any(|root| text.starts_with(root));
    text.len() > 1 && text.starts_with('/') && !text.contains([' ', '{', '?']) && !is_file
}

/// What `find` returns for each position in the file, given the tokens from there to the end of their group.
fn search<I: IntoIterator<Item = String>>(file: &File, find: impl Fn(&[TokenTree]) -> I) -> Vec<String> {
    let mut found = Vec::new();
    walk(&file.tokens, &mut |tokens| {
        found.extend((0..tokens.len()).flat_map(|at| find(&tokens[at..])))
    });
    found
}

fn strings(file: &File) -> Vec<String> {
    search(file, |tokens| string(&tokens[0]))
}

/// The first arguments of `register(..)`.
fn registered(file: &File) -> Vec<String> {
    search(file, |tokens| {
        let arguments = group_in(
            tokens.get(1).filter(|_| is(&tokens[0], "register"))?,
            Delimiter::Parenthesis,
        )?;
        string(arguments.first()?).filter(|name| is_snake_case(name))
    })
}

/// The value of `key = "value"` at the start of `tokens`.
fn assigned(tokens: &[TokenTree], key: &str) -> Option<String> {
    match tokens {
        [name, equals, value, ..] if is(name, key) && is(equals, "=") => string(value),
        _ => None,
    }
}

fn aliases(file: &File) -> Vec<String> {
    search(file, |tokens| {
        assigned(tokens, "alias").or_else(|| assigned(tokens, "visible_alias"))
    })
}

/// Match arms on path segments: `["metrics", "probes"] if ..` gives `/metrics/probes`.
fn matched_paths(file: &File) -> Vec<String> {
    search(file, |tokens| {
        let is_pattern = match &tokens[1..] {
            [equals, arrow, ..] if is(equals, "=") => is(arrow, ">"),
            [next, ..] => is(next, "if") || is(next, "|"),
            [] => false,
        };
        let pattern = group_in(&tokens[0], Delimiter::Bracket)
            .filter(|_| is_pattern)
            .unwrap_or_default();
        let segments = pattern
            .split(|token| is(token, ","))
            .map(|segment| Vec::from_iter(segment.iter().filter_map(string)));
        let paths =
            segments
                .take_while(|choices| !choices.is_empty())
                .fold(vec![String::new()], |paths, choices| {
                    paths
                        .iter()
                        .flat_map(|path| choices.iter().map(move |choice| format!("{path}/{choice}")))
                        .collect()
                });
        paths.into_iter().filter(|path| !path.is_empty())
    })
}

/// Constant tables of path segments: `const STREAMS: [&str; 1] = ["exec"];` gives `/exec`.
fn listed_paths(file: &File) -> Vec<String> {
    let tables = file.tokens.windows(2).filter(|pair| is(&pair[0], "="));
    let entries = tables
        .filter_map(|pair| group_in(&pair[1], Delimiter::Bracket))
        .flatten();
    entries
        .filter_map(|entry| Some(format!("/{}", string(&entry)?)))
        .collect()
}

/// The serialized names of the fields of structs that serde reads.
fn fields(file: &File) -> Vec<String> {
    // A macro of the file may add the serde attributes to the structs that it is given.
    let templates = search(file, |tokens| {
        is(&tokens[0], "macro_rules").then(|| compact(&tokens[..tokens.len().min(4)]))
    });
    let template = templates.concat();
    let mut found = Vec::new();
    let mut visit = |tokens: &[TokenTree], inherited: &str| {
        let ends_item = |token: &TokenTree| is(token, ";") || group_in(token, Delimiter::Brace).is_some();
        for item in tokens.split_inclusive(ends_item) {
            let (head, body) = item.split_at(item.len() - 1);
            let attributes = format!("{inherited}{}", compact(head));
            let is_read = head.iter().any(|token| is(token, "struct")) && attributes.contains("Deserialize");
            if let Some(body) = group_in(&body[0], Delimiter::Brace).filter(|_| is_read) {
                let camel_case = attributes.contains("rename_all=\"camelCase\"");
                found.extend(
                    body.split(|token| is(token, ","))
                        .filter_map(|field| field_name(field, camel_case)),
                );
            }
        }
    };
    visit(&file.tokens, "");
    for call in file.tokens.windows(2).filter(|call| is(&call[0], "!")) {
        visit(
            &group_in(&call[1], Delimiter::Brace).unwrap_or_default(),
            &template,
        );
    }
    found
}

fn field_name(field: &[TokenTree], camel_case: bool) -> Option<String> {
    let colon = field.iter().position(|token| is(token, ":"))?;
    // The rest of a type with a comma in it, such as `std::path::PathBuf>`.
    if field.get(colon + 1).is_some_and(|next| is(next, ":")) {
        return None;
    }
    let (mut renamed, mut is_hidden) = (None, false);
    walk(&field[..colon - 1], &mut |tokens| {
        renamed = renamed
            .take()
            .or_else(|| (0..tokens.len()).find_map(|at| assigned(&tokens[at..], "rename")));
        is_hidden |= tokens
            .iter()
            .any(|token| is(token, "flatten") || is(token, "skip"));
    });
    let name = field[colon - 1].to_string().replace("r#", "");
    let capitalized =
        |word: &str| word.get(..1).unwrap_or_default().to_uppercase() + word.get(1..).unwrap_or_default();
    let name = match name.split_once('_').filter(|_| camel_case) {
        Some((first, rest)) => first.to_owned() + &rest.split('_').map(capitalized).collect::<String>(),
        None => name,
    };
    (!is_hidden).then(|| renamed.unwrap_or(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn published_in(path: &str, text: &str) -> Vec<String> {
        let files = [File::parse(path, text).unwrap()];
        let (names, known) = (published(&files), known(&files));
        assert!(names.iter().all(|(_, name)| known.contains(name)));
        names
            .iter()
            .map(|(kind, name)| format!("{kind} {name}"))
            .collect()
    }

    #[test]
    fn finds_settings_under_their_serialized_names() {
        let text = r#"
            #[derive(Deserialize)] #[serde(rename_all = "camelCase")]
            pub struct A { pub max_pods: Map<u8, x::Y>, #[serde(rename = "podCIDR")] cidr: u8, #[serde(flatten)] no: B }
            struct NotRead { no: u8 }
            macro_rules! sections { ($item:item) => { #[derive(Deserialize)] $item } }
            sections! { struct C { plain_name: u8 } }
            const IGNORED: [&str; 2] = ["oldField", "no effect"];"#;
        let expected = [
            "setting maxPods",
            "setting oldField",
            "setting plain_name",
            "setting podCIDR",
        ];
        assert_eq!(published_in("config.rs", text), expected);
    }

    #[test]
    fn finds_routes_in_strings_and_patterns() {
        let text = r#"fn f() { match p { ["a", "b"] if x => "/c", ["d" | "e", ..] => "/var/log" } let no = ["f"]; }"#;
        assert_eq!(
            published_in("routes.rs", text),
            ["route /a/b", "route /c", "route /d", "route /e"]
        );
    }

    #[test]
    fn knows_a_route_that_moved_into_a_table() {
        let files = [File::parse("routes.rs", r#"const STREAMS: [&str; 1] = ["exec"];"#).unwrap()];
        assert!(known(&files).contains("/exec"));
    }

    #[test]
    fn finds_metrics_and_aliases_but_not_those_in_tests_or_comments() {
        let text = r#"#[arg(alias = "old-flag")] fn f() { r.register("sync_total", "help_text"); } // "no_a"
            #[cfg(test)] fn g() { r.register("no_b"); }"#;
        assert_eq!(
            published_in("sync.rs", text),
            ["alias old-flag", "metric sync_total"]
        );
    }
}
