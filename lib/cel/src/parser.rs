//! A recursive-descent parser. Nesting is limited, so no expression can overflow the stack.

use std::sync::Arc;

use crate::ast::{Expr, Item, Node};
use crate::issue::Issue;
use crate::lexer::{Token, Word, words};
use crate::value::Value;
use crate::{DEPTH_MAX, EXPRESSION_LENGTH_MAX, macros};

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

/// Brackets within brackets: each takes many steps down the grammar, and so much of the stack.
const BRACKETS_MAX: usize = 64;

/// The tokens that can start an operand, in upstream's order.
const OPERANDS: &str = "{'[', '{', '(', '.', '-', '!', 'true', 'false', 'null', NUM_FLOAT, NUM_INT, NUM_UINT, STRING, \
                        BYTES, IDENTIFIER}";

/// Binary operators from the loosest to the tightest, with the functions they call.
const LEVELS: &[&[(&str, &str)]] = &[
    &[
        ("==", "_==_"),
        ("!=", "_!=_"),
        ("<=", "_<=_"),
        (">=", "_>=_"),
        ("<", "_<_"),
        (">", "_>_"),
        ("in", "@in"),
    ],
    &[("+", "_+_"), ("-", "_-_")],
    &[("*", "_*_"), ("/", "_/_"), ("%", "_%_")],
];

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

fn bounded(at: usize, depth: usize, max: usize) -> Result<(), Issue> {
    match depth > max {
        true => Err(Issue::new(
            at,
            format!("expression recursion limit exceeded: {max}"),
        )),
        false => Ok(()),
    }
}

/// A node, unless the tree has become too high.
fn build(at: usize, node: Node) -> Result<Expr, Issue> {
    checked(Expr::new(at, node))
}

fn checked(expr: Expr) -> Result<Expr, Issue> {
    bounded(expr.at, expr.height, DEPTH_MAX)?;
    Ok(expr)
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

    /// One bracket or sign deeper.
    fn deeper(&mut self) -> Result<(), Issue> {
        self.depth += 1;
        bounded(self.peek().at, self.depth, BRACKETS_MAX)
    }

    fn expression(&mut self) -> Result<Expr, Issue> {
        let depth = self.depth;
        self.deeper()?;
        let condition = self.alternatives()?;
        let at = self.peek().at;
        let whole = match self.takes("?") {
            false => condition,
            true => {
                let yes = self.alternatives()?;
                self.expect(":")?;
                let no = self.expression()?;
                build(at, Node::Conditional(Box::new([condition, yes, no])))?
            }
        };
        self.depth = depth;
        Ok(whole)
    }

    fn alternatives(&mut self) -> Result<Expr, Issue> {
        self.joined("||", Self::conditions, Node::Any)
    }

    fn conditions(&mut self) -> Result<Expr, Issue> {
        self.joined("&&", |parser| parser.binary(0), Node::All)
    }

    /// Any number of parts: they nest no deeper for being many.
    fn joined(
        &mut self,
        sign: &str,
        part: impl Fn(&mut Self) -> Result<Expr, Issue>,
        node: impl Fn(Vec<Expr>) -> Node,
    ) -> Result<Expr, Issue> {
        let first = part(self)?;
        let at = self.peek().at;
        let mut parts = vec![first];
        while self.takes(sign) {
            parts.push(part(self)?);
        }
        match parts.len() {
            1 => Ok(parts.swap_remove(0)),
            _ => build(at, node(parts)),
        }
    }

    fn binary(&mut self, level: usize) -> Result<Expr, Issue> {
        let Some(operators) = LEVELS.get(level) else {
            return self.unary();
        };
        let mut left = self.binary(level + 1)?;
        loop {
            let at = self.peek().at;
            let found = operators.iter().find(|(sign, _)| self.peek().token.is(sign));
            let Some((_, function)) = found else {
                return Ok(left);
            };
            self.next += 1;
            let right = self.binary(level + 1)?;
            left = checked(call(at, function, vec![left, right], false))?;
        }
    }

    fn unary(&mut self) -> Result<Expr, Issue> {
        let at = self.peek().at;
        let depth = self.depth;
        let (sign, function) = match (self.peek().token.is("!"), self.peek().token.is("-")) {
            (true, _) => ("!", "!_"),
            (_, true) => ("-", "-_"),
            _ => return self.member(),
        };
        self.next += 1;
        self.deeper()?;
        let literal = match &self.peek().token {
            Token::Literal(Value::Int(value)) if sign == "-" => Some(Value::Int(value.wrapping_neg())),
            Token::Literal(Value::Double(value)) if sign == "-" => Some(Value::Double(-value)),
            _ => None,
        };
        let whole = match literal {
            Some(value) => {
                self.next += 1;
                self.selections(Expr::new(at, Node::Literal(value)))?
            }
            None => checked(call(at, function, vec![self.unary()?], false))?,
        };
        self.depth = depth;
        Ok(whole)
    }

    fn member(&mut self) -> Result<Expr, Issue> {
        let first = self.primary()?;
        self.selections(first)
    }

    /// `.field`, `.call(...)`, `[index]`, any number of them.
    fn selections(&mut self, mut of: Expr) -> Result<Expr, Issue> {
        loop {
            let at = self.peek().at;
            if self.takes(".") {
                let optional = self.takes("?");
                let name = self.name()?;
                let open = self.peek().at;
                if !optional && self.takes("(") {
                    let args = self.arguments(")")?;
                    of = checked(macros::expand_member(of, &name, args, open)?)?;
                } else {
                    let node = Node::Select {
                        of: Box::new(of),
                        field: name,
                        optional,
                    };
                    of = build(at, node)?;
                }
            } else if self.takes("[") {
                let optional = self.takes("?");
                let index = Box::new(self.expression()?);
                self.expect("]")?;
                let node = Node::Index {
                    of: Box::new(of),
                    index,
                    optional,
                };
                of = build(at, node)?;
            } else {
                return Ok(of);
            }
        }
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

    fn primary(&mut self) -> Result<Expr, Issue> {
        let word = self.peek().clone();
        let at = word.at;
        let node = match word.token {
            Token::Literal(value) => {
                self.next += 1;
                Node::Literal(value)
            }
            Token::Name(name) => {
                self.next += 1;
                return self.named(at, &name);
            }
            Token::Sign("(") => {
                self.next += 1;
                let inner = self.expression()?;
                self.expect(")")?;
                return Ok(inner);
            }
            Token::Sign("[") => {
                self.next += 1;
                Node::List(self.items()?)
            }
            Token::Sign("{") => {
                self.next += 1;
                Node::Map(self.entries(Self::expression)?)
            }
            // A name from the root: there is but one scope of names.
            Token::Sign(".") => {
                self.next += 1;
                let name = self.name()?;
                return self.named(at, &name);
            }
            _ => return Err(self.unexpected(OPERANDS)),
        };
        build(at, node)
    }

    /// A variable, a call, or a struct by its dotted name.
    fn named(&mut self, at: usize, name: &str) -> Result<Expr, Issue> {
        let open = self.peek().at;
        if self.takes("(") {
            let args = self.arguments(")")?;
            return checked(macros::expand_global(name, args, open)?);
        }
        if let Some(name) = self.struct_name(name) {
            let fields = self.entries(|parser| parser.name())?;
            return build(at, Node::Struct { name, fields });
        }
        if RESERVED.contains(&name) {
            return Err(Issue::new(at, format!("reserved identifier: {name}")));
        }
        Ok(Expr::new(at, Node::Ident(name.into())))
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
