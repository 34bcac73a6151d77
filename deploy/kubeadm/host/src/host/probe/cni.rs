//! Whether the CNI configuration that the runtime has loaded can attach a pod.
//!
//! Every plugin must be installed. The standard ones are also run, between two scratch namespaces. Others are not,
//! because they need a Pod object or change the cluster.

use std::io::{Seek, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use serde_json::Value;

use super::namespace::Namespace;
use crate::io::process;

const TRIAL_LIMIT: Duration = Duration::from_secs(20);

#[derive(Debug, thiserror::Error)]
pub enum Fault {
    #[error("its plugin {0:?} is not installed in {1:?}")]
    Missing(String, Vec<PathBuf>),
    #[error("its plugin {0:?} fails: {1}")]
    Refused(String, String),
}

#[derive(Clone, PartialEq)]
pub struct Configuration {
    plugin_dirs: Vec<PathBuf>,
    list: Value,
}

impl Configuration {
    /// Reads `cniconfig` of containerd's verbose status. `None` if it has no network for pods.
    pub fn parse(text: &str) -> Option<Self> {
        let loaded: Value = serde_json::from_str(text).ok()?;
        let network = loaded["Networks"]
            .as_array()?
            .iter()
            .find(|network| network["IFName"] != "lo")?;
        Some(Self {
            plugin_dirs: serde_json::from_value(loaded["PluginDirs"].clone()).ok()?,
            list: serde_json::from_str(network["Config"]["Source"].as_str()?).ok()?,
        })
    }

    pub fn name(&self) -> &str {
        self.list["name"].as_str().unwrap_or_default()
    }

    fn find(&self, plugin: &str) -> Result<PathBuf, Fault> {
        let is_program = |path: &PathBuf| {
            path.metadata()
                .is_ok_and(|file| file.is_file() && file.len() > 0 && file.permissions().mode() & 0o111 != 0)
        };
        let found = self
            .plugin_dirs
            .iter()
            .map(|dir| dir.join(plugin))
            .find(is_program);
        found.ok_or_else(|| Fault::Missing(plugin.to_owned(), self.plugin_dirs.clone()))
    }

    pub fn require_plugins(&self) -> Result<(), Fault> {
        for plugin in self.list["plugins"].as_array().into_iter().flatten() {
            // Other plugins may implement their IPAM themselves.
            let ipam = plugin["ipam"]["type"].as_str().filter(|_| is_standard(plugin));
            plugin["type"]
                .as_str()
                .into_iter()
                .chain(ipam)
                .try_for_each(|name| self.find(name).map(drop))?;
        }
        Ok(())
    }

    /// The outer error means that the trial could not be made.
    pub fn try_out(&self) -> anyhow::Result<Result<(), Fault>> {
        let mut plugin = self.list["plugins"][0].clone();
        if !is_standard(&plugin) || plugin["ipam"]["type"] != "host-local" {
            return Ok(Ok(()));
        }
        let name = plugin["type"].as_str().unwrap_or_default().to_owned();
        let (host, pod, leases) = (Namespace::new()?, Namespace::new()?, tempfile::tempdir()?);
        (plugin["name"], plugin["cniVersion"]) = (self.list["name"].clone(), self.list["cniVersion"].clone());
        plugin["ipam"]["dataDir"] = leases.path().to_str().into();
        // With encryption, this is a file of the WireGuard device, which the trial's namespace lacks.
        plugin["ipam"]["resolvConf"] = Value::Null;
        let mut input = tempfile::tempfile()?;
        input.write_all(plugin.to_string().as_bytes())?;
        input.rewind()?;
        let mut command = process::limited(&self.find(&name)?, TRIAL_LIMIT);
        command
            .envs([
                ("CNI_COMMAND", "ADD"),
                ("CNI_CONTAINERID", "trial"),
                ("CNI_IFNAME", "eth0"),
            ])
            .env("CNI_NETNS", pod.path()?)
            .env("CNI_PATH", std::env::join_paths(&self.plugin_dirs)?)
            .stdin(input);
        let output = host.enter(|| command.output())??;
        if output.status.success() {
            return Ok(Ok(()));
        }
        let error: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        let message = error["msg"]
            .as_str()
            .with_context(|| format!("{name} ended with {}", output.status))?;
        Ok(Err(Fault::Refused(name, message.to_owned())))
    }
}

/// Plugins that get their ranges from the runtime cannot be run without it.
fn is_standard(plugin: &Value) -> bool {
    (plugin["type"] == "bridge" || plugin["type"] == "ptp") && plugin["capabilities"]["ipRanges"] != true
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn names_a_missing_chained_plugin() {
        let source = json!({"name": "a", "plugins": [{"type": "sh"}, {"type": "mesh"}]}).to_string();
        let mut loaded =
            json!({"PluginDirs": ["/bin"], "Networks": [{"IFName": "lo"}, {"Config": {"Source": source}}]});
        let fault = Configuration::parse(&loaded.to_string())
            .unwrap()
            .require_plugins()
            .unwrap_err();
        assert_eq!(
            fault.to_string(),
            r#"its plugin "mesh" is not installed in ["/bin"]"#
        );
        loaded["Networks"].as_array_mut().unwrap().pop();
        assert!(Configuration::parse(&loaded.to_string()).is_none());
    }
}
