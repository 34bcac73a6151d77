//! CEL expressions that select devices.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::resource::v1::DeviceAttribute;
use keelson_cel::{Budget, Environment, Key, PER_CALL_UNITS, Program, Type, Value};
use keelson_rules::quantity::Quantity;

use super::AllocationError;
use super::inventory::Offered;

pub(super) struct Selector<'a> {
    program: Program,
    /// The string literals used as an index. Looking up a domain that a device lacks must yield an empty map.
    domains: Vec<&'a str>,
}

impl<'a> Selector<'a> {
    pub(super) fn compile(expression: &'a str) -> Result<Self, AllocationError> {
        let environment = Environment::default().with("device", Type::Dyn);
        let program = keelson_cel::compile(expression, &environment)
            .map_err(|error| AllocationError::Compile(error.to_string()))?;
        let quotes = ['"', '\''];
        let domains = expression
            .split('[')
            .filter_map(|index| index.trim_start().strip_prefix(quotes)?.split(quotes).next());
        Ok(Self {
            program,
            domains: domains.collect(),
        })
    }

    pub(super) fn matches(&self, offered: Offered) -> Result<bool, AllocationError> {
        let attributes = offered.device.attributes.iter().flatten();
        let attributes =
            attributes.filter_map(|(name, value)| Some((offered.qualified(name), attribute(value)?)));
        let capacity = offered.device.capacity.iter().flatten();
        let capacity = capacity.map(|(name, capacity)| {
            (
                offered.qualified(name),
                Value::Quantity(Quantity::parse_or_zero(&capacity.value.0)),
            )
        });
        let device = map([
            ("driver", Value::string(offered.slice.driver.as_str())),
            ("attributes", self.by_domain(attributes)),
            ("capacity", self.by_domain(capacity)),
            ("allowMultipleAllocations", Value::Bool(offered.is_shareable())),
        ]);
        let result = self
            .program
            .evaluate(&vec![("device", device)], &mut Budget::new(PER_CALL_UNITS));
        let value = result.map_err(|error| AllocationError::Evaluate(error.to_string()))?;
        value
            .as_bool()
            .ok_or_else(|| AllocationError::Evaluate("the result is not a boolean".to_owned()))
    }

    fn by_domain<'d>(&self, values: impl Iterator<Item = ((&'d str, &'d str), Value)>) -> Value {
        let mut domains: BTreeMap<&str, Vec<_>> =
            self.domains.iter().map(|domain| (*domain, Vec::new())).collect();
        for ((domain, name), value) in values {
            domains.entry(domain).or_default().push((name, value));
        }
        map(domains.into_iter().map(|(domain, values)| (domain, map(values))))
    }
}

fn map<'a>(entries: impl IntoIterator<Item = (&'a str, Value)>) -> Value {
    Value::Map(Arc::new(
        entries
            .into_iter()
            .map(|(name, value)| (Key::String(name.into()), value))
            .collect(),
    ))
}

fn attribute(attribute: &DeviceAttribute) -> Option<Value> {
    let version = || Some(Value::Semver(Arc::new(attribute.version.as_ref()?.parse().ok()?)));
    attribute
        .string
        .as_deref()
        .map(Value::string)
        .or(attribute.int.map(Value::Int))
        .or(attribute.bool.map(Value::Bool))
        .or_else(version)
}
