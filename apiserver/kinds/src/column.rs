//! The columns of a kind's table.

use std::borrow::Cow;

/// A name from a table, or one made at run time by a CustomResourceDefinition.
pub type Name = Cow<'static, str>;

/// One column of the kind's table (`meta.k8s.io/v1 Table`).
#[derive(Clone, Debug, PartialEq)]
pub struct Column {
    pub name: Name,
    /// OpenAPI type: `string`, `integer`, `number`, `boolean`, `date`.
    pub type_: Name,
    /// OpenAPI format; `name` marks the column that identifies the row.
    pub format: Name,
    pub description: Name,
    /// 0 is always shown, more only in wide output.
    pub priority: i32,
}

impl Column {
    /// A table constant.
    pub const fn new(
        name: &'static str,
        type_: &'static str,
        description: &'static str,
        priority: i32,
    ) -> Self {
        Self {
            name: Cow::Borrowed(name),
            type_: Cow::Borrowed(type_),
            format: Cow::Borrowed(""),
            description: Cow::Borrowed(description),
            priority,
        }
    }
}
