//! The type checker. It also resolves overloads and qualified names. `dyn` defers a check to run time.

use std::sync::Arc;

use keelson_machinery::time;

use crate::admission::{self, VARIABLES_TYPE};
use crate::ast::{Expr, Item, Loop, LoopKind, Node};
use crate::budget::Budget;
use crate::environment::Environment;
use crate::functions::{self, Candidate, Function};
use crate::issue::Issue;
use crate::parser::RESERVED;
use crate::price::Price;
use crate::timestamp::Time;
use crate::types::{Bindings, Type};
use crate::value::Value;
use crate::{fold, pattern};

/// The parts of one type. Each step of an expression can double them, and comparing or printing a type visits them all.
const TYPE_SIZE_MAX: usize = 512;

/// Checks the tree and completes it; the type of the whole.
pub(crate) fn check(root: &mut Expr, environment: &Environment) -> Result<Type, Vec<Issue>> {
    let mut checker = Checker {
        environment,
        locals: Vec::new(),
        issues: Vec::new(),
        in_format: false,
        is_more_precise: false,
        budget: Budget::new(0),
    };
    let output = checker.type_of(root);
    if let Err(error) = checker.budget.settle() {
        return Err(vec![Issue::new(0, error.to_string())]);
    }
    match checker.issues.is_empty() {
        true => Ok(output),
        false => Err(checker.issues),
    }
}

struct Checker<'a> {
    environment: &'a Environment,
    /// Names that loops and bindings bring, the innermost last.
    locals: Vec<(Arc<str>, Type)>,
    issues: Vec<Issue>,
    /// Inside a call of `format`, where list and map literals may mix types.
    in_format: bool,
    /// A type was inferred where upstream has `dyn`, so upstream may not have resolved the overloads of later calls.
    is_more_precise: bool,
    /// Checking has no price, so only its work is charged.
    budget: Budget,
}

/// Names of types, for comparisons with `type(x)`.
const TYPE_NAMES: &[&str] = &[
    "bool",
    "bytes",
    "double",
    "google.protobuf.Duration",
    "google.protobuf.Timestamp",
    "int",
    "kubernetes.Quantity",
    "kubernetes.Semver",
    "kubernetes.URL",
    "list",
    "map",
    "net.CIDR",
    "net.IP",
    "null_type",
    "optional_type",
    "string",
    "type",
    "uint",
];

impl Checker<'_> {
    /// Notes a mistake; what is wrong already shall cause no further ones.
    fn refuse(&mut self, at: usize, message: impl Into<String>) -> Type {
        let issue = Issue::new(at, message);
        if self.budget.hold(issue.message.len()).is_ok() {
            self.issues.push(issue);
        }
        Type::Dyn
    }

    fn undeclared(&mut self, at: usize, name: &str) -> Type {
        self.refuse(at, format!("undeclared reference to '{name}' (in container '')"))
    }

    fn type_of(&mut self, expr: &mut Expr) -> Type {
        if self.budget.steps(1).is_err() {
            return Type::Dyn;
        }
        let inferred = self.infer(expr);
        let size = inferred.size();
        expr.checked = match self.budget.steps(8 * size) {
            Ok(()) if size <= TYPE_SIZE_MAX => inferred,
            Ok(()) => self.refuse(
                expr.at,
                format!("type exceeds the limit of {TYPE_SIZE_MAX} parts"),
            ),
            Err(_) => Type::Dyn,
        };
        expr.folded = fold::constant(&expr.node, &mut self.budget).map(Box::new);
        expr.checked.clone()
    }

    fn infer(&mut self, expr: &mut Expr) -> Type {
        if let Some(known) = self.dotted(expr) {
            return known;
        }
        let at = expr.at;
        match &mut expr.node {
            Node::Literal(value) => type_of_literal(value),
            Node::Ident(name) => {
                let name = name.clone();
                self.undeclared(at, &name)
            }
            Node::Select { of, field, optional } => {
                let of = self.type_of(of);
                self.field(at, &of, field, *optional)
            }
            Node::Has { of, field } => {
                let of = self.type_of(of);
                self.field(at, &of, field, false);
                Type::Bool
            }
            Node::Index { of, index, optional } => {
                let (of, index) = (self.type_of(of), self.type_of(index));
                self.index(at, &of, &index, *optional)
            }
            Node::Call { .. } => self.call(expr),
            Node::All(parts) | Node::Any(parts) => self.logic(parts),
            Node::Conditional(parts) => {
                let [condition, yes, no] = &mut **parts;
                let types = [self.type_of(condition), self.type_of(yes), self.type_of(no)];
                match types[1].join(&types[2]) {
                    Some(joined) if is_bool(&types[0]) => joined,
                    _ => self.no_overload(at, "_?_:_", false, &types),
                }
            }
            Node::List(items) => {
                Type::list(self.joined(items.iter_mut().map(|item| (item.optional, &mut item.value))))
            }
            Node::Map(entries) => self.map(entries),
            Node::Struct { name, fields } => {
                let name = name.clone();
                self.structure(at, &name, fields)
            }
            Node::Loop(of) => {
                self.type_of(&mut of.range);
                self.repeated(at, of)
            }
            Node::Bind { name, value, body } => {
                let value = self.type_of(value);
                self.within(vec![(name.clone(), value)], body)
            }
            Node::OptionalMap { of, name, body, flat } => {
                let inner = match self.type_of(of) {
                    Type::Optional(inner) => inner.taken(),
                    Type::Dyn => Type::Dyn,
                    other => {
                        self.no_overload(at, if *flat { "optFlatMap" } else { "optMap" }, true, &[other])
                    }
                };
                let made = self.within(vec![(name.clone(), inner)], body);
                if *flat { made } else { Type::optional(made) }
            }
        }
    }

    /// Names: of loops, of the environment also with dots, of types. Makes one name of what was read as fields of fields.
    fn dotted(&mut self, expr: &mut Expr) -> Option<Type> {
        if let Node::Has { of, field } = &expr.node {
            let name = format!("{}.{field}", qualified(of).filter(|name| name != "variables")?);
            self.free_variable(&name)?;
            expr.node = Node::Literal(Value::Bool(true));
            return Some(Type::Bool);
        }
        let name = qualified(expr)?;
        self.budget.traverse(name.len()).ok()?;
        if let Some((_, local)) = self.locals.iter().rev().find(|(own, _)| **own == *name) {
            return Some(local.clone());
        }
        if let Some(found) = self.free_variable(&name) {
            expr.node = match name == "variables" && found == Type::object(VARIABLES_TYPE, []) {
                true => Node::Literal(admission::variables()),
                false => Node::Ident(name.into()),
            };
            return Some(found);
        }
        if TYPE_NAMES.contains(&name.as_str()) {
            expr.node = Node::Literal(Value::Type(name.into()));
            return Some(Type::Type);
        }
        None
    }

    /// A variable of the environment that no loop's name hides.
    fn free_variable(&self, name: &str) -> Option<Type> {
        let root = name.split('.').next().unwrap_or(name);
        let hidden = self.locals.iter().any(|(own, _)| **own == *root);
        self.environment.variable(name).filter(|_| !hidden).cloned()
    }

    fn within(&mut self, names: Vec<(Arc<str>, Type)>, body: &mut Expr) -> Type {
        let outer = self.locals.len();
        self.locals.extend(names);
        let made = self.type_of(body);
        self.locals.truncate(outer);
        made
    }

    /// The type of a selection, which is optional if its operator or its operand is.
    fn field(&mut self, at: usize, of: &Type, field: &mut Arc<str>, optional: bool) -> Type {
        match of {
            Type::Optional(inner) => Type::optional(self.declared_field(at, inner, field)),
            _ if optional => Type::optional(self.declared_field(at, of, field)),
            _ => self.declared_field(at, of, field).taken(),
        }
    }

    /// The type of a field. Fields of declared objects may be written escaped (`foo__dash__bar`).
    fn declared_field(&mut self, at: usize, of: &Type, field: &mut Arc<str>) -> Type {
        match of {
            Type::Dyn | &Type::OPEN => of.clone(),
            Type::Map(_, value) => Type::clone(value),
            Type::Object(object) if object.name == VARIABLES_TYPE => {
                match self.environment.variable(&format!("variables.{field}")) {
                    Some(found) => found.clone(),
                    None => self.refuse(at, format!("undefined field '{field}'")),
                }
            }
            Type::Object(object) => {
                let reserved = RESERVED.contains(&&**field).then(|| format!("__{field}__"));
                let mut names = [field.to_string(), unescaped(field)].into_iter().chain(reserved);
                match names.find_map(|name| object.fields.get_key_value(&name)) {
                    Some((name, found)) => {
                        *field = name.as_str().into();
                        found.clone()
                    }
                    None => self.refuse(at, format!("undefined field '{field}'")),
                }
            }
            // Structs that are written out have the fields they are given.
            Type::Named(name) if self.environment.struct_fields(name).is_some() => Type::Dyn,
            other => self.refuse(at, format!("type '{other}' does not support field selection")),
        }
    }

    fn index(&mut self, at: usize, of: &Type, index: &Type, optional: bool) -> Type {
        let (inner, chained) = match of {
            Type::Optional(inner) => (&**inner, true),
            other => (other, false),
        };
        let found = match inner {
            Type::Dyn | &Type::OPEN => Some(inner.clone()),
            Type::List(item) if matches!(index, Type::Int | Type::Uint | Type::Double | Type::Dyn) => {
                Some(Type::clone(item))
            }
            Type::Map(key, value) if Bindings::default().unify(key, index) => Some(Type::clone(value)),
            _ => None,
        };
        match found {
            Some(found) if optional || chained => Type::optional(found),
            Some(found) => found.taken(),
            None => self.no_overload(at, "_[_]", false, &[of.clone(), index.clone()]),
        }
    }

    fn no_overload(&mut self, at: usize, name: &str, member: bool, args: &[Type]) -> Type {
        let texts: Vec<String> = args.iter().map(ToString::to_string).collect();
        let applied = match (member, texts.split_first()) {
            (true, Some((receiver, rest))) => format!("{receiver}.({})", rest.join(", ")),
            _ => format!("({})", texts.join(", ")),
        };
        self.refuse(
            at,
            format!("found no matching overload for '{name}' applied to '{applied}'"),
        )
    }

    fn logic(&mut self, parts: &mut [Expr]) -> Type {
        for part in parts {
            self.type_of(part);
            self.expect_bool(part);
        }
        Type::Bool
    }

    fn expect_bool(&mut self, expr: &Expr) {
        if !is_bool(&expr.checked) {
            self.refuse(
                expr.at,
                format!("expected type 'bool' but found '{}'", expr.checked),
            );
        }
    }

    /// Recursion happens here, apart from the large stack frame of [`Self::resolve`].
    fn call(&mut self, expr: &mut Expr) -> Type {
        self.join_namespace(expr);
        if let Node::Call { name, args, .. } = &mut expr.node {
            let outer = self.in_format;
            self.in_format |= &**name == "format";
            for arg in args {
                self.type_of(arg);
            }
            self.in_format = outer;
        }
        self.resolve(expr)
    }

    /// `optional.of(x)` has no receiver, but a longer name.
    fn join_namespace(&mut self, expr: &mut Expr) {
        if let Node::Call {
            name, args, member, ..
        } = &mut expr.node
            && *member
            && let Some(space) = args.first().and_then(qualified)
            && functions::exists(&format!("{space}.{name}"))
            && self
                .dotted(&mut Expr::new(
                    expr.at,
                    Node::Ident(space.split('.').next().unwrap_or("").into()),
                ))
                .is_none()
        {
            *name = format!("{space}.{name}").into();
            args.remove(0);
            *member = false;
        }
    }

    /// Finds the overloads and the type of a call whose arguments have been checked.
    fn resolve(&mut self, expr: &mut Expr) -> Type {
        let at = expr.at;
        let Node::Call {
            name,
            args,
            member,
            candidates,
        } = &mut expr.node
        else {
            return Type::Dyn;
        };
        let types: Vec<Type> = args.iter().map(|arg| arg.checked.clone()).collect();
        if !functions::exists(name) || self.environment.hides(name) {
            let name = name.clone();
            return self.undeclared(at, &name);
        }
        let (mut overloads, mut results) = (Vec::new(), Vec::new());
        for function in functions::named(name, *member, args.len()) {
            let mut bindings = Bindings::default();
            let wanted = function.signature.args.iter();
            if wanted
                .zip(&types)
                .all(|(wanted, given)| bindings.unify(wanted, given))
            {
                overloads.push(function);
                results.push(bindings.resolve(&function.signature.result));
            }
        }
        *candidates = priced(&overloads, args, self.is_more_precise);
        self.is_more_precise |= match (&**name, &types[..]) {
            ("or" | "orValue", [first, second]) => !is_dynamic(first) && is_dynamic(second),
            ("_+_", [first @ Type::List(_), second @ Type::List(_)]) => {
                !is_dynamic(first) && is_dynamic(second)
            }
            ("sort", [list]) => is_dynamic(list),
            _ => false,
        };
        if let Some(message) = wrong_literal(name, args, &mut self.budget) {
            return self.refuse(args.last().map_or(at, |arg| arg.at), message);
        }
        let name = name.clone();
        match results.split_first() {
            // The overload for lists of lists is the more precise one.
            Some((first, _)) if &*name == "flatten" => first.clone(),
            // An optional that is certainly empty takes the type of its alternative.
            Some(_) if &*name == "optional.none" => Type::optional(Type::OPEN),
            Some(_) if &*name == "or" && types[0] == Type::optional(Type::OPEN) => types[1].clone(),
            None => self.no_overload(at, &name, *member, &types),
            Some((first, rest)) if rest.iter().all(|one| one == first) => first.taken(),
            Some(_) => Type::Dyn,
        }
    }

    /// The type all have in common.
    fn joined<'b>(&mut self, values: impl Iterator<Item = (bool, &'b mut Expr)>) -> Type {
        let mut common: Option<Type> = None;
        for (optional, value) in values {
            let at = value.at;
            let own = match (optional, self.type_of(value)) {
                (true, Type::Optional(inner)) => Type::clone(&inner),
                (true, Type::Dyn) => Type::Dyn,
                (true, other) => self.refuse(
                    at,
                    format!("expected type 'optional_type({other})' but found '{other}'"),
                ),
                (false, own) => own,
            };
            common = Some(match &common {
                None => own,
                Some(before) => match before.join(&own) {
                    Some(joined) => joined,
                    None if self.in_format => Type::Dyn,
                    None => self.refuse(at, format!("expected type '{before}' but found '{own}'")),
                },
            });
        }
        common.unwrap_or(Type::OPEN)
    }

    fn map(&mut self, entries: &mut [Item<Expr>]) -> Type {
        let key = self.joined(entries.iter_mut().map(|entry| (false, &mut entry.key)));
        let value = self.joined(entries.iter_mut().map(|entry| (entry.optional, &mut entry.value)));
        Type::map(key, value)
    }

    fn structure(&mut self, at: usize, name: &Arc<str>, fields: &mut [Item<Arc<str>>]) -> Type {
        let Some(known) = self.environment.struct_fields(name) else {
            return self.undeclared(at, name);
        };
        for field in fields {
            self.type_of(&mut field.value);
            if !known.is_empty() && !known.contains(&&*field.key) {
                self.refuse(field.value.at, format!("undefined field '{}'", field.key));
            }
        }
        Type::Named(name.clone())
    }

    /// The type of a loop whose range has been checked.
    fn repeated(&mut self, at: usize, of: &mut Loop) -> Type {
        let range = of.range.checked.clone();
        let (key, item, is_map) = match &range {
            Type::List(item) => (Type::Int, item.taken(), false),
            Type::Map(key, value) => (key.taken(), value.taken(), true),
            Type::Object(_) => (Type::String, Type::Dyn, true),
            Type::Dyn => (Type::Dyn, Type::Dyn, false),
            other => {
                let message = format!(
                    "expression of type '{other}' cannot be range of a comprehension (must be list, map, or dynamic)"
                );
                return self.refuse(of.range.at, message);
            }
        };
        let names = match &of.second {
            Some(second) => vec![(of.first.clone(), key.clone()), (second.clone(), item.clone())],
            None if is_map => vec![(of.first.clone(), key.clone())],
            None => vec![(of.first.clone(), item.clone())],
        };
        let step = names[0].1.clone();
        if let Some(filter) = &mut of.filter {
            let chosen = self.within(names.clone(), filter);
            if !is_bool(&chosen) {
                self.no_overload(at, "_?_:_", false, &[chosen, range.clone(), range.clone()]);
            }
        }
        let made = self.within(names, &mut of.body);
        self.is_more_precise |= of.kind == LoopKind::SortBy && made == Type::Dyn;
        match of.kind {
            LoopKind::All | LoopKind::Exists => {
                self.expect_bool(&of.body);
                Type::Bool
            }
            LoopKind::ExistsOne if !is_bool(&made) => {
                self.no_overload(at, "_?_:_", false, &[made, Type::Int, Type::Int])
            }
            LoopKind::Filter if !is_bool(&made) => self.no_overload(
                at,
                "_?_:_",
                false,
                &[made, Type::list(step.clone()), Type::list(step)],
            ),
            LoopKind::ExistsOne => Type::Bool,
            LoopKind::Filter | LoopKind::SortBy => Type::list(step),
            LoopKind::List => Type::list(made),
            LoopKind::Map => Type::map(key, made),
            LoopKind::Entries => made,
        }
    }
}

/// Gives each overload the price that upstream charges for this call.
fn priced(overloads: &[&'static Function], args: &[Expr], is_more_precise: bool) -> Vec<Candidate> {
    let candidate = |function: &&'static Function| {
        let price = match (function.signature.name, args) {
            ("@in", [_, list]) if overloads.len() == 1 && fold::is_set(list) => Price::Fixed(0),
            // Upstream has an overload for each type of item.
            ("sort", [list]) if is_dynamic(&list.checked) => Price::of(&function.signature, false),
            _ => Price::of(&function.signature, overloads.len() == 1 && !is_more_precise),
        };
        Candidate { function, price }
    };
    overloads.iter().map(candidate).collect()
}

/// Whether a type, or that of the members of a list or optional, is known only at run time.
fn is_dynamic(of: &Type) -> bool {
    match of {
        Type::List(inner) | Type::Optional(inner) => inner.taken() == Type::Dyn,
        _ => *of == Type::Dyn,
    }
}

fn is_bool(of: &Type) -> bool {
    matches!(of, Type::Bool | Type::Dyn)
}

/// `a.b.c`, where the expression is nothing else.
fn qualified(expr: &Expr) -> Option<String> {
    match &expr.node {
        Node::Ident(name) => Some(name.to_string()),
        Node::Select {
            of,
            field,
            optional: false,
        } => Some(qualified(of)? + "." + field),
        _ => None,
    }
}

fn type_of_literal(value: &Value) -> Type {
    match value {
        Value::Null => Type::Null,
        Value::Bool(_) => Type::Bool,
        Value::Int(_) => Type::Int,
        Value::Uint(_) => Type::Uint,
        Value::Double(_) => Type::Double,
        Value::String(_) | Value::Pattern(_) => Type::String,
        Value::Bytes(_) => Type::Bytes,
        Value::Type(_) => Type::Type,
        _ => Type::Dyn,
    }
}

/// Reverses the escaping of property names that are not CEL identifiers.
fn unescaped(field: &str) -> String {
    let known = [
        ("__dot__", "."),
        ("__dash__", "-"),
        ("__slash__", "/"),
        ("__underscores__", "__"),
    ];
    let mut plain = String::new();
    let mut rest = field;
    while let Some(next) = rest.chars().next() {
        if let Some((escaped, text)) = known.iter().find(|(escaped, _)| rest.starts_with(escaped)) {
            plain.push_str(text);
            rest = &rest[escaped.len()..];
        } else {
            plain.push(next);
            rest = &rest[next.len_utf8()..];
        }
    }
    match plain.strip_prefix("__").and_then(|word| word.strip_suffix("__")) {
        Some(word) if !word.is_empty() => word.to_owned(),
        _ => plain,
    }
}

/// Checks literal durations, timestamps and patterns. A pattern is compiled only when it is first used.
fn wrong_literal(name: &str, args: &[Expr], budget: &mut Budget) -> Option<&'static str> {
    let Node::Literal(Value::String(text)) = &args.get(1).or(args.first())?.node else {
        return None;
    };
    match name {
        "duration" if time::parse_duration(text).is_err() => Some("invalid duration argument"),
        "timestamp" if Time::parse(text).is_none_or(|at| at.checked().is_err()) => {
            Some("invalid timestamp argument")
        }
        "matches" | "find" | "findAll" if pattern::check(text, budget).is_err() => {
            Some("invalid matches argument")
        }
        _ => None,
    }
}
