//! Finds amounts that are no quantities. Releases up to 0.5.0 stored them, and a guard must not take them as absent.

use keelson_machinery::quantity::Quantity;
use serde_json::Value;

use crate::json::{items, str_of};

/// The names in a resource list whose amounts cannot be read.
pub fn unreadable_names(list: &Value) -> impl Iterator<Item = &str> {
    let entries = list.as_object().into_iter().flatten();
    entries
        .filter(|(_, amount)| Quantity::from_json(amount).is_none())
        .map(|(name, _)| name.as_str())
}

/// Names an amount of a pod or volume claim that cannot be read, unless the `old` version has it too.
pub fn unreadable_amount(object: &Value, old: Option<&Value>) -> Option<String> {
    let (spec, old) = (&object["spec"], &old.unwrap_or(&Value::Null)["spec"]);
    let in_list = |list: &Value, old: &Value| {
        let mut names = unreadable_names(list);
        names
            .find(|name| old.get(name) != list.get(name))
            .map(str::to_owned)
    };
    let in_resources = |owner: &Value, old: &Value| {
        ["requests", "limits"].into_iter().find_map(|field| {
            let name = in_list(&owner["resources"][field], &old["resources"][field])?;
            Some(format!("{field}.{name}"))
        })
    };
    let in_containers = |field: &str| {
        items(&spec[field]).enumerate().find_map(|(index, container)| {
            let amount = in_resources(container, &old[field][index])?;
            Some(format!("{amount} of container {}", str_of(&container["name"])))
        })
    };
    in_resources(spec, old)
        .or_else(|| in_list(&spec["overhead"], &old["overhead"]).map(|name| format!("overhead.{name}")))
        .or_else(|| in_containers("initContainers"))
        .or_else(|| in_containers("containers"))
}
