//! Builds the tree of operands that binary and conditional operators join.

use std::collections::VecDeque;

use super::{build, call, checked};
use crate::ast::{Expr, Node};
use crate::issue::Issue;
use crate::lexer::{Token, Word};

/// Binary operators from the loosest to the tightest.
const LEVELS: &[&[&str]] = &[
    &["||"],
    &["&&"],
    &["==", "!=", "<=", ">=", "<", ">", "in"],
    &["+", "-"],
    &["*", "/", "%"],
];

/// Operands in their order, and the operators between them with their positions.
#[derive(Default)]
pub(super) struct Chain {
    operands: VecDeque<Expr>,
    operators: VecDeque<(usize, &'static str)>,
    lacks_colon: bool,
}

impl Chain {
    pub(super) fn push(&mut self, operand: Expr) {
        self.operands.push_back(operand);
    }

    /// Adds the word if it is an operator that may follow. An operand must be pushed after it.
    pub(super) fn continues_with(&mut self, word: &Word) -> bool {
        let Token::Sign(sign) = word.token else {
            return false;
        };
        match (sign, self.lacks_colon) {
            ("?", false) | (":", true) => self.lacks_colon = !self.lacks_colon,
            _ if LEVELS.iter().any(|level| level.contains(&sign)) => {}
            _ => return false,
        }
        self.operators.push_back((word.at, sign));
        true
    }

    /// Whether the last `?` has no `:` yet.
    pub(super) fn lacks_colon(&self) -> bool {
        self.lacks_colon
    }

    pub(super) fn into_tree(mut self) -> Result<Expr, Issue> {
        let (mut branches, mut last) = (Vec::new(), self.binary(0)?);
        while let Some((at, _)) = self.take(&["?"]) {
            branches.push((at, last, self.binary(0)?));
            self.take(&[":"]);
            last = self.binary(0)?;
        }
        branches.into_iter().try_rfold(last, |no, (at, condition, yes)| {
            build(at, Node::Conditional(Box::new([condition, yes, no])))
        })
    }

    fn take(&mut self, signs: &[&str]) -> Option<(usize, &'static str)> {
        self.operators.front().filter(|(_, sign)| signs.contains(sign))?;
        self.operators.pop_front()
    }

    fn binary(&mut self, level: usize) -> Result<Expr, Issue> {
        let Some(signs) = LEVELS.get(level) else {
            return Ok(self
                .operands
                .pop_front()
                .expect("an operand follows each operator"));
        };
        let mut left = self.binary(level + 1)?;
        while let Some((at, sign)) = self.take(signs) {
            let mut parts = vec![left, self.binary(level + 1)?];
            // Any number of parts of `||` or `&&` are one node.
            while matches!(sign, "||" | "&&") && self.take(signs).is_some() {
                parts.push(self.binary(level + 1)?);
            }
            left = match sign {
                "||" => build(at, Node::Any(parts)),
                "&&" => build(at, Node::All(parts)),
                "in" => checked(call(at, "@in", parts, false)),
                _ => checked(call(at, &format!("_{sign}_"), parts, false)),
            }?;
        }
        Ok(left)
    }
}
