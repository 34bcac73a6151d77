//! The allowed values of built-in string fields.

use std::collections::HashMap;
use std::sync::LazyLock;

/// Lines of definition, field and comma-separated values, as the Kubernetes API publishes them.
pub(crate) const TABLE: &str = include_str!("../tables/enums.tsv");

static VALUES: LazyLock<HashMap<&str, &str>> =
    LazyLock::new(|| TABLE.lines().filter_map(|line| line.rsplit_once('\t')).collect());

/// The values of a field, or of its items.
pub(crate) fn of(definition: &str, field: &str) -> Option<Vec<&'static str>> {
    Some(
        VALUES
            .get(format!("{definition}\t{field}").as_str())?
            .split(',')
            .collect(),
    )
}

#[cfg(test)]
mod tests {
    use crate::descriptions::Descriptions;
    use crate::schema::{self, Form};

    #[test]
    fn every_row_is_published() {
        for (name, field) in super::VALUES.keys().filter_map(|key| key.split_once('\t')) {
            let schema = &schema::definition(name, &Descriptions::default(), Form::V3)["properties"][field];
            let places = [schema, &schema["items"], &schema["additionalProperties"]];
            assert!(
                places.iter().any(|place| place["enum"].is_array()),
                "{name} {field}"
            );
        }
    }
}
