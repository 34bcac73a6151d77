//! The other ways to read a path: as ingress-nginx reads a rule, and as some backends read a request.

use std::sync::Arc;

use percent_encoding::percent_decode_str;

use super::expression::{Expression, literal_prefix};

/// A rule's path as ingress-nginx reads it.
pub struct Reading {
    /// Without the final slash of a prefix.
    text: Box<[u8]>,
    kind: Kind,
    /// Unless it is a literal, or the rule has the expression already.
    expression: Option<Arc<Expression>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Exact,
    Segments,
    /// Any path that starts with the text.
    Start,
    /// The rule is an expression for us too.
    Expression,
}

/// Which Ingresses of a host use expressions. In ingress-nginx, one turns all paths of the host into expressions.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum ExpressionUse {
    #[default]
    None,
    /// They may widen a protection, but never an open rule.
    OtherNamespace,
    OwnNamespace,
}

/// Whether `path` would be more than text as an expression. Dots and a final `/*` are too common to compile.
pub(crate) fn needs_compiling(path: &str) -> bool {
    let mut pieces = path.strip_suffix("/*").unwrap_or(path).split('.');
    pieces.any(|piece| literal_prefix(piece) != piece)
}

impl Reading {
    pub(crate) fn new(path: &str, path_type: &str, expression: Option<Arc<Expression>>) -> Self {
        let (kind, text) = match path_type {
            "Exact" => (Kind::Exact, path),
            _ if path.len() <= 1 => (Kind::Start, "/"),
            "Prefix" => (Kind::Segments, path.trim_end_matches('/')),
            _ => (Kind::Start, path),
        };
        Self {
            text: percent_decode_str(text).collect(),
            kind,
            expression,
        }
    }

    pub(crate) fn of_expression(expression: &Expression) -> Self {
        Self {
            text: expression.text.as_bytes().into(),
            kind: Kind::Expression,
            expression: None,
        }
    }

    pub(crate) fn text(&self) -> &[u8] {
        &self.text
    }

    /// Whether it matches paths that the rule itself does not.
    pub(crate) fn is_wider(&self, as_expression: bool) -> bool {
        let is_directory = self.text.ends_with(b"/") || self.text.ends_with(b"/*");
        match self.kind {
            Kind::Expression => false,
            Kind::Start if matches!(&*self.text, b"/" | b"/*") => false,
            Kind::Start => as_expression || !is_directory,
            Kind::Exact | Kind::Segments => as_expression,
        }
    }

    /// The greater value wins. A prefix counts with the slash that follows it in `path`.
    pub(crate) fn rank(&self, path: &[u8]) -> (usize, &[u8]) {
        let has_slash = self.kind == Kind::Segments && path.get(self.text.len()) == Some(&b'/');
        (self.text.len() + usize::from(has_slash), &self.text)
    }

    /// `spend` is given the steps of an expression beforehand, and returns false to refuse them.
    pub(crate) fn matches(
        &self,
        path: &[u8],
        as_expression: bool,
        spend: impl FnOnce(usize) -> bool,
    ) -> bool {
        let literal = self.text.strip_suffix(b"/*").unwrap_or(&self.text);
        match (&self.expression, self.kind) {
            (_, Kind::Start) if path.starts_with(&self.text) => true,
            _ if !as_expression || self.kind == Kind::Expression => false,
            (Some(expression), _) => spend(expression.cost(path)) && expression.is_match(path),
            (None, _) => path
                .get(..literal.len())
                .is_some_and(|start| start.eq_ignore_ascii_case(literal)),
        }
    }
}

/// What backends may take a normalized path for: some end a segment at `\` or `;`, and some drop what follows a `;`.
pub(crate) fn backend_spellings(path: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    let separators: &[&[u8]] = match path.iter().any(|byte| matches!(byte, b';' | b'\\')) {
        true => &[b"/", b"/\\", b"/\\;"],
        false => &[],
    };
    separators.iter().map(move |separators| {
        let segments = path.split(|byte| separators.contains(byte));
        let names = segments.filter_map(|segment| segment.split(|byte| *byte == b';').next());
        let mut spelling = Vec::from_iter(names).join(&b'/');
        spelling.dedup_by(|a, b| (*a, *b) == (b'/', b'/'));
        spelling
    })
}
