//! etcd's environment: `ETCD_` and a flag's name in capitals, for every name a flag has.

use std::collections::BTreeMap;

use super::FlagError;
use super::names::Names;
use super::read::{PassedOver, check, normalize};

/// The one variable that counts whatever a config file says.
pub const CONFIG_FILE: &str = "ETCD_CONFIG_FILE";

/// The variables that are etcd's; an empty one is not set.
pub fn of_etcd(variables: impl Iterator<Item = (String, String)>) -> BTreeMap<String, String> {
    variables
        .filter(|(variable, value)| variable.starts_with("ETCD_") && !value.is_empty())
        .collect()
}

/// The variables as arguments.
pub fn arguments(
    mut variables: BTreeMap<String, String>,
    names: &Names,
    passed_over: &mut PassedOver,
) -> Result<Vec<String>, FlagError> {
    let mut arguments = Vec::new();
    for name in &names.all {
        let variable = format!("ETCD_{}", name.replace('-', "_").to_uppercase());
        let Some(value) = variables.remove(&variable) else {
            continue;
        };
        let (argument, ignored) = normalize([format!("--{name}={value}")].into_iter())?;
        check(&argument).map_err(|error| FlagError::Variable {
            variable,
            value,
            what: error.to_string(),
        })?;
        arguments.extend(argument);
        passed_over.flags.extend(ignored);
    }
    passed_over.variables.extend(variables.into_keys());
    Ok(arguments)
}
