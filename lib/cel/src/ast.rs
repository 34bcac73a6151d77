//! The syntax tree. Macros have their own nodes and run as loops instead of being expanded.

use std::sync::Arc;

use crate::functions::Candidate;
use crate::types::Type;
use crate::value::Value;

/// A node and its source position.
#[derive(Debug)]
pub struct Expr {
    /// Code points before what an error about it points at.
    pub at: usize,
    /// Nodes on the longest way down, this one included: what runs through a tree recurses that deep.
    pub height: usize,
    pub node: Node,
    /// Set by the type checker.
    pub checked: Type,
    /// The value of a node whose parts are constant, set by the type checker.
    pub folded: Option<Box<Value>>,
}

impl Expr {
    pub fn new(at: usize, node: Node) -> Self {
        let below = node.children().into_iter().map(|child| child.height).max();
        Self {
            at,
            height: below.unwrap_or(0) + 1,
            node,
            checked: Type::Dyn,
            folded: None,
        }
    }

    /// The value, if it is known without an evaluation.
    pub fn constant(&self) -> Option<&Value> {
        match &self.node {
            Node::Literal(value) => Some(value),
            _ => self.folded.as_deref(),
        }
    }

    pub fn refers_to(&self, variable: &str) -> bool {
        match &self.node {
            Node::Ident(name) => &**name == variable,
            node => node.children().iter().any(|child| child.refers_to(variable)),
        }
    }
}

/// A part of a list, map or struct; `optional` ones (`?x`) are left out where they have no value.
#[derive(Debug)]
pub struct Item<K> {
    pub optional: bool,
    pub key: K,
    pub value: Expr,
}

#[derive(Debug)]
pub enum Node {
    Literal(Value),
    /// A variable; with dots in it once the checker has found one of that name.
    Ident(Arc<str>),
    Select {
        of: Box<Expr>,
        field: Arc<str>,
        /// `of.?field`
        optional: bool,
    },
    /// `has(of.field)`
    Has {
        of: Box<Expr>,
        field: Arc<str>,
    },
    Index {
        of: Box<Expr>,
        index: Box<Expr>,
        /// `of[?index]`
        optional: bool,
    },
    Call {
        name: Arc<str>,
        /// The receiver first, where there is one.
        args: Vec<Expr>,
        member: bool,
        /// The candidate overloads, set by the checker.
        candidates: Vec<Candidate>,
    },
    All(Vec<Expr>),
    Any(Vec<Expr>),
    Conditional(Box<[Expr; 3]>),
    List(Vec<Item<()>>),
    Map(Vec<Item<Expr>>),
    Struct {
        name: Arc<str>,
        fields: Vec<Item<Arc<str>>>,
    },
    Loop(Box<Loop>),
    /// `cel.bind(name, value, body)`
    Bind {
        name: Arc<str>,
        value: Box<Expr>,
        body: Box<Expr>,
    },
    /// `of.optMap(name, body)`, `of.optFlatMap(name, body)`
    OptionalMap {
        of: Box<Expr>,
        name: Arc<str>,
        body: Box<Expr>,
        flat: bool,
    },
}

impl Node {
    fn children(&self) -> Vec<&Expr> {
        match self {
            Self::Literal(_) | Self::Ident(_) => Vec::new(),
            Self::Select { of, .. } | Self::Has { of, .. } => vec![of],
            Self::Index { of, index, .. } => vec![of, index],
            Self::Call { args, .. } => args.iter().collect(),
            Self::All(parts) | Self::Any(parts) => parts.iter().collect(),
            Self::Conditional(parts) => parts.iter().collect(),
            Self::List(items) => items.iter().map(|item| &item.value).collect(),
            Self::Map(entries) => entries
                .iter()
                .flat_map(|entry| [&entry.key, &entry.value])
                .collect(),
            Self::Struct { fields, .. } => fields.iter().map(|field| &field.value).collect(),
            Self::Loop(of) => [&of.range, &of.body].into_iter().chain(&of.filter).collect(),
            Self::Bind { value, body, .. } => vec![value, body],
            Self::OptionalMap { of, body, .. } => vec![of, body],
        }
    }
}

/// How a comprehension combines its steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoopKind {
    All,
    Exists,
    ExistsOne,
    Filter,
    /// A list of what the body gives: `map`, `transformList`.
    List,
    /// A map with the same keys: `transformMap`.
    Map,
    /// A map of the entries the body gives: `transformMapEntry`.
    Entries,
    /// The items ordered by the value of the body.
    SortBy,
}

#[derive(Debug)]
pub struct Loop {
    pub kind: LoopKind,
    pub range: Expr,
    /// The item of a list, the key of a map; with `second` also the index of a list.
    pub first: Arc<str>,
    /// The item or the value.
    pub second: Option<Arc<str>>,
    pub filter: Option<Expr>,
    pub body: Expr,
}
