//! Our file in the CNI configuration directory. Service meshes append their plugins to it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use ipnet::IpNet;
use serde_json::Value;

use crate::file;
use crate::render::{BRIDGE, CONF_FILE, NETWORK, WIREGUARD};

/// Sets our own fields and plugins, and keeps the others. The runtime never sees half of the file.
pub fn update_conf(dir: &Path, text: &str) -> Result<()> {
    let (path, present) = (dir.join(CONF_FILE), read_conf(dir));
    ensure!(
        !is_other_network(&present),
        "{} configures another network; rename or remove it",
        path.display()
    );
    let merged = merge(present.clone(), &serde_json::from_str(text)?);
    if merged == present {
        return Ok(());
    }
    file::write(&path, format!("{merged:#}\n").as_bytes(), 0o644)
}

/// Makes the configuration `text` start pods only while the WireGuard device exists.
///
/// The file outlives a reboot, but the rules that block plain text do not. host-local fails if it cannot open its
/// `resolvConf`, and finds no DNS setting in this one.
pub fn require_encryption(text: &str) -> Result<String> {
    let mut conf: Value = serde_json::from_str(text)?;
    conf["plugins"][0]["ipam"]["resolvConf"] = device_file().into();
    Ok(conf.to_string())
}

/// Whether our file was written with [`require_encryption`].
pub fn requires_encryption(dir: &Path) -> bool {
    items(&read_conf(dir)["plugins"])
        .iter()
        .any(|plugin| plugin["ipam"]["resolvConf"] == device_file())
}

fn device_file() -> String {
    format!("/proc/sys/net/ipv4/conf/{WIREGUARD}/forwarding")
}

/// Removes our file, unless it configures another network.
pub fn remove_conf(dir: &Path) -> Result<()> {
    if is_other_network(&read_conf(dir)) {
        return Ok(());
    }
    file::remove(&dir.join(CONF_FILE))
}

/// The pod ranges in our file.
pub fn configured_ranges(dir: &Path) -> Vec<IpNet> {
    let conf = read_conf(dir);
    if conf["name"] == NETWORK {
        bridge_ranges(&conf)
    } else {
        Vec::new()
    }
}

/// The ranges from which a configuration list gives addresses on our bridge.
pub fn bridge_ranges(conf: &Value) -> Vec<IpNet> {
    let plugins = items(&conf["plugins"])
        .iter()
        .filter(|plugin| plugin["bridge"].as_str().is_none_or(|name| name == BRIDGE));
    let ranges = plugins.flat_map(|plugin| items(&plugin["ipam"]["ranges"]));
    ranges
        .filter_map(|set| set[0]["subnet"].as_str()?.parse().ok())
        .collect()
}

/// The MTU of new pods in our file.
pub fn configured_mtu(dir: &Path) -> Option<u32> {
    let conf = read_conf(dir);
    let bridge = items(&conf["plugins"])
        .iter()
        .find(|plugin| plugin["type"] == "bridge")?;
    bridge["mtu"].as_u64()?.try_into().ok()
}

/// What is cached about each sandbox on this network, under any network name. A partly written file is skipped.
///
/// A delegating plugin such as Multus keeps a cache of its own in a subdirectory, so a sandbox can occur twice. The
/// runtime's results come last.
pub fn cached_results(state_dir: &Path) -> impl Iterator<Item = Value> {
    let subdirectories = file_names(state_dir)
        .into_iter()
        .filter(|name| name != "networks");
    let delegated: Vec<PathBuf> = subdirectories
        .map(|name| state_dir.join(name).join("results"))
        .collect();
    let delegated = delegated
        .into_iter()
        .flat_map(read_results)
        .filter(|(_, cached)| is_on_bridge(cached));
    let direct = read_results(state_dir.join("results"))
        .filter(|(file, cached)| file.starts_with(NETWORK) || is_on_bridge(cached));
    delegated.chain(direct).map(|(_, cached)| cached)
}

/// With their file names.
fn read_results(dir: PathBuf) -> impl Iterator<Item = (String, Value)> {
    let files = file_names(&dir)
        .into_iter()
        .filter(|file| !file.starts_with("cni-loopback-"));
    files.filter_map(move |file| {
        let cached = serde_json::from_slice(&std::fs::read(dir.join(&file)).ok()?).ok()?;
        Some((file, cached))
    })
}

fn is_on_bridge(cached: &Value) -> bool {
    let mut links = items(&cached["result"]["interfaces"]).iter();
    links.any(|link| link["name"] == BRIDGE && link.get("sandbox").is_none())
}

/// The host's interfaces in the runtime's cached results for this network, with their MAC addresses.
pub fn host_interfaces(state_dir: &Path) -> BTreeMap<String, Vec<u8>> {
    let mut found = BTreeMap::new();
    for cached in cached_results(state_dir) {
        for interface in items(&cached["result"]["interfaces"]) {
            if let (Some(name), None) = (interface["name"].as_str(), interface.get("sandbox")) {
                let octets = interface["mac"].as_str().unwrap_or_default().split(':');
                let mac = octets.filter_map(|octet| u8::from_str_radix(octet, 16).ok());
                found.insert(name.to_owned(), mac.collect());
            }
        }
    }
    found
}

/// Our file. `Null` if it is missing or damaged.
pub fn read_conf(dir: &Path) -> Value {
    let bytes = std::fs::read(dir.join(CONF_FILE)).unwrap_or_default();
    serde_json::from_slice(&bytes).unwrap_or_default()
}

fn is_other_network(conf: &Value) -> bool {
    conf["name"].as_str().is_some_and(|name| name != NETWORK)
}

/// Plugins are identified by their type. One of ours that is missing goes where `ours` has it.
fn merge(present: Value, ours: &Value) -> Value {
    let mut plugins = items(&present["plugins"]).to_vec();
    plugins.retain(|plugin| plugin["type"].is_string());
    for (position, own) in items(&ours["plugins"]).iter().enumerate() {
        match plugins.iter_mut().find(|plugin| plugin["type"] == own["type"]) {
            Some(plugin) => *plugin = with_fields(plugin.take(), own),
            None => plugins.insert(position.min(plugins.len()), own.clone()),
        }
    }
    let mut merged = with_fields(present, ours);
    merged["plugins"] = plugins.into();
    merged
}

fn with_fields(mut object: Value, fields: &Value) -> Value {
    if !object.is_object() {
        return fields.clone();
    }
    for (key, value) in fields.as_object().into_iter().flatten() {
        object[key] = value.clone();
    }
    object
}

/// The elements of an array; none for any other value.
pub fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// The names in a directory; none if it does not exist.
pub fn file_names(dir: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    entries
        .filter_map(|entry| entry.file_name().into_string().ok())
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn repairs_a_damaged_file_and_leaves_another_networks_alone() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(CONF_FILE);
        let ours = json!({"name": NETWORK, "plugins": [{"type": "bridge"}, {"type": "portmap"}]});
        for damaged in [
            "",
            "{\"name\": \"kee",
            "[1]",
            "{\"plugins\": [1, {\"type\": \"portmap\"}]}",
        ] {
            std::fs::write(&path, damaged).unwrap();
            update_conf(dir.path(), &ours.to_string()).unwrap();
            assert_eq!(read_conf(dir.path()), ours, "{damaged}");
        }
        std::fs::write(&path, r#"{"name": "other"}"#).unwrap();
        assert!(update_conf(dir.path(), &ours.to_string()).is_err());
        remove_conf(dir.path()).unwrap();
        assert_eq!(read_conf(dir.path()), json!({"name": "other"}));
    }
}
