//! etcd's config file: YAML with the flags' names as keys, and two sections for TLS.
//!
//! Kubernetes' YAML reader is not used, because it would turn a member named `n` or `010` into another value.

use std::path::Path;

use serde_yaml::{Mapping, Value};

use super::names::Names;
use super::read::{PassedOver, check, normalize};
use super::table::{DURATIONS, unimplemented};
use super::{CLIENT_URL, FlagError};

/// The file as arguments; keys that are no flag's are passed over.
pub fn arguments(path: &Path, names: &Names, passed_over: &mut PassedOver) -> Result<Vec<String>, FlagError> {
    let text = std::fs::read_to_string(path).map_err(|source| FlagError::File {
        path: path.to_owned(),
        source,
    })?;
    let wrong = |what: String| FlagError::Yaml {
        path: path.to_owned(),
        what,
    };
    // An empty file is one too.
    let keys: Option<Mapping> = serde_yaml::from_str(&text).map_err(|error| wrong(error.to_string()))?;
    // A file may name addresses to listen on alone, a command line may not.
    let mut arguments = vec![format!("--advertise-client-urls={CLIENT_URL}")];
    let named = flags(&keys.unwrap_or_default()).ok_or_else(|| wrong("keys must be strings".to_owned()))?;
    for (name, value) in named {
        if value.is_null() || value == "" {
            continue;
        }
        if !names.has(&name) {
            passed_over.keys.push(name);
            continue;
        }
        let value =
            shown(&name, &value, names).ok_or_else(|| wrong(format!("{name} must be a scalar or a list")))?;
        arguments.push(format!("--{name}={value}"));
    }
    let (arguments, ignored) = normalize(arguments.into_iter())?;
    check(&arguments).map_err(|error| wrong(error.to_string()))?;
    passed_over.flags.extend(ignored);
    Ok(arguments)
}

/// The keys by the names of their flags. Capitals do not matter, as in etcd. `None` if a key is no string.
fn flags(keys: &Mapping) -> Option<Vec<(String, Value)>> {
    let mut flags = Vec::new();
    for (key, value) in keys {
        let key = key.as_str()?.to_lowercase();
        let prefixes = match key.as_str() {
            "client-transport-security" => ["", "client-"],
            "peer-transport-security" => ["peer-", "peer-"],
            _ => {
                flags.push((key, value.clone()));
                continue;
            }
        };
        for (field, value) in value.as_mapping().into_iter().flatten() {
            let field = field.as_str()?.to_lowercase();
            flags.push((of_section(prefixes, &field), value.clone()));
        }
    }
    Some(flags)
}

/// A section's flags have a prefix; those of what is allowed, and of the other side's certificates, one of their own.
fn of_section([prefix, others]: [&str; 2], field: &str) -> String {
    match field {
        "crl-file" => format!("{others}{field}"),
        _ if field.starts_with("allowed-") => format!("{others}cert-{field}"),
        _ => format!("{prefix}{field}"),
    }
}

/// A value as a command line has it.
fn shown(name: &str, value: &Value, names: &Names) -> Option<String> {
    match value {
        Value::Sequence(values) => {
            let values: Option<Vec<String>> = values.iter().map(|value| shown(name, value, names)).collect();
            Some(values?.join(","))
        }
        Value::Number(number) if DURATIONS.contains(&name) => Some(format!("{number}ns")),
        Value::Number(number) => Some(number.to_string()),
        Value::Bool(flag) => Some(flag.to_string()),
        // etcd reads YAML 1.1, which has more words for booleans.
        Value::String(text) if names.is_switch(name) => Some(match text.to_lowercase().as_str() {
            "yes" | "y" | "on" => "true".to_owned(),
            "no" | "n" | "off" => "false".to_owned(),
            _ => text.clone(),
        }),
        Value::String(text) => Some(text.clone()),
        Value::Mapping(_) if unimplemented(name).is_some() => Some("{}".to_owned()),
        _ => None,
    }
}
