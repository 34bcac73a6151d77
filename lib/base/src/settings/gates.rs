//! Feature gates, from `--feature-gates` and the `featureGates` field.

use std::collections::BTreeMap;
use std::str::FromStr;

/// A feature that a program can switch on and off.
#[derive(Clone, Copy, Debug)]
pub struct Gate {
    pub name: &'static str,
    pub default: bool,
}

/// The gates that the user has set.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Deserialize)]
pub struct FeatureGates(BTreeMap<String, bool>);

/// An item of `--feature-gates` is malformed.
#[derive(Debug, thiserror::Error)]
#[error("feature gate {0:?} must have the form NAME=true or NAME=false")]
pub struct GateError(String);

impl FeatureGates {
    /// Whether `gate` is on.
    pub fn enabled(&self, gate: Gate) -> bool {
        self.0.get(gate.name).copied().unwrap_or(gate.default)
    }

    /// Adds the gates of `other`, which take precedence.
    pub fn merge(&mut self, other: &Self) {
        self.0.extend(other.0.clone());
    }

    /// Returns a warning for each gate that is set and is not one of the `implemented` ones.
    pub fn warnings(&self, implemented: &[Gate]) -> Vec<String> {
        self.0
            .keys()
            .filter(|name| !implemented.iter().any(|gate| gate.name == *name))
            .map(|name| format!("feature gate {name} has no effect here: this program cannot switch it"))
            .collect()
    }

    /// Logs [`Self::warnings`].
    pub fn warn(&self, implemented: &[Gate]) {
        super::log(&self.warnings(implemented));
    }
}

impl FromStr for FeatureGates {
    type Err = GateError;

    fn from_str(text: &str) -> Result<Self, GateError> {
        let items = text.split(',').map(str::trim).filter(|item| !item.is_empty());
        let gates = items.map(|item| parse_gate(item).ok_or_else(|| GateError(item.to_owned())));
        gates.collect::<Result<_, _>>().map(Self)
    }
}

fn parse_gate(item: &str) -> Option<(String, bool)> {
    let (name, value) = item.strip_prefix("kube:").unwrap_or(item).split_once('=')?;
    let enabled = match value.trim() {
        "1" | "t" | "T" | "true" | "True" | "TRUE" => true,
        "0" | "f" | "F" | "false" | "False" | "FALSE" => false,
        _ => return None,
    };
    Some((name.trim().to_owned(), enabled))
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: Gate = Gate {
        name: "A",
        default: true,
    };

    #[test]
    fn gate_takes_effect_or_warns() {
        let gates: FeatureGates = "kube:A=False, B=false,".parse().unwrap();
        assert!(FeatureGates::default().enabled(A));
        assert!(!gates.enabled(A));
        assert_eq!(
            gates.warnings(&[A]),
            ["feature gate B has no effect here: this program cannot switch it"]
        );
    }

    #[test]
    fn rejects_malformed_items() {
        for text in ["A", "A=yes", "A=true,B="] {
            assert!(text.parse::<FeatureGates>().is_err(), "{text}");
        }
    }
}
