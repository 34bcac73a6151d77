//! Reads what upstream's kubeadm has installed on this machine: the kubelet's command and the static pods.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, bail, ensure};
use k8s_openapi::api::core::v1::{Container, Pod};
use kube::ResourceExt;
use serde_json::Value;

use crate::host::{health, services};
use crate::io::output::warn;
use crate::io::{files, process, text, yaml};
use crate::model::configuration::{Arg, flag_value, parse_flags};
use crate::model::layout::Layout;
use crate::model::service_manager::ServiceManager;
use crate::phase::preflight;

const FILE_BYTES_MAX: u64 = 1 << 20;

pub(super) struct Installation {
    pub kubelet_flags: Vec<Arg>,
    /// Those flags that come from `/etc/default/kubelet`, which Keelson's unit reads too.
    pub default_file_flags: Vec<Arg>,
    pub kubelet_config: Value,
    /// The drop-ins that replace the kubelet's command.
    pub drop_ins: Vec<PathBuf>,
    pub static_pods: BTreeMap<String, (PathBuf, Pod)>,
}

impl Installation {
    pub fn read(layout: &Layout) -> anyhow::Result<Self> {
        ensure!(
            ServiceManager::detect() == ServiceManager::Systemd,
            "adoption needs systemd"
        );
        let running = services::running(ServiceManager::Systemd, layout)?;
        let pid = running
            .get("kubelet")
            .context("kubelet.service is not running: only a working node can be adopted")?;
        let kubelet_flags = parse_flags(
            health::command_line(*pid)
                .iter()
                .skip(1)
                .filter(|word| !word.is_empty()),
        );
        let kubeconfig = layout.conf("kubelet");
        ensure!(
            flag_value(&kubelet_flags, "kubeconfig").map(Path::new) == Some(&kubeconfig),
            "the kubelet does not use {}, so kubeadm did not set it up",
            kubeconfig.display()
        );
        let config = flag_value(&kubelet_flags, "config").context("the kubelet has no --config")?;
        let mut kubelet_config = read_yaml::<serde_json::Map<_, _>>(config.as_ref())?;
        kubelet_config.retain(|key, _| key != "apiVersion" && key != "kind");
        let mut drop_ins = unit_files("DropInPaths")?;
        drop_ins.retain(|file| preflight::replaces_command(file));
        Ok(Self {
            default_file_flags: default_file_flags(*pid)?,
            kubelet_flags,
            kubelet_config: kubelet_config.into(),
            drop_ins,
            static_pods: static_pods(layout)?,
        })
    }

    /// The settings of the kubelet's unit that would be lost, by file.
    pub fn extra_unit_settings(&self) -> anyhow::Result<Vec<(PathBuf, String)>> {
        let mut found = Vec::new();
        for file in [unit_files("FragmentPath")?, self.drop_ins.clone()].concat() {
            let keys = extra_service_keys(&files::read(&file)?).join(", ");
            found.extend((!keys.is_empty()).then_some((file, keys)));
        }
        Ok(found)
    }

    pub fn pod(&self, name: &str) -> Option<&Pod> {
        self.static_pods.get(name).map(|(_, pod)| pod)
    }

    /// A setting of the kubelet, whose flag wins over its field.
    pub fn kubelet_setting(&self, flag_name: &str, field: &str) -> Option<&str> {
        flag_value(&self.kubelet_flags, flag_name)
            .or(self.kubelet_config[field].as_str())
            .filter(|value| !value.is_empty())
    }
}

/// The files that a property of the kubelet's unit names.
fn unit_files(property: &str) -> anyhow::Result<Vec<PathBuf>> {
    let shown = process::output(Command::new("systemctl").args([
        "show",
        "--value",
        "--property",
        property,
        "kubelet",
    ]))?;
    Ok(shown.split_whitespace().map(PathBuf::from).collect())
}

/// The keys of a `[Service]` section that do more than build the command and restart it. Values may be secret.
fn extra_service_keys(unit: &str) -> Vec<String> {
    const USUAL: [&str; 5] = [
        "CPUAccounting",
        "EnvironmentFile",
        "ExecStart",
        "MemoryAccounting",
        "Type",
    ];
    let unit = unit.replace("\\\n", " ");
    let section = unit
        .lines()
        .map(str::trim)
        .skip_while(|line| *line != "[Service]")
        .skip(1)
        .take_while(|line| !line.starts_with('['));
    let is_usual = |key: &str, value: &str| {
        USUAL.contains(&key)
            || ["#", ";", "Restart", "StartLimit"]
                .iter()
                .any(|start| key.starts_with(start))
            || key == "Environment" && value.trim_start_matches([' ', '"']).starts_with("KUBELET_")
    };
    let settings = section.filter_map(|line| line.split_once('='));
    settings
        .filter(|(key, value)| !is_usual(key.trim(), value))
        .map(|(key, _)| key.trim().to_owned())
        .collect()
}

fn default_file_flags(kubelet: u32) -> anyhow::Result<Vec<Arg>> {
    const ASSIGNMENT: &str = "KUBELET_EXTRA_ARGS=";
    let file = crate::render::units::KUBELET_FLAG_FILES
        .map(|path| files::read(path.as_ref()).unwrap_or_default())
        .join("\n");
    if !file.lines().any(|line| line.trim_start().starts_with(ASSIGNMENT)) {
        return Ok(Vec::new());
    }
    let environment = files::read(format!("/proc/{kubelet}/environ").as_ref())?;
    let value = environment
        .split('\0')
        .find_map(|entry| entry.strip_prefix(ASSIGNMENT));
    Ok(parse_flags(value.unwrap_or_default().split_whitespace()))
}

fn read_yaml<T: serde::de::DeserializeOwned>(path: &Path) -> anyhow::Result<T> {
    let parse = |bytes: Vec<u8>| anyhow::Ok(yaml::parse(&text::decode(&bytes)?)?);
    parse(files::read_at_most(path, FILE_BYTES_MAX)?).with_context(|| format!("parse {}", path.display()))
}

/// The manifests by the name of their pod. As for the kubelet, any file counts that is not hidden.
pub(super) fn static_pods(layout: &Layout) -> anyhow::Result<BTreeMap<String, (PathBuf, Pod)>> {
    let mut pods = BTreeMap::new();
    for path in files::entries(&layout.manifests()) {
        if files::name(&path).starts_with('.') || !path.is_file() {
            continue;
        }
        let Ok(pod) = read_yaml::<Pod>(&path).inspect_err(|error| warn(format!("{error:#}"))) else {
            continue;
        };
        if let Some((other, _)) = pods.insert(pod.name_any(), (path.clone(), pod)) {
            bail!(
                "{} and {} describe the same pod: move one out of the directory",
                other.display(),
                path.display()
            );
        }
    }
    Ok(pods)
}

pub(super) fn container_flags(container: &Container) -> Vec<Arg> {
    parse_flags(
        container
            .command
            .iter()
            .flatten()
            .skip(1)
            .chain(container.args.iter().flatten()),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_unit_settings_beyond_the_command() {
        let unit = "[Unit]\nAfter=a\n[Service]\nEnvironment=\"KUBELET_A=--a\"\nExecStart=kubelet \\\n --v=2\n\
            # A=b\nRestartSec=1\nIPAddressDeny = any\nEnvironment=HTTP_PROXY=a\n[Install]\nWantedBy=a\n";
        assert_eq!(extra_service_keys(unit), ["IPAddressDeny", "Environment"]);
    }

    #[test]
    fn refuses_a_leftover_copy_of_a_manifest() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(Some(dir.path().into()), None);
        let write = |name| {
            files::write_public(
                &layout.manifests().join(name),
                "{apiVersion: v1, kind: Pod, metadata: {name: etcd}}",
            )
            .unwrap()
        };
        write("etcd.yaml");
        write(".etcd.yaml.swp");
        assert_eq!(static_pods(&layout).unwrap().len(), 1);
        write("etcd.yaml.bak");
        assert!(
            static_pods(&layout)
                .unwrap_err()
                .to_string()
                .contains("describe the same pod")
        );
    }
}
