//! Rust source as tokens, without tests and comments.

use std::path::Path;

use anyhow::{Context, Result, anyhow};
use proc_macro2::{Delimiter, Group, TokenStream, TokenTree};

/// One file of product code.
#[non_exhaustive]
pub struct File {
    /// Relative to the directory that was read.
    pub path: String,
    pub tokens: Vec<TokenTree>,
}

impl File {
    pub fn parse(path: &str, text: &str) -> Result<Self> {
        let stream = text.parse().map_err(|error| anyhow!("{path}: {error}"))?;
        Ok(Self {
            path: path.to_owned(),
            tokens: product_code(stream),
        })
    }

    /// The module's path in its crate, if `path` is relative to `src`.
    pub fn modules(&self) -> Vec<&str> {
        let module = self.path.trim_end_matches(".rs").trim_end_matches("/mod");
        module.split('/').collect()
    }
}

/// The Rust files below `root`, except tests, examples and fuzz targets.
pub fn read(root: &Path) -> Result<Vec<File>> {
    const EXCLUDED: [&str; 8] = [
        "examples",
        "fuzz",
        "node_modules",
        "sim",
        "target",
        "testing",
        "testkit",
        "tests",
    ];
    let (mut files, mut directories) = (Vec::new(), vec![root.to_path_buf()]);
    while let Some(directory) = directories.pop() {
        for entry in std::fs::read_dir(&directory).with_context(|| format!("read {}", directory.display()))? {
            let path = entry?.path();
            let stem = path.file_stem().unwrap_or_default().to_string_lossy();
            if EXCLUDED.contains(&&*stem) || stem.ends_with("_tests") {
                continue;
            }
            if path.is_dir() {
                directories.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let relative = path.strip_prefix(root)?.to_string_lossy();
                files.push(File::parse(&relative, &std::fs::read_to_string(&path)?)?);
            }
        }
    }
    files.sort_by(|a, b| a.path.cmp(&b.path));
    Ok(files)
}

/// Drops documentation and the items marked `#[cfg(test)]`.
fn product_code(stream: TokenStream) -> Vec<TokenTree> {
    let mut kept: Vec<TokenTree> = Vec::new();
    let mut tokens = stream.into_iter();
    while let Some(token) = tokens.next() {
        let TokenTree::Group(group) = &token else {
            kept.push(token);
            continue;
        };
        let opening = match kept.as_slice() {
            [.., hash, bang] if is(hash, "#") && is(bang, "!") => 2,
            [.., hash] if is(hash, "#") => 1,
            _ => 0,
        };
        let attribute = if opening > 0 {
            compact(&children(group))
        } else {
            String::new()
        };
        if attribute == "cfg(test)" || attribute.starts_with("doc=") {
            kept.truncate(kept.len() - opening);
            if attribute == "cfg(test)" {
                tokens.find(|token| {
                    is(token, ";") || is(token, ",") || group_in(token, Delimiter::Brace).is_some()
                });
            }
        } else {
            let inner = product_code(group.stream()).into_iter().collect();
            kept.push(Group::new(group.delimiter(), inner).into());
        }
    }
    kept
}

/// Calls `visit` with `tokens` and with the contents of each group in them, at any depth.
pub fn walk(tokens: &[TokenTree], visit: &mut impl FnMut(&[TokenTree])) {
    visit(tokens);
    for token in tokens {
        if let TokenTree::Group(group) = token {
            walk(&children(group), visit);
        }
    }
}

/// Whether the token is this identifier or punctuation mark.
pub fn is(token: &TokenTree, text: &str) -> bool {
    match token {
        TokenTree::Ident(name) => name == text,
        TokenTree::Punct(mark) => text.len() == 1 && text.starts_with(mark.as_char()),
        _ => false,
    }
}

pub(crate) fn children(group: &Group) -> Vec<TokenTree> {
    group.stream().into_iter().collect()
}

/// The contents of the token, if it is a group with this delimiter.
pub(crate) fn group_in(token: &TokenTree, delimiter: Delimiter) -> Option<Vec<TokenTree>> {
    match token {
        TokenTree::Group(group) if group.delimiter() == delimiter => Some(children(group)),
        _ => None,
    }
}

/// The text between the quotes of a plain string literal.
pub(crate) fn string(token: &TokenTree) -> Option<String> {
    let TokenTree::Literal(literal) = token else {
        return None;
    };
    Some(
        literal
            .to_string()
            .strip_prefix('"')?
            .strip_suffix('"')?
            .to_owned(),
    )
}

/// The tokens as text without white space.
pub fn compact(tokens: &[TokenTree]) -> String {
    tokens
        .iter()
        .flat_map(|token| token.to_string().into_bytes())
        .filter(|byte| !byte.is_ascii_whitespace())
        .map(char::from)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drops_tests_and_comments() {
        let text =
            "//! a\n/// b\n#[x] fn f() { #[cfg(test)] use c; d } // e\n#[cfg(test)] mod t { g } struct H;";
        assert_eq!(
            compact(&File::parse("f.rs", text).unwrap().tokens),
            "#[x]fnf(){d}structH;"
        );
    }
}
