//! Makes the components of a node with an IPv6 address listen on IPv6.
//!
//! For upstream's programs, `0.0.0.0` means both families. For ours it means IPv4, so that a firewall without IPv6 rules
//! exposes nothing. `::` means both for either.

use serde_json::Value;

use crate::model::settings::Settings;

pub(super) const ANY: &str = "0.0.0.0";
pub(super) const PROXY_HEALTH: &str = "0.0.0.0:10256";

/// The replacement of a URL or of an address, with or without a port, if it needs one.
fn widened(settings: &Settings, address: &str) -> Option<String> {
    if let Some(rest) = address.strip_prefix("http://") {
        return widened(settings, rest).map(|address| format!("http://{address}"));
    }
    match address
        .strip_prefix(ANY)
        .filter(|_| settings.node.address.is_ipv6())?
    {
        "" => Some("::".to_owned()),
        port => Some(format!("[::]{port}")),
    }
}

/// `default` is the program's value without the flag.
pub(super) fn widen_flag(settings: &Settings, command: &mut Vec<String>, name: &str, default: &str) {
    let prefix = format!("--{name}=");
    let given = command.iter().rev().find_map(|word| word.strip_prefix(&prefix));
    if let Some(address) = widened(settings, given.unwrap_or(default)) {
        command.retain(|word| !word.starts_with(&prefix));
        command.push(prefix + &address);
    }
}

/// The same for a field of a configuration file.
pub(super) fn widen_field(settings: &Settings, file: &mut Value, name: &str, default: &str) {
    let given = file[name].as_str().filter(|text| !text.is_empty());
    if let Some(address) = widened(settings, given.unwrap_or(default)) {
        file[name] = address.into();
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::model::addons::optional::METRICS;
    use crate::render::{objects, units};

    fn node_at(address: &str) -> Settings {
        let mut settings = crate::testing::sample();
        settings.node.address = address.parse().unwrap();
        settings
    }

    #[test]
    fn replaces_only_the_ipv4_wildcard_and_only_on_ipv6_nodes() {
        for (node, given, expected) in [
            ("fd00::1", "0.0.0.0", "::"),
            ("fd00::1", "0.0.0.0:9", "[::]:9"),
            ("fd00::1", "127.0.0.1", "127.0.0.1"),
            ("192.0.2.1", "0.0.0.0", "0.0.0.0"),
        ] {
            let (mut command, mut file) = (vec![format!("--a={given}")], json!({"a": given}));
            widen_flag(&node_at(node), &mut command, "a", ANY);
            widen_field(&node_at(node), &mut file, "a", ANY);
            assert_eq!(command, [format!("--a={expected}")]);
            assert_eq!(file["a"], expected);
        }
    }

    #[test]
    fn ports_that_other_nodes_use_listen_on_ipv6() {
        let settings = node_at("fd00::1");
        let mut all = units::of(&settings).unwrap();
        all.push(units::optional::unit(&settings, &METRICS));
        all.retain(|unit| {
            unit.command
                .iter()
                .any(|word| word.ends_with("=::") || word.contains("=[::]"))
        });
        let names = Vec::from_iter(all.iter().map(|unit| unit.name));
        assert_eq!(names, ["kube-apiserver", "kube-proxy", METRICS.unit]);
        assert_eq!(
            objects::node_kubelet_configuration(&settings).unwrap()["address"],
            "::"
        );
    }
}
