//! Path expressions with bounded memory and matching time.
//!
//! An expression is an NFA that is simulated with scratch space for one match. Unlike a lazy DFA it has no cache that grows
//! with traffic, and the cost of a match is known beforehand.

use std::collections::HashMap;
use std::sync::Arc;

use regex_automata::nfa::thompson::{self, pikevm::PikeVM};
use regex_automata::util::syntax;
use regex_syntax::hir::{Class, Hir, HirKind, Look};

use super::quota::{self, Exceeded};
use crate::limits::namespace::{EXPRESSION_BYTES, EXPRESSIONS};
use crate::limits::{EXPRESSION_BYTES_MAX, EXPRESSION_GROUPS_MAX, EXPRESSION_TEXT_BYTES_MAX};

const METACHARACTERS: &str = r"\.+*?()|[]{}^$";

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ExpressionError {
    #[error("{0}")]
    Syntax(String),
    #[error("the Unicode flag is not supported")]
    Unicode,
    #[error(
        "an expression may have {EXPRESSION_TEXT_BYTES_MAX} bytes, {EXPRESSION_GROUPS_MAX} groups and \
         {EXPRESSION_BYTES_MAX} bytes when compiled"
    )]
    TooLarge,
    #[error(transparent)]
    Quota(#[from] Exceeded),
}

/// Case-insensitive and anchored at the start, as in ingress-nginx.
#[derive(Debug)]
pub struct Expression {
    /// Decides the precedence.
    pub text: String,
    /// What every matching path starts with, ignoring case.
    prefix: Vec<u8>,
    /// `None` if the prefix is all there is to match.
    program: Option<PikeVM>,
}

/// The text before the first metacharacter.
pub fn literal_prefix(text: &str) -> &str {
    text.split(|c| METACHARACTERS.contains(c))
        .next()
        .unwrap_or_default()
}

impl Expression {
    pub fn literal(text: &str, prefix: &str) -> Arc<Self> {
        Arc::new(Self {
            text: text.to_owned(),
            prefix: prefix.into(),
            program: None,
        })
    }

    fn compile(text: &str) -> Result<Self, ExpressionError> {
        if text.len() > EXPRESSION_TEXT_BYTES_MAX {
            return Err(ExpressionError::TooLarge);
        }
        // Folding the case of Unicode classes takes milliseconds each, before any size limit applies.
        let sets_unicode = |rest: &str| {
            rest.chars()
                .take_while(char::is_ascii_alphabetic)
                .any(|c| c == 'u')
        };
        if text.split("(?").skip(1).any(sets_unicode) {
            return Err(ExpressionError::Unicode);
        }
        let syntax = syntax::Config::new()
            .case_insensitive(true)
            .unicode(false)
            .utf8(false)
            .dot_matches_new_line(true);
        let tree = syntax::parse_with(&format!("^{text}"), &syntax).map_err(|error| {
            // The lines before the last one repeat the expression.
            let message = error.to_string();
            let cause = message.lines().last().unwrap_or_default();
            ExpressionError::Syntax(cause.trim_start_matches("error: ").to_owned())
        })?;
        if tree.properties().explicit_captures_len() > EXPRESSION_GROUPS_MAX {
            return Err(ExpressionError::TooLarge);
        }
        let config = thompson::Config::new()
            .utf8(false)
            .nfa_size_limit(Some(EXPRESSION_BYTES_MAX));
        let program = thompson::Compiler::new()
            .configure(config)
            .build_from_hir(&tree)
            .and_then(PikeVM::new_from_nfa)
            .map_err(|_| ExpressionError::TooLarge)?;
        Ok(Self {
            text: text.to_owned(),
            prefix: required_prefix(&tree),
            program: Some(program),
        })
    }

    fn has_prefix(&self, path: &[u8]) -> bool {
        path.get(..self.prefix.len())
            .is_some_and(|start| start.eq_ignore_ascii_case(&self.prefix))
    }

    /// An upper bound of the steps that matching `path` takes.
    pub fn cost(&self, path: &[u8]) -> usize {
        let nfa = self.program.as_ref().map(PikeVM::get_nfa);
        nfa.filter(|_| self.has_prefix(path)).map_or(0, |nfa| {
            nfa.states().len() * (path.len() + nfa.group_info().slot_len())
        })
    }

    pub fn is_match(&self, path: &[u8]) -> bool {
        let accepts = |program: &PikeVM| program.is_match(&mut program.create_cache(), path);
        self.has_prefix(path) && self.program.as_ref().is_none_or(accepts)
    }

    /// The text of each group in `path`, starting with group 1. A group that took no part is empty.
    pub fn groups<'a>(&self, path: &'a [u8]) -> Vec<&'a [u8]> {
        let Some(program) = &self.program else {
            return Vec::new();
        };
        let mut captures = program.create_captures();
        program.captures(&mut program.create_cache(), path, &mut captures);
        let text = |span: Option<regex_automata::Span>| span.map_or(&[][..], |span| &path[span.range()]);
        captures.iter().skip(1).map(text).collect()
    }
}

fn required_prefix(tree: &Hir) -> Vec<u8> {
    let mut prefix = Vec::new();
    let HirKind::Concat(parts) = tree.kind() else {
        return prefix;
    };
    if parts.first().map(Hir::kind) != Some(&HirKind::Look(Look::Start)) {
        return prefix;
    }
    for part in &parts[1..] {
        match part.kind() {
            HirKind::Literal(literal) => prefix.extend(literal.0.iter()),
            // Ignoring case turns a letter into a class of its two forms.
            HirKind::Class(Class::Bytes(class)) => match class.ranges() {
                [upper, lower]
                    if upper.len() == 1
                        && lower.len() == 1
                        && upper.start().eq_ignore_ascii_case(&lower.start()) =>
                {
                    prefix.push(lower.start());
                }
                _ => break,
            },
            _ => break,
        }
    }
    prefix
}

type Compiled = Result<Arc<Expression>, ExpressionError>;

/// Compiles the expressions of a namespace's successive versions. One is compiled again only after a version did without it.
#[derive(Default)]
pub struct Expressions {
    current: Share,
    previous: Share,
}

#[derive(Default)]
struct Share {
    compiled: HashMap<String, Compiled>,
    bytes: usize,
}

impl Expressions {
    pub fn get(&mut self, text: &str, limit_factor: usize) -> Compiled {
        if literal_prefix(text) == text {
            return Ok(Expression::literal(text, text));
        }
        let share = &mut self.current;
        if let Some(compiled) = share.compiled.get(text) {
            return compiled.clone();
        }
        quota::check(
            share.compiled.len() + 1,
            EXPRESSIONS * limit_factor,
            "expressions",
        )?;
        let bytes_max = EXPRESSION_BYTES * limit_factor;
        quota::check(
            share.bytes + EXPRESSION_BYTES_MAX,
            bytes_max,
            "bytes of compiled expressions",
        )?;
        let kept = self.previous.compiled.remove(text);
        let compiled = kept.unwrap_or_else(|| Expression::compile(text).map(Arc::new));
        share.bytes += match compiled.as_ref().map(|expression| &expression.program) {
            Ok(Some(program)) => program.get_nfa().memory_usage(),
            // It took as long as the largest expression.
            Err(ExpressionError::TooLarge) => EXPRESSION_BYTES_MAX,
            _ => text.len(),
        };
        share.compiled.insert(text.to_owned(), compiled.clone());
        compiled
    }

    /// Called when a version is complete.
    pub fn forget_unused(&mut self) {
        self.previous = std::mem::take(&mut self.current);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_shortcut_does_not_change_matches() {
        for (text, path, expected) in [
            ("/api(/|$)(.*)", "/API/x", true),
            ("/api(/|$)(.*)", "/apix", false),
            ("/ab?c", "/ac", true),
            ("/a|/b", "/b", true),
            ("/[ab]c", "/bc", true),
            ("/(?-i)a.", "/Ax", false),
            ("/é.", "/éx", true),
        ] {
            let expression = Expression::compile(text).unwrap();
            assert_eq!(expression.is_match(path.as_bytes()), expected, "{text} {path}");
        }
        assert_eq!(Expression::compile("/api/.*").unwrap().cost(b"/other"), 0);
    }

    #[test]
    fn refuses_expensive_expressions() {
        for text in ["/(a{1000}){1000}", &"(a)".repeat(33), &".".repeat(5000)] {
            assert_eq!(Expression::compile(text).unwrap_err(), ExpressionError::TooLarge);
        }
        assert_eq!(
            Expression::compile(r"/(?iu)\pL").unwrap_err(),
            ExpressionError::Unicode
        );
    }

    #[test]
    fn keeps_an_expression_while_tables_use_it() {
        let mut expressions = Expressions::default();
        let first = expressions.get("/a.*", 1).unwrap();
        expressions.forget_unused();
        assert!(Arc::ptr_eq(&first, &expressions.get("/a.*", 1).unwrap()));
        expressions.forget_unused();
        expressions.forget_unused();
        assert_eq!(Arc::strong_count(&first), 1);
    }
}
