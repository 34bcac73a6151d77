//! CEL device selectors.

use std::sync::LazyLock;

use keelson_cel::{Environment, Type, compile};
use keelson_machinery::{Cursor, FieldErrors};

use super::rules;
use crate::check;

const SELECTORS_MAX: usize = 32;
const EXPRESSION_BYTES_MAX: usize = 10 * 1024;

/// `device`, as drivers describe it: attributes and amounts by the domain of their names.
static ENVIRONMENT: LazyLock<Environment> = LazyLock::new(|| {
    let by_domain = |of: Type| Type::map(Type::String, Type::map(Type::String, of));
    let device = Type::object(
        "kubernetes.DRADevice",
        [
            ("driver", Type::String),
            ("attributes", by_domain(Type::Dyn)),
            ("capacity", by_domain(Type::Named("kubernetes.Quantity".into()))),
            ("allowMultipleAllocations", Type::Bool),
        ],
    );
    Environment::default()
        .with("device", device)
        .for_new_expressions()
});

/// `selectors`. Those that are stored already compiled once.
pub fn list(e: &mut FieldErrors, list: &Cursor, stored: bool) {
    if !rules::bounded(e, list, SELECTORS_MAX) {
        return;
    }
    for selector in list.items() {
        let cel = selector.child("cel");
        if cel.is_absent() {
            e.required(cel.path(), "");
        } else if !stored {
            expression(e, &cel.child("expression"));
        }
    }
}

fn expression(e: &mut FieldErrors, c: &Cursor) {
    if c.str().len() > EXPRESSION_BYTES_MAX {
        e.too_long(c.path(), EXPRESSION_BYTES_MAX);
        return;
    }
    let fault = match compile(c.str(), &ENVIRONMENT) {
        Err(why) => format!("compilation failed: {why}"),
        Ok(program) => match program.output() {
            Type::Bool | Type::Dyn => return,
            other => format!("must evaluate to bool or the unknown type, not {other}"),
        },
    };
    check::invalid_str(e, c, fault);
}
