//! Finds the CNI network of CRI-O, which unlike containerd does not report it.

use super::cni_cache::RESULTS_DIR;
use serde_json::{Value, json};
use std::fs;
use std::path::Path;

/// CRI-O's default `network_dir`.
const CONFIG_DIR: &str = "/etc/cni/net.d";

/// The network that CRI-O gives to new sandboxes, in the form of containerd's `cniconfig`. Null if it is unknown.
///
/// CRI-O may be configured otherwise, so for a sandbox the network counts only if libcni has attached it there.
pub(crate) fn of_crio(sandbox_id: Option<&str>) -> Value {
    first_network(Path::new(CONFIG_DIR), Path::new(RESULTS_DIR), sandbox_id).unwrap_or_default()
}

fn first_network(configs: &Path, results: &Path, sandbox_id: Option<&str>) -> Option<Value> {
    let files = fs::read_dir(configs).ok()?.flatten().map(|entry| entry.path());
    let is_config = |path: &Path| {
        path.extension()
            .is_some_and(|end| end == "conf" || end == "conflist" || end == "json")
    };
    let source = fs::read_to_string(files.filter(|path| is_config(path)).min()?).ok()?;
    let config: Value = serde_json::from_str(&source).ok()?;
    let name = config["name"].as_str()?;
    let is_attached = sandbox_id.is_none_or(|id| results.join(format!("{name}-{id}-eth0")).exists());
    is_attached.then(|| json!({"Networks": [{"Config": {"Name": name, "Source": source}}]}))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn takes_the_first_configuration_and_needs_a_result_for_a_sandbox() {
        let dir = tempfile::tempdir().unwrap();
        for (file, name) in [
            ("00.bak", "old"),
            ("10.conflist", "keelson"),
            ("20.conf", "other"),
            ("keelson-a-eth0", ""),
        ] {
            fs::write(dir.path().join(file), json!({"name": name}).to_string()).unwrap();
        }
        let name = |sandbox| {
            Some(first_network(dir.path(), dir.path(), sandbox)?["Networks"][0]["Config"]["Name"].clone())
        };
        let expected = Some(json!("keelson"));
        assert_eq!(
            [None, Some("a"), Some("b")].map(name),
            [expected.clone(), expected, None]
        );
    }
}
