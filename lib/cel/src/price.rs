//! What upstream charges for a call at run time. The real work of a call is counted separately, in [`crate::work`].
//!
//! Sizes are in code points, items or entries. Upstream rounds in floating point, and that is part of the price.

use crate::budget::{Budget, EvaluateError};
use crate::functions::lists::items;
use crate::signature::Signature;
use crate::{Key, Type, Value};

pub(crate) const NEW_LIST: u64 = 10;
pub(crate) const NEW_MAP: u64 = 30;
pub(crate) const NEW_STRUCT: u64 = 40;
/// An evaluation has room for two authorization checks.
const CHECK: u64 = 350_000;
/// The size that upstream assumes for the pattern of its simplest named format.
const FORMAT_PATTERN_SIZE: u64 = 30;

/// How the price of a function follows from its arguments.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Price {
    Fixed(u64),
    /// Reading the first argument so many times.
    Scans(u64),
    Equality,
    /// Reading the smaller argument.
    Smaller,
    Concatenation,
    Substring,
    Pattern,
    Membership,
    /// Reading every part of the first argument.
    Traversal,
    Join,
    /// Comparing each pair of two lists so many times.
    Pairs(u64),
    /// Comparing each pair of one list.
    Sort,
    Reverse,
    Slice,
    Range,
    Flatten,
    ContainsIp,
    ContainsCidr,
    Format,
    Selector,
}

impl Price {
    pub(crate) const CALL: Self = Self::Fixed(1);

    /// The price of an overload. Upstream prices some functions by overload, and charges one unit for those unless its checker
    /// has narrowed the call down to one (`is_resolved`).
    pub(crate) fn of(signature: &Signature, is_resolved: bool) -> Self {
        let last = signature.args.last().filter(|_| is_resolved);
        match (signature.name, last) {
            ("or" | "orValue", _) => Self::Fixed(0),
            ("check", _) => Self::Fixed(CHECK),
            ("_==_", _) => Self::Equality,
            // Releases of upstream differ in which argument of `startsWith` and `endsWith` they charge for.
            ("_!=_" | "startsWith" | "endsWith", _)
            | ("_<_" | "_<=_" | "_>_" | "_>=_", Some(Type::String | Type::Bytes)) => Self::Smaller,
            ("_+_", Some(Type::String | Type::Bytes)) => Self::Concatenation,
            ("@in", Some(Type::List(_))) => Self::Membership,
            ("bytes", Some(Type::String)) | ("string", Some(Type::Bytes)) => Self::Scans(1),
            ("ip", _) if signature.member => Self::CALL,
            ("format" | "strings.quote" | "lowerAscii" | "upperAscii" | "substring" | "trim", _)
            | ("jsonpatch.escapeKey" | "url" | "ip" | "isIP" | "cidr" | "isCIDR", _)
            | ("quantity" | "isQuantity" | "semver" | "isSemver", _) => Self::Scans(1),
            ("replace" | "split" | "ip.isCanonical", _) => Self::Scans(2),
            ("contains", _) => Self::Substring,
            ("matches" | "find" | "findAll", _) if signature.member => Self::Pattern,
            ("isSorted" | "sum" | "min" | "max" | "indexOf" | "lastIndexOf", _) => Self::Traversal,
            ("join", _) => Self::Join,
            ("sets.contains" | "sets.intersects", _) => Self::Pairs(1),
            ("sets.equivalent", _) => Self::Pairs(2),
            ("distinct", _) | ("sort", Some(_)) => Self::Sort,
            ("reverse", _) => Self::Reverse,
            ("slice", _) => Self::Slice,
            ("lists.range", _) => Self::Range,
            ("flatten", _) => Self::Flatten,
            ("containsIP", _) if is_resolved => Self::ContainsIp,
            ("containsCIDR", _) if is_resolved => Self::ContainsCidr,
            ("containsIP" | "containsCIDR", _) => Self::Scans(2),
            ("validate", _) => Self::Format,
            ("fieldSelector" | "labelSelector", _) => Self::Selector,
            _ => Self::CALL,
        }
    }

    /// Pays for a call. Finding the price is work too.
    pub(crate) fn pay(self, args: &[Value], budget: &mut Budget) -> Result<(), EvaluateError> {
        let units = match self {
            Self::Fixed(units) => units,
            Self::Traversal => traversal(&args[0], budget)?,
            Self::Join => joined(args, budget)?,
            Self::Equality if is_opaque(&args[0]) => 1,
            Self::Equality | Self::Smaller => scan(smaller(&args[0], &args[1], budget)?),
            _ => {
                let mut sizes = [0; 2];
                for (size, arg) in sizes.iter_mut().zip(args) {
                    *size = size_up_to(arg, usize::MAX, budget)?;
                }
                self.by_sizes(args, sizes)
            }
        };
        budget.pay(units)
    }

    fn by_sizes(self, args: &[Value], [first, second]: [u64; 2]) -> u64 {
        let integer = |at: usize| match args.get(at) {
            Some(Value::Int(value)) => Some(u64::try_from(*value).unwrap_or(0)),
            _ => None,
        };
        let parsed = || args[1].as_str().map_or(0, |_| scan(second));
        match self {
            Self::Scans(count) => scan(first * count),
            Self::Concatenation => scan(first + second),
            Self::Substring => scan(first) * scan(second),
            Self::Pattern => search(first, second),
            Self::Format => search(second, FORMAT_PATTERN_SIZE),
            Self::Membership => second,
            Self::Pairs(count) => 1 + first * second * count,
            Self::Sort => sort(items(&args[0]).unwrap_or_default()),
            Self::Reverse if args[0].as_str().is_none() => new_list(first),
            Self::Slice => match (integer(1), integer(2)) {
                (Some(from), Some(to)) if to <= first && !matches!(args[1], Value::Int(..0)) => {
                    new_list(to.saturating_sub(from))
                }
                _ => new_list(0),
            },
            Self::Range => new_list(integer(0).unwrap_or(0)),
            Self::Flatten if matches!(args.get(1), Some(Value::Int(..0))) => 0,
            Self::Flatten => new_list(first.saturating_mul(integer(1).unwrap_or(1))),
            Self::ContainsIp => scan(2 * first) + parsed(),
            Self::ContainsCidr => scan(2 * first) + scan(first) + 1 + parsed(),
            Self::Selector => NEW_LIST + scan(second) + second.div_ceil(2) * (NEW_LIST + NEW_STRUCT),
            _ => 1,
        }
    }
}

/// The price of sorting by these keys.
pub(crate) fn sort(keys: &[Value]) -> u64 {
    let is_text = matches!(keys.first(), Some(Value::String(_) | Value::Bytes(_)));
    let pairs = keys.len() as f64 * keys.len() as f64;
    new_list((pairs * if is_text { 2.1 } else { 2.0 }) as u64)
}

fn new_list(units: u64) -> u64 {
    units.saturating_add(NEW_LIST + 1)
}

fn scan(size: u64) -> u64 {
    (size as f64 * 0.1).ceil() as u64
}

fn search(text: u64, pattern: u64) -> u64 {
    scan(text + 1) * pattern.div_ceil(4)
}

fn is_opaque(value: &Value) -> bool {
    matches!(value, Value::Ip(_) | Value::Cidr(_))
}

/// The size of a value. Of a string, only the start is counted if that is certain to reach `enough`.
fn size_up_to(value: &Value, enough: usize, budget: &mut Budget) -> Result<u64, EvaluateError> {
    Ok(match value {
        Value::Bytes(bytes) => bytes.len(),
        Value::List(items) | Value::Unordered(items, _) => items.len(),
        Value::Map(entries) => entries.len(),
        Value::Optional(Some(inner)) => return size_up_to(inner, enough, budget),
        Value::Ip(address) => [16, 4][usize::from(address.is_ipv4())],
        Value::Cidr(network) => network.prefix_len().div_ceil(8).into(),
        Value::String(text) => {
            let start = &text[..text.floor_char_boundary(enough.saturating_mul(4))];
            budget.skim(start.len())?;
            start.chars().count()
        }
        _ => 1,
    } as u64)
}

/// The smaller size, found without reading all of a long string.
fn smaller(a: &Value, b: &Value, budget: &mut Budget) -> Result<u64, EvaluateError> {
    let bound = |value: &Value| match value {
        Value::Optional(Some(inner)) => inner.as_str().map_or(0, str::len),
        _ => value.as_str().map_or(0, str::len),
    };
    let (short, long) = if bound(a) <= bound(b) { (a, b) } else { (b, a) };
    let size = size_up_to(short, usize::MAX, budget)?;
    Ok(size.min(size_up_to(long, size as usize, budget)?))
}

fn joined(args: &[Value], budget: &mut Budget) -> Result<u64, EvaluateError> {
    let parts = items(&args[0])?;
    budget.steps(parts.len())?;
    if parts.iter().any(|part| part.as_str().is_none()) {
        return Ok(1);
    }
    let separator = args
        .get(1)
        .map_or(Ok(0), |text| size_up_to(text, usize::MAX, budget))?;
    let mut size = separator * parts.len().saturating_sub(1) as u64;
    for part in parts {
        size += size_up_to(part, usize::MAX, budget)?;
    }
    Ok(scan(2 * size))
}

fn traversal(value: &Value, budget: &mut Budget) -> Result<u64, EvaluateError> {
    budget.visit()?;
    let text = |bytes: usize| (bytes as f64 * 0.1) as u64;
    let mut units = 0;
    match value {
        Value::String(string) => units = text(string.len()),
        Value::Bytes(bytes) => units = text(bytes.len()),
        Value::List(items) | Value::Unordered(items, _) => {
            for item in items.iter() {
                units += traversal(item, budget)?;
            }
        }
        Value::Map(entries) => {
            for (key, value) in entries.iter() {
                units += traversal(value, budget)?;
                units += if let Key::String(key) = key {
                    text(key.len())
                } else {
                    1
                };
            }
        }
        _ => units = 1,
    }
    Ok(units)
}
