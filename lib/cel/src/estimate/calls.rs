//! The estimated cost and result size of each function.

use std::num::Saturating;

use super::{Count, Estimate, Estimator, NEW_LIST, ONE, UNBOUNDED, ZERO, literal_size};
use crate::ast::{Expr, Node};
use crate::functions::Candidate;
use crate::signature::Signature;
use crate::{Type, Value};

/// The cost of a call without its arguments, and the size of its result if that is known.
type Price = (Count, Option<Count>);

const TWO: Count = Saturating(2);

/// Computed in floating point because upstream's rounding is part of the result.
fn scale(size: Count, factor: f64) -> Count {
    Saturating((size.0 as f64 * factor).ceil() as u64)
}

/// The cost of reading a string once.
fn scan(size: Count) -> Count {
    scale(size, 0.1)
}

/// The cost of comparing each item of a list with every other and building a new list.
pub(super) fn pairwise(size: Count) -> Count {
    TWO * size * size + NEW_LIST + ONE
}

impl<'a> Estimator<'a> {
    /// Takes the maximum over the overloads that the call may resolve to.
    pub(super) fn call(&mut self, candidates: &[Candidate], args: &'a [Expr]) -> Estimate<'a> {
        let mut estimates = Vec::with_capacity(args.len());
        for arg in args {
            estimates.push(self.estimate(arg));
        }
        let item_size = estimates.first().and_then(|list| {
            self.element(list)
                .origin
                .size()
                .filter(|_| list.origin.size().is_some())
        });
        let call = Call {
            args,
            estimates: &estimates,
            item_size: item_size.unwrap_or(UNBOUNDED),
        };
        let mut result = Estimate::default();
        for signature in candidates.iter().map(|candidate| &candidate.function.signature) {
            let price = call
                .operator(signature)
                .or_else(|| call.string(signature))
                .or_else(|| call.list(signature));
            let (cost, size) = price.unwrap_or((ONE, None));
            result.cost = result.cost.max(cost);
            result.known_size = result.known_size.max(size);
            result.entries = match signature.name {
                "dyn" => estimates[0].entries,
                "_+_" => estimates[0].entries_with(&estimates[1]),
                _ => None,
            };
        }
        estimates.iter().for_each(|arg| result.cost += arg.cost);
        result
    }
}

struct Call<'a> {
    args: &'a [Expr],
    estimates: &'a [Estimate<'a>],
    /// The size of the first argument's items, according to the schema.
    item_size: Count,
}

impl Call<'_> {
    fn size(&self, index: usize) -> Count {
        self.estimates.get(index).map_or(ZERO, Estimate::size)
    }

    fn integer(&self, index: usize) -> Option<Count> {
        match self.args.get(index)?.node {
            Node::Literal(Value::Int(value)) => Some(Saturating(value.cast_unsigned())),
            _ => None,
        }
    }

    /// An integer literal, with a negative one as zero.
    fn count(&self, index: usize) -> Option<Count> {
        self.integer(index)
            .map(|value| Saturating(value.0.cast_signed().max(0).cast_unsigned()))
    }

    fn operator(&self, signature: &Signature) -> Option<Price> {
        let (left, right) = (self.size(0), self.size(1));
        Some(match (signature.name, signature.args.last()?) {
            ("_==_", _) if matches!(self.args[0].checked, Type::Named(_)) => {
                (scan(self.estimates[1].known_size.unwrap_or(ONE)), None)
            }
            ("_==_" | "_!=_", _) | ("_<_" | "_<=_" | "_>_" | "_>=_", Type::String | Type::Bytes) => {
                (scan(left.min(right)), None)
            }
            ("_+_", Type::String | Type::Bytes) => (scan(left + right), Some(left + right)),
            ("_+_", Type::List(_)) => (ONE, Some(left + right)),
            ("@in", Type::List(_)) => (right, None),
            ("dyn", _) => (ONE, self.estimates[0].known_size),
            ("bytes", Type::String) => (scan(left), Some(left * Saturating(4))),
            ("string", Type::Bytes) => (scan(left), Some(left)),
            ("containsIP", Type::String) => (Saturating(4) + scan(right), None),
            ("containsIP", _) => (Saturating(4), None),
            ("containsCIDR", Type::String) => (Saturating(7) + scan(right), None),
            ("containsCIDR", _) => (Saturating(7), None),
            _ => return None,
        })
    }

    fn string(&self, signature: &Signature) -> Option<Price> {
        let (text, argument) = (self.size(0), self.size(1));
        let search = scan(text + ONE) * scale(argument, 0.25);
        Some(match signature.name {
            "startsWith" | "endsWith" => (scan(argument), None),
            "contains" => (scan(text) * scan(argument), None),
            "matches" if signature.member => (search, None),
            "find" | "findAll" => (search, Some(text)),
            "ip" if signature.member => (ONE, None),
            "format" | "ip" | "isIP" | "cidr" | "isCIDR" | "quantity" | "isQuantity" | "semver"
            | "isSemver" => (scan(text), None),
            "ip.isCanonical" => (scale(text, 0.2), None),
            "url" | "lowerAscii" | "upperAscii" | "substring" | "trim" | "jsonpatch.escapeKey" => {
                (scan(text), Some(text))
            }
            "strings.quote" => (scan(text), Some(text * TWO + TWO)),
            "split" => (scale(text, 0.2), Some(self.integer(2).unwrap_or(text))),
            "replace" => (scale(text, 0.2), Some(self.size_after_replace())),
            "validate" => (scan(argument) * Saturating(32), None),
            _ => return None,
        })
    }

    fn size_after_replace(&self) -> Count {
        let (text, replacement) = (self.size(0), self.size(2));
        let shortest_match = match &self.args[1].node {
            Node::Literal(value) => literal_size(value),
            // These may have a minimum size, which is not tracked: assume that the text does not grow.
            Node::Call { .. } | Node::Conditional(_) => return text,
            _ => ZERO,
        };
        match shortest_match.0 {
            0 => (text + ONE) * replacement + text,
            length if replacement.0 <= length => text,
            length => Saturating(text.0.div_ceil(length)) * replacement,
        }
    }

    fn list(&self, signature: &Signature) -> Option<Price> {
        let (items, argument) = (self.size(0), self.size(1));
        let copy = |size: Count| (size + NEW_LIST + ONE, Some(size));
        Some(match signature.name {
            "isSorted" | "sum" | "min" | "max" | "indexOf" | "lastIndexOf" | "includes" => {
                match &self.args[0].checked {
                    Type::List(item) if matches!(**item, Type::String | Type::Bytes) => {
                        (items * (ONE + scan(self.item_size)), None)
                    }
                    Type::List(_) => (items, None),
                    _ => (scan(items), None),
                }
            }
            "join" => {
                let content = if self.args[0].checked == Type::Dyn {
                    ZERO
                } else {
                    items * self.item_size
                };
                let size = content + argument * (items - ONE);
                (scan(size), Some(size))
            }
            "sets.contains" | "sets.intersects" => (ONE + items * argument, None),
            "sets.equivalent" => (ONE + TWO * items * argument, None),
            "flatten" if self.count(1) == Some(ZERO) => (NEW_LIST + ONE, Some(items)),
            "reverse" | "flatten" => copy(items),
            "slice" => copy(self.count(2).unwrap_or(items) - self.count(1).unwrap_or(ZERO)),
            "lists.range" => copy(self.count(0).unwrap_or(UNBOUNDED)),
            "distinct" | "sort" => (pairwise(items), Some(items)),
            _ => return None,
        })
    }
}
