//! The top-level modules of a crate, and which of them each file uses.

use std::collections::BTreeSet;

use proc_macro2::{Delimiter, TokenTree};

use crate::source::{File, children, group_in, is};

/// The modules that a file declares, in order.
pub fn declared(file: &File) -> Vec<String> {
    let declarations = file
        .tokens
        .windows(3)
        .filter(|item| is(&item[0], "mod") && is(&item[2], ";"));
    declarations.map(|item| item[1].to_string()).collect()
}

/// The names in the crate's root that a file refers to. `pub use crate::compat::..` keeps a released path and is no use.
pub fn used(file: &File) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    collect(&file.tokens, file.modules().len(), &mut names);
    names
}

/// `depth` is the number of `super` segments that lead from these tokens to the root.
fn collect(tokens: &[TokenTree], depth: usize, names: &mut BTreeSet<String>) {
    for (at, token) in tokens.iter().enumerate() {
        let before = |distance: usize, text: &str| at >= distance && is(&tokens[at - distance], text);
        if let TokenTree::Group(group) = token {
            collect(&children(group), depth + usize::from(before(2, "mod")), names);
        }
        let segments = tokens[at..]
            .as_chunks::<3>()
            .0
            .iter()
            .take_while(|segment| is(&segment[1], ":") && is(&segment[2], ":"));
        let length = if is(token, "crate") {
            segments.take(1).count()
        } else if segments.take_while(|segment| is(&segment[0], "super")).count() == depth {
            depth
        } else {
            0
        };
        let Some(next) = tokens.get(at + 3 * length).filter(|_| length > 0) else {
            continue;
        };
        if let Some(list) = group_in(next, Delimiter::Brace) {
            let paths = list.split(|token| is(token, ","));
            names.extend(paths.filter_map(<[_]>::first).map(ToString::to_string));
        } else if !(is(next, "compat") && before(1, "use") && before(2, "pub")) {
            names.insert(next.to_string());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_every_form_of_import() {
        let text = "use crate::a::B; use crate::{c, d::{no, E}}; // crate::no
            pub use crate::compat::No; pub(crate) fn f() { m!(super::super::f::g(super::no), \"crate::no\") }
            mod inner { use super::super::no; use super::super::super::h; }";
        let file = File::parse("one/two.rs", text).unwrap();
        assert_eq!(Vec::from_iter(used(&file)), ["a", "c", "d", "f", "h"]);
    }
}
