//! Charges for parsing a pattern before it is parsed. A few characters can stand for a class of a million code points.

use std::convert::Infallible;

use regex_syntax::ast::{self, Ast, ClassSetItem, Flag, Flags, Visitor};

use crate::budget::{Budget, EvaluateError};

/// The work and the memory of one byte of a pattern, through all stages of parsing.
const BYTE_WORK: usize = 400;
const BYTE_MEMORY: usize = 400;
/// The work of looking up a Unicode class, which has up to 800 ranges.
const UNICODE_CLASS_WORK: usize = 100_000;
/// Ignoring case visits every code point of a class.
const FOLD_WORK: usize = 8;
const CODE_POINTS: usize = char::MAX as usize;

/// Charges for reading Go's syntax.
pub(super) fn charge_syntax(source: &str, budget: &mut Budget) -> Result<(), EvaluateError> {
    budget.reserve(source.len().saturating_mul(BYTE_MEMORY))?;
    let count = |text: &str| source.matches(text).count();
    // Each `[:` starts a search for the end of a POSIX class.
    budget.skim(count("[:").saturating_mul(source.len()))?;
    budget.work(source.len() * BYTE_WORK + (count(r"\p") + count(r"\P")) * UNICODE_CLASS_WORK)
}

/// Charges for expanding the classes of a parsed pattern.
pub(super) fn charge_classes(tree: &Ast, budget: &mut Budget) -> Result<(), EvaluateError> {
    let Ok(classes) = ast::visit(tree, Classes::default());
    let folded = if classes.ignores_case {
        classes.code_points
    } else {
        0
    };
    budget.work(classes.unicode * UNICODE_CLASS_WORK + folded.saturating_mul(FOLD_WORK))
}

#[derive(Default)]
struct Classes {
    ignores_case: bool,
    /// Uses of `\w` and the like, which are Unicode classes in the syntax of the `regex` crate.
    unicode: usize,
    /// An upper bound on the members of the classes, without the effect of an outermost negation.
    code_points: usize,
}

impl Classes {
    fn note(&mut self, flags: Option<&Flags>) {
        self.ignores_case |= flags.and_then(|flags| flags.flag_state(Flag::CaseInsensitive)) == Some(true);
    }
}

impl Visitor for Classes {
    type Output = Self;
    type Err = Infallible;

    fn finish(self) -> Result<Self, Infallible> {
        Ok(self)
    }

    fn visit_pre(&mut self, node: &Ast) -> Result<(), Infallible> {
        match node {
            Ast::Flags(set) => self.note(Some(&set.flags)),
            Ast::Group(group) => self.note(group.flags()),
            Ast::ClassPerl(_) => self.unicode += 1,
            Ast::ClassUnicode(_) => self.code_points += CODE_POINTS,
            _ => {}
        }
        Ok(())
    }

    fn visit_class_set_item_pre(&mut self, item: &ClassSetItem) -> Result<(), Infallible> {
        self.unicode += usize::from(matches!(item, ClassSetItem::Perl(_)));
        self.code_points += match item {
            ClassSetItem::Range(range) => (range.end.c as usize).saturating_sub(range.start.c as usize),
            ClassSetItem::Bracketed(inner) if inner.negated => CODE_POINTS,
            ClassSetItem::Ascii(class) if class.negated => CODE_POINTS,
            ClassSetItem::Unicode(_) | ClassSetItem::Perl(_) => CODE_POINTS,
            _ => 0,
        };
        Ok(())
    }
}
