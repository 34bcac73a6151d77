//! Macros: calls whose arguments are variable names and unevaluated expressions.

use std::sync::Arc;

use crate::ast::{Expr, Loop, LoopKind, Node};
use crate::issue::Issue;
use crate::parser::call;

/// `name(args)`: `has`, or a function.
pub(crate) fn expand_global(name: &str, mut args: Vec<Expr>, at: usize) -> Result<Expr, Issue> {
    if name != "has" || args.len() != 1 {
        return Ok(call(at, name, args, false));
    }
    let node = match args.swap_remove(0) {
        Expr {
            node:
                Node::Select {
                    of,
                    field,
                    optional: false,
                },
            ..
        } => Node::Has { of, field },
        other => return Err(Issue::new(other.at, "invalid argument to has() macro")),
    };
    Ok(Expr::new(at, node))
}

/// Loops by name and number of arguments; the arguments are one or two names, a filter where there is one, the body.
const LOOPS: &[(&str, usize, usize, LoopKind)] = &[
    ("all", 2, 1, LoopKind::All),
    ("exists", 2, 1, LoopKind::Exists),
    ("exists_one", 2, 1, LoopKind::ExistsOne),
    ("existsOne", 2, 1, LoopKind::ExistsOne),
    ("filter", 2, 1, LoopKind::Filter),
    ("map", 2, 1, LoopKind::List),
    ("map", 3, 1, LoopKind::List),
    ("all", 3, 2, LoopKind::All),
    ("exists", 3, 2, LoopKind::Exists),
    ("existsOne", 3, 2, LoopKind::ExistsOne),
    ("exists_one", 3, 2, LoopKind::ExistsOne),
    ("sortBy", 2, 1, LoopKind::SortBy),
    ("transformList", 3, 2, LoopKind::List),
    ("transformList", 4, 2, LoopKind::List),
    ("transformMap", 3, 2, LoopKind::Map),
    ("transformMap", 4, 2, LoopKind::Map),
    ("transformMapEntry", 3, 2, LoopKind::Entries),
    ("transformMapEntry", 4, 2, LoopKind::Entries),
];

/// `of.name(args)`: a loop, a binding, or a function.
pub(crate) fn expand_member(of: Expr, name: &str, args: Vec<Expr>, at: usize) -> Result<Expr, Issue> {
    let count = args.len();
    if let Some((_, _, names, kind)) = LOOPS.iter().find(|row| row.0 == name && row.1 == count) {
        return expand_loop(of, *kind, *names, args, at);
    }
    let mut args = args;
    let node = match (name, count) {
        ("bind", 3) if matches!(&of.node, Node::Ident(of) if &**of == "cel") => {
            let (body, value) = (args.pop(), args.pop());
            let name = variable(&args[0], "cel.bind() variable names must be simple identifiers")?;
            match (body, value) {
                (Some(body), Some(value)) => Node::Bind {
                    name,
                    value: Box::new(value),
                    body: Box::new(body),
                },
                _ => return Err(Issue::new(at, "cel.bind() takes three arguments")),
            }
        }
        ("optMap" | "optFlatMap", 2) => {
            let body = Box::new(args.swap_remove(1));
            let message = format!("{name}() variable name must be a simple identifier");
            Node::OptionalMap {
                of: Box::new(of),
                name: variable(&args[0], &message)?,
                body,
                flat: name == "optFlatMap",
            }
        }
        _ => {
            args.insert(0, of);
            return Ok(call(at, name, args, true));
        }
    };
    Ok(Expr::new(at, node))
}

fn expand_loop(range: Expr, kind: LoopKind, names: usize, args: Vec<Expr>, at: usize) -> Result<Expr, Issue> {
    let mut args = args.into_iter();
    let mut next = || {
        args.next()
            .ok_or_else(|| Issue::new(at, "an argument is missing"))
    };
    let message = "argument must be a simple name";
    let first = variable(&next()?, message)?;
    let second = match names {
        2 => Some(variable(&next()?, message)?),
        _ => None,
    };
    if second.as_ref() == Some(&first) {
        return Err(Issue::new(at, "duplicate variable name"));
    }
    let one = next()?;
    let (filter, body) = match args.next() {
        None => (None, one),
        Some(body) => (Some(one), body),
    };
    let node = Node::Loop(Box::new(Loop {
        kind,
        range,
        first,
        second,
        filter,
        body,
    }));
    Ok(Expr::new(at, node))
}

fn variable(argument: &Expr, otherwise: &str) -> Result<Arc<str>, Issue> {
    match &argument.node {
        Node::Ident(name) => Ok(name.clone()),
        _ => Err(Issue::new(argument.at, otherwise)),
    }
}
