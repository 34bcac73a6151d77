//! A recursive-descent parser. Nesting is limited, so no expression can overflow the stack.

mod chain;

use std::sync::Arc;

use chain::Chain;

use crate::ast::{Expr, Item, Node};
use crate::issue::Issue;
use crate::lexer::{Token, Word, words};
use crate::value::Value;
use crate::{DEPTH_MAX, EXPRESSION_LENGTH_MAX, HEIGHT_MAX, macros};

/// Reserved words that cannot name variables, excluding keywords such as `in` and `true`.
pub const RESERVED: &[&str] = &[
    "as",
    "break",
    "const",
    "continue",
    "else",
    "for",
    "function",
    "if",
    "import",
    "let",
    "loop",
    "package",
    "namespace",
    "return",
    "var",
    "void",
    "while",
];

/// Brackets within brackets: each takes more of the stack than another level of the tree.
const BRACKETS_MAX: usize = 64;

/// The tokens that can start an operand, in upstream's order.
const OPERANDS: &str = "{'[', '{', '(', '.', '-', '!', 'true', 'false', 'null', NUM_FLOAT, NUM_INT, NUM_UINT, STRING, \
                        BYTES, IDENTIFIER}";

pub(crate) fn parse(text: &str) -> Result<Expr, Issue> {
    let length = text.chars().count();
    if length > EXPRESSION_LENGTH_MAX {
        let message = format!(
            "expression code point size exceeds limit: size: {length}, limit {EXPRESSION_LENGTH_MAX}"
        );
        return Err(Issue::new(0, message));
    }
    let mut parser = Parser {
        words: words(text)?,
        next: 0,
        depth: 0,
    };
    let root = parser.expression()?;
    match &parser.peek().token {
        Token::End => Ok(root),
        _ => Err(parser.unexpected("<EOF>")),
    }
}

fn too_deep(at: usize, max: usize) -> Issue {
    Issue::new(at, format!("expression recursion limit exceeded: {max}"))
}

/// A node, unless the tree has become too high.
fn build(at: usize, node: Node) -> Result<Expr, Issue> {
    checked(Expr::new(at, node))
}

fn checked(expr: Expr) -> Result<Expr, Issue> {
    match expr.height > HEIGHT_MAX {
        true => Err(too_deep(expr.at, DEPTH_MAX)),
        false => Ok(expr),
    }
}

fn signed(operand: Expr, signs: &[(usize, &str)]) -> Result<Expr, Issue> {
    signs.iter().try_rfold(operand, |operand, (at, sign)| {
        checked(call(*at, &format!("{sign}_"), vec![operand], false))
    })
}

struct Parser {
    words: Vec<Word>,
    next: usize,
    depth: usize,
}

impl Parser {
    fn peek(&self) -> &Word {
        &self.words[self.next.min(self.words.len() - 1)]
    }

    /// Takes the sign where it is next.
    fn takes(&mut self, sign: &str) -> bool {
        let found = self.peek().token.is(sign);
        self.next += usize::from(found);
        found
    }

    fn unexpected(&self, expected: &str) -> Issue {
        let word = self.peek();
        let message = format!(
            "Syntax error: mismatched input '{}' expecting {expected}",
            word.text
        );
        Issue::new(word.at, message)
    }

    fn expect(&mut self, sign: &str) -> Result<(), Issue> {
        match self.takes(sign) {
            true => Ok(()),
            false => Err(self.unexpected(&format!("'{sign}'"))),
        }
    }

    /// Reads operands and the operators between them. Only brackets recurse. The functions on that path leave the building of
    /// nodes to others, because each temporary value takes stack in an unoptimized build.
    fn expression(&mut self) -> Result<Expr, Issue> {
        self.depth += 1;
        if self.depth > BRACKETS_MAX {
            return Err(too_deep(self.peek().at, BRACKETS_MAX));
        }
        let mut chain = Chain::default();
        loop {
            chain.push(self.operand()?);
            if !chain.continues_with(self.peek()) {
                break;
            }
            self.next += 1;
        }
        self.depth -= 1;
        match chain.lacks_colon() {
            true => Err(self.unexpected("':'")),
            false => chain.into_tree(),
        }
    }

    fn operand(&mut self) -> Result<Expr, Issue> {
        let mut signs = self.signs();
        let mut operand = self.primary(&mut signs);
        while operand.is_ok() && (self.peek().token.is(".") || self.peek().token.is("[")) {
            operand = operand.and_then(|of| self.selection(of));
        }
        operand.and_then(|operand| signed(operand, &signs))
    }

    /// Takes the `!` and `-` before an operand, with their positions. As upstream, two equal ones cancel out.
    fn signs(&mut self) -> Vec<(usize, &'static str)> {
        let mut signs: Vec<(usize, &'static str)> = Vec::new();
        while let Token::Sign(sign @ ("!" | "-")) = self.peek().token {
            if signs.pop_if(|(_, last)| *last == sign).is_none() {
                signs.push((self.peek().at, sign));
            }
            self.next += 1;
        }
        signs
    }

    /// `.field`, `.call(...)` or `[index]`.
    fn selection(&mut self, of: Expr) -> Result<Expr, Issue> {
        let (at, is_index) = (self.peek().at, self.peek().token.is("["));
        self.next += 1;
        let optional = self.takes("?");
        if is_index {
            return self.expression().and_then(|index| {
                self.expect("]")?;
                let (of, index) = (Box::new(of), Box::new(index));
                build(at, Node::Index { of, index, optional })
            });
        }
        let field = self.name()?;
        let open = self.peek().at;
        if !optional && self.takes("(") {
            let args = self.arguments(")");
            return args.and_then(|args| checked(macros::expand_member(of, &field, args, open)?));
        }
        let of = Box::new(of);
        build(at, Node::Select { of, field, optional })
    }

    fn name(&mut self) -> Result<Arc<str>, Issue> {
        match &self.peek().token {
            Token::Name(name) => {
                let name = name.as_str().into();
                self.next += 1;
                Ok(name)
            }
            _ => Err(self.unexpected("IDENTIFIER")),
        }
    }

    fn arguments(&mut self, close: &str) -> Result<Vec<Expr>, Issue> {
        let mut args = Vec::new();
        while !self.takes(close) {
            args.push(self.expression()?);
            if !self.takes(",") {
                self.expect(close)?;
                break;
            }
        }
        Ok(args)
    }

    /// A number takes a `-` directly before it from `signs`.
    fn primary(&mut self, signs: &mut Vec<(usize, &'static str)>) -> Result<Expr, Issue> {
        let at = self.peek().at;
        if self.takes("(") {
            self.expression()
                .and_then(|inner| self.expect(")").map(|()| inner))
        } else if self.takes("[") {
            self.items().and_then(|items| build(at, Node::List(items)))
        } else if self.takes("{") {
            self.entries(Self::expression)
                .and_then(|entries| build(at, Node::Map(entries)))
        } else if self.takes(".") || matches!(self.peek().token, Token::Name(_)) {
            // A leading dot names the root scope, which is the only one.
            self.named(at)
        } else {
            self.literal(signs)
        }
    }

    fn literal(&mut self, signs: &mut Vec<(usize, &'static str)>) -> Result<Expr, Issue> {
        let Word {
            token: Token::Literal(value),
            at,
            ..
        } = self.peek().clone()
        else {
            return Err(self.unexpected(OPERANDS));
        };
        self.next += 1;
        let is_number = matches!(value, Value::Int(_) | Value::Double(_));
        let minus = signs.pop_if(|(_, sign)| is_number && *sign == "-");
        let (at, value) = match (minus, value) {
            (Some((at, _)), Value::Int(value)) => (at, Value::Int(value.wrapping_neg())),
            (Some((at, _)), Value::Double(value)) => (at, Value::Double(-value)),
            (None, Value::Int(i64::MIN)) => return Err(Issue::new(at, "invalid int literal")),
            (_, value) => (at, value),
        };
        Ok(Expr::new(at, Node::Literal(value)))
    }

    /// A variable, a call, or a struct by its dotted name.
    fn named(&mut self, at: usize) -> Result<Expr, Issue> {
        let name = self.name()?;
        let open = self.peek().at;
        if self.takes("(") {
            let args = self.arguments(")");
            return args.and_then(|args| checked(macros::expand_global(&name, args, open)?));
        }
        if let Some(name) = self.struct_name(&name) {
            let fields = self.entries(Self::name);
            return fields.and_then(|fields| build(at, Node::Struct { name, fields }));
        }
        if RESERVED.contains(&&*name) {
            return Err(Issue::new(at, format!("reserved identifier: {name}")));
        }
        build(at, Node::Ident(name))
    }

    /// `Object.spec{`: takes the name and the bracket where that is what follows.
    fn struct_name(&mut self, first: &str) -> Option<Arc<str>> {
        let mut name = first.to_owned();
        let mut at = self.next;
        loop {
            match &self.words.get(at)?.token {
                Token::Sign("{") => {
                    self.next = at + 1;
                    return Some(name.into());
                }
                Token::Sign(".") => match &self.words.get(at + 1)?.token {
                    Token::Name(part) => {
                        name.push('.');
                        name.push_str(part);
                        at += 2;
                    }
                    _ => return None,
                },
                _ => return None,
            }
        }
    }

    fn items(&mut self) -> Result<Vec<Item<()>>, Issue> {
        let mut items = Vec::new();
        while !self.takes("]") {
            let optional = self.takes("?");
            let value = self.expression()?;
            items.push(Item {
                optional,
                key: (),
                value,
            });
            if !self.takes(",") {
                self.expect("]")?;
                break;
            }
        }
        Ok(items)
    }

    fn entries<K>(&mut self, key: impl Fn(&mut Self) -> Result<K, Issue>) -> Result<Vec<Item<K>>, Issue> {
        let mut entries = Vec::new();
        while !self.takes("}") {
            let optional = self.takes("?");
            let key = key(self)?;
            self.expect(":")?;
            let value = self.expression()?;
            entries.push(Item { optional, key, value });
            if !self.takes(",") {
                self.expect("}")?;
                break;
            }
        }
        Ok(entries)
    }
}

pub(crate) fn call(at: usize, name: &str, args: Vec<Expr>, member: bool) -> Expr {
    let node = Node::Call {
        name: name.into(),
        args,
        member,
        candidates: Vec::new(),
    };
    Expr::new(at, node)
}
