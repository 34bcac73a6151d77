//! CEL device selectors.

use std::sync::LazyLock;

use keelson_cel::schema::Declaration;
use keelson_cel::{Environment, PER_CALL_UNITS, Type, Work, compile};
use keelson_machinery::{Cursor, FieldErrors};

use super::rules;
use crate::check;

const SELECTORS_MAX: usize = 32;
const EXPRESSION_BYTES_MAX: usize = 10 * 1024;

static DEVICE: LazyLock<Declaration> = LazyLock::new(Declaration::device);
static ENVIRONMENT: LazyLock<Environment> = LazyLock::new(|| {
    Environment::default()
        .with("device", DEVICE.cel_type().clone())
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
    // One error says that the request's work has stopped.
    if !e.is_empty() && Work::current().check().is_err() {
        return;
    }
    let fault = match compile(c.str(), &ENVIRONMENT) {
        Err(why) => format!("compilation failed: {why}"),
        Ok(program) => match program.output() {
            Type::Bool | Type::Dyn => {
                if program.estimate_cost(&DEVICE) > PER_CALL_UNITS {
                    e.forbidden(c.path(), "too complex, exceeds cost limit");
                }
                return;
            }
            other => format!("must evaluate to bool or the unknown type, not {other}"),
        },
    };
    check::invalid_str(e, c, fault);
}
