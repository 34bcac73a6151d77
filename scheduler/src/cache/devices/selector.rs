//! CEL expressions that select devices.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use k8s_openapi::api::resource::v1::DeviceAttribute;
use keelson_cel::{Budget, Environment, Key, PER_CALL_UNITS, Program, Type, Value, Work};
use keelson_rules::quantity::Quantity;

use super::AllocationError;
use super::inventory::Offered;
use crate::limits::{SELECTOR_COMPILE_WORK_MAX, SELECTOR_WORK_MAX};

/// The work of adding one domain, attribute or capacity to the variable `device`.
const ENTRY_WORK: u64 = 100;

/// Compiled selectors by their text, kept between scheduling attempts.
#[derive(Debug, Default)]
pub(super) struct SelectorCache(Mutex<Cached>);

#[derive(Debug, Default)]
struct Cached {
    by_text: HashMap<Box<str>, Arc<Compiled>>,
    /// The sum of the entries' work.
    work: u64,
}

#[derive(Debug)]
struct Compiled {
    program: Program,
    /// The string literals used as an index. Looking up a domain that a device lacks must yield an empty map.
    domains: Vec<Box<str>>,
    /// The work of compiling it, to which its memory is proportional.
    work: u64,
}

/// Provides the selectors of one attempt to schedule a pod, which share their allowances of work.
pub(super) struct Selectors<'a> {
    cache: &'a SelectorCache,
    compiling: Work,
    pub(super) evaluating: Work,
}

pub(super) struct Selector {
    compiled: Arc<Compiled>,
    work: Work,
}

impl SelectorCache {
    fn lock(&self) -> MutexGuard<'_, Cached> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A full cache starts anew.
    fn insert(&self, expression: &str, compiled: Arc<Compiled>) {
        let mut cached = self.lock();
        if cached.work + compiled.work > SELECTOR_COMPILE_WORK_MAX {
            *cached = Cached::default();
        }
        cached.work += compiled.work;
        cached.by_text.insert(expression.into(), compiled);
    }
}

impl<'a> Selectors<'a> {
    pub(super) fn new(cache: &'a SelectorCache) -> Self {
        Self {
            cache,
            compiling: Work::new(SELECTOR_COMPILE_WORK_MAX),
            evaluating: Work::new(SELECTOR_WORK_MAX),
        }
    }

    /// A cached selector is charged too, so that the outcome does not depend on the cache.
    pub(super) fn get(&self, expression: &str) -> Result<Selector, AllocationError> {
        let cached = self.cache.lock().by_text.get(expression).cloned();
        let compiled = match cached {
            Some(compiled) => {
                let spent = self.compiling.spend(compiled.work);
                spent.map_err(|error| AllocationError::Compile(error.to_string()))?;
                compiled
            }
            None => self.compile(expression)?,
        };
        Ok(Selector {
            compiled,
            work: self.evaluating.clone(),
        })
    }

    fn compile(&self, expression: &str) -> Result<Arc<Compiled>, AllocationError> {
        let (environment, left) = (
            Environment::default().with("device", Type::Dyn),
            self.compiling.left(),
        );
        let program = keelson_cel::compile_within(expression, &environment, &self.compiling)
            .map_err(|error| AllocationError::Compile(error.to_string()))?;
        let quotes = ['"', '\''];
        let domains = expression
            .split('[')
            .filter_map(|index| index.trim_start().strip_prefix(quotes)?.split(quotes).next());
        let compiled = Arc::new(Compiled {
            program,
            domains: domains.map(Box::from).collect(),
            work: left - self.compiling.left(),
        });
        self.cache.insert(expression, compiled.clone());
        Ok(compiled)
    }
}

impl Selector {
    pub(super) fn matches(&self, offered: Offered) -> Result<bool, AllocationError> {
        let entries = 2 * self.compiled.domains.len()
            + offered.device.attributes.as_ref().map_or(0, BTreeMap::len)
            + offered.device.capacity.as_ref().map_or(0, BTreeMap::len);
        let spent = self.work.spend((1 + entries as u64) * ENTRY_WORK);
        spent.map_err(|error| AllocationError::Evaluate(error.to_string()))?;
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
        let mut budget = self.work.run(|| Budget::new(PER_CALL_UNITS));
        let result = self
            .compiled
            .program
            .evaluate(&vec![("device", device)], &mut budget);
        let value = result.map_err(|error| AllocationError::Evaluate(error.to_string()))?;
        value
            .as_bool()
            .ok_or_else(|| AllocationError::Evaluate("the result is not a boolean".to_owned()))
    }

    fn by_domain<'d>(&self, values: impl Iterator<Item = ((&'d str, &'d str), Value)>) -> Value {
        let mut domains: BTreeMap<&str, Vec<_>> = self
            .compiled
            .domains
            .iter()
            .map(|domain| (&**domain, Vec::new()))
            .collect();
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_attempts_reuse_a_compiled_selector() {
        let cache = SelectorCache::default();
        let attempt = || {
            Selectors::new(&cache)
                .get("device.driver == 'a'")
                .unwrap()
                .compiled
        };
        assert!(Arc::ptr_eq(&attempt(), &attempt()));
    }

    #[test]
    fn selectors_of_a_pod_share_a_limit_and_the_cache_stays_within_it() {
        let cache = SelectorCache::default();
        let text = |number: usize| format!("'{}' == '{number}'", "a".repeat(10_000));
        let pod = Selectors::new(&cache);
        let error = (0..200).find_map(|number| pod.get(&text(number)).err()).unwrap();
        assert!(
            error
                .to_string()
                .ends_with("exceed the limit of 200000000 units of work"),
            "{error}"
        );
        assert!((0..200).all(|number| Selectors::new(&cache).get(&text(number)).is_ok()));
        assert!(cache.lock().by_text.len() < 100);
    }
}
