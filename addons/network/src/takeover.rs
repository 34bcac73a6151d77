//! Detects that the container runtime has changed to another pod network.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Result;
use keelson_base::health::Condition;
use serde_json::Value;
use tokio::sync::Notify;

use crate::cni::{bridge_ranges, file_names, items, read_conf};
use crate::directory_watch::DirectoryWatch;
use crate::flags::Flags;
use crate::render::{CONF_FILE, NETWORK};
use crate::wake::SLOW_PASS_INTERVAL;

const CONTAINERD_CONFIG: &str = "/etc/containerd/config.toml";
/// Where runtimes look for plugins unless they are told otherwise.
const DEFAULT_PLUGIN_DIRS: [&str; 3] = ["/opt/cni/bin", "/usr/lib/cni", "/usr/libexec/cni"];
/// How often a file that takes precedence is checked. Its plugin's directory may not exist yet, and cannot be watched.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a new file must stay usable before this network gives way, because only a restart undoes that.
const SETTLE: Duration = Duration::from_secs(5);

/// Waits until the runtime can use another pod network, and returns the name of its file. Notifies `changed` of every
/// change in the configuration directory.
///
/// While the other file names no plugin, or a missing one, no pod can move to it. Ours then stays for the running pods.
pub async fn superseded(flags: &Flags, changed: &Notify, ready: &Condition) -> Result<String> {
    let (dir, watch) = (&flags.cni_conf_dir, DirectoryWatch::new());
    let (mut last_problem, mut usable_since) = (None, None);
    // A file that is there at the start keeps this network from being set up at all.
    let mut wait = Duration::ZERO;
    loop {
        watch.follow(dir)?;
        let read = |name: &str| std::fs::read_to_string(dir.join(name)).unwrap_or_default();
        let own = read_conf(dir);
        let first = file_names(dir)
            .into_iter()
            .filter(|name| supersedes(name, &read(name), &own))
            .min();
        let mut problem = None;
        let since = usable_since.take().unwrap_or_else(Instant::now);
        if let Some(name) = &first {
            let conf = serde_json::from_str(&read(name)).unwrap_or_default();
            match obstacle(&conf, &runtime_plugin_dirs()) {
                _ if has_pods(&conf, &flags.cni_state_dir) => return Ok(name.clone()),
                None if since.elapsed() >= wait => return Ok(name.clone()),
                None => usable_since = Some(since),
                Some(why) => {
                    problem = Some(format!(
                        "new pods cannot start: {name} takes precedence, but {why}"
                    ))
                }
            }
        }
        wait = SETTLE;
        if problem != last_problem {
            problem.iter().for_each(|problem| tracing::warn!("{problem}"));
            problem
                .as_ref()
                .map_or_else(|| ready.pass(), |problem| ready.fail(problem));
            last_problem = problem;
        }
        tokio::select! {
            outcome = watch.changed() => {
                outcome?;
                changed.notify_one();
            }
            () = tokio::time::sleep(if first.is_some() { CHECK_INTERVAL } else { SLOW_PASS_INTERVAL }) => {}
        }
    }
}

/// Runtimes use the first file by name. Multus, other plugins that name our network or file, and copies of our
/// configuration under any name still depend on us.
fn supersedes(name: &str, text: &str, own: &Value) -> bool {
    let is_conf = [".conf", ".conflist", ".json"]
        .iter()
        .any(|suffix| name.ends_with(suffix));
    let is_other =
        serde_json::from_str::<Value>(text).is_ok_and(|conf| !is_copy(&conf, own) && !names_ours(&conf));
    is_conf && name < CONF_FILE && is_other && !text.contains("\"multus")
}

/// The same ranges are not enough, because an independent bridge network also takes them from the Node.
fn is_copy(conf: &Value, own: &Value) -> bool {
    let settings = |list: &Value| {
        let bridge = items(&list["plugins"])
            .iter()
            .find(|plugin| plugin["type"] == "bridge")?;
        let mut fields = bridge.as_object()?.clone();
        // These change while the network runs.
        fields.retain(|key, _| key != "mtu" && key != "ipam");
        Some((fields, bridge_ranges(list)))
    };
    own["name"] == NETWORK && settings(own).is_some_and(|ours| settings(conf) == Some(ours))
}

/// Whether a configuration, or one that is nested in it, has our network's name or refers to our file.
fn names_ours(conf: &Value) -> bool {
    match conf {
        Value::Object(fields) => conf["name"] == NETWORK || fields.values().any(names_ours),
        Value::Array(elements) => elements.iter().any(names_ours),
        Value::String(text) => text.ends_with(CONF_FILE),
        _ => false,
    }
}

/// Where the runtime looks for CNI plugins.
pub fn runtime_plugin_dirs() -> Vec<PathBuf> {
    plugin_dirs(&std::fs::read_to_string(CONTAINERD_CONFIG).unwrap_or_default())
}

/// The directories that `bin_dir` or `bin_dirs` name in containerd's configuration, or else the usual ones.
fn plugin_dirs(config: &str) -> Vec<PathBuf> {
    let settings = config
        .lines()
        .filter(|line| line.trim_start().starts_with("bin_dir"));
    let words = settings.flat_map(|line| line.split('#').next().unwrap_or(line).split(['"', '\'']));
    let named: Vec<_> = words
        .filter(|word| word.starts_with('/'))
        .map(PathBuf::from)
        .collect();
    if named.is_empty() {
        return DEFAULT_PLUGIN_DIRS.map(PathBuf::from).into();
    }
    named
}

/// Why the runtime cannot attach a pod with this configuration.
fn obstacle(conf: &Value, dirs: &[PathBuf]) -> Option<String> {
    if items(&conf["plugins"]).is_empty() && !conf["type"].is_string() {
        return Some("it names no plugin; remove the file".to_owned());
    }
    missing_plugin(conf, dirs).map(|plugin| {
        format!(
            "its plugin {plugin:?} is not in {dirs:?}, where the runtime looks; \
             link the plugin there or remove the file"
        )
    })
}

fn missing_plugin<'a>(conf: &'a Value, dirs: &[PathBuf]) -> Option<&'a str> {
    let plugins = items(&conf["plugins"]).iter().chain([conf]);
    plugins
        .filter_map(|plugin| plugin["type"].as_str())
        .find(|plugin| !dirs.iter().any(|dir| dir.join(plugin).exists()))
}

/// A cached result proves that the runtime has found the plugins, wherever they are.
fn has_pods(conf: &Value, state_dir: &Path) -> bool {
    let prefix = format!("{}-", conf["name"].as_str().unwrap_or_default());
    let results = file_names(&state_dir.join("results"));
    results.iter().any(|name| name.starts_with(&prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_independent_network_that_sorts_first_supersedes_ours() {
        let copy =
            r#"{"name": "a", "plugins": [{"type": "bridge", "ipam": {"ranges": [[{"subnet": "RANGE"}]]}}]}"#;
        let [same_range, other_range] =
            ["10.244.1.0/24", "10.88.0.0/16"].map(|range| copy.replace("RANGE", range));
        let [other_mtu, masquerading] = [r#""mtu": 1400, "ipam""#, r#""ipMasq": true, "ipam""#]
            .map(|to| same_range.replace(r#""ipam""#, to));
        let mut own: Value = serde_json::from_str(&same_range).unwrap();
        own["name"] = NETWORK.into();
        for (name, text, expected) in [
            ("01-renamed.conflist", same_range.as_str(), false),
            ("01-renamed.conflist", other_mtu.as_str(), false),
            ("10-containerd-net.conflist", masquerading.as_str(), true),
            ("01-bridge.conflist", other_range.as_str(), true),
            (
                "00-meta.conf",
                r#"{"name": "meta", "delegates": [{"name": "keelson"}]}"#,
                false,
            ),
            (
                "00-meta.conf",
                r#"{"name": "meta", "default": "/etc/cni/net.d/10-keelson.conflist"}"#,
                false,
            ),
            ("05-cilium.conflist", r#"{"name": "cilium"}"#, true),
            ("10-flannel.conflist", r#"{"name": "cbr0"}"#, true),
            ("10-flannel.conflist.bak", r#"{"name": "cbr0"}"#, false),
            ("10-calico.conflist", "", false),
            ("87-podman.conflist", r#"{"name": "podman"}"#, false),
            ("00-multus.conf", r#"{"type": "multus-shim"}"#, false),
            ("02-mesh.conflist", r#"{"name": "keelson"}"#, false),
        ] {
            assert_eq!(supersedes(name, text, &own), expected, "{name}");
        }
    }

    #[test]
    fn reads_plugin_directories_from_containerds_configuration() {
        for (config, expected) in [
            (
                "  bin_dir = \"/usr/lib/cni\" # \"/old\"\nconf_dir = \"/etc\"",
                &["/usr/lib/cni"][..],
            ),
            ("bin_dir = ''\nbin_dirs = ['/a', '/b']", &["/a", "/b"]),
            ("# bin_dir = \"/a\"", &DEFAULT_PLUGIN_DIRS),
        ] {
            assert_eq!(
                plugin_dirs(config),
                Vec::from_iter(expected.iter().map(PathBuf::from))
            );
        }
    }
}
