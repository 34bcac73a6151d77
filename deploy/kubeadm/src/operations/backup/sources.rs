//! Finds the operator's files that a control node needs: manifests, and what its settings name.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use crate::certificates::{kubeconfig, pki};
use crate::io::files;
use crate::model::settings::Settings;
use crate::operations::shared_keys;
use crate::render::{registries, units};

const NAMED_MAX: usize = 1024;
/// A larger file is not searched for the names of others.
const CONFIGURATION_BYTES_MAX: u64 = 1 << 20;
/// Flags that name what a component writes.
const OUTPUTS: [&str; 3] = ["audit-log-path", "log-file", "log-outputs"];
/// Settings that name a directory of configuration files.
const DIRECTORIES: [&str; 3] = ["config-dir", "staticPodPath", "image-credential-provider-config"];
const NOT_STORED: [&str; 5] = ["/proc", "/sys", "/dev", "/run", "/var/run"];
/// A node that is being adopted still has these static pods.
const UPSTREAM_PODS: [&str; 4] = [
    "etcd.yaml",
    "kube-apiserver.yaml",
    "kube-controller-manager.yaml",
    "kube-scheduler.yaml",
];

/// Static pods, the files that the settings name, and those that these files name in turn.
pub(super) fn named(settings: &Settings) -> anyhow::Result<BTreeSet<PathBuf>> {
    let (layout, mut pending) = (&settings.layout, Vec::new());
    let mut skipped = Vec::from_iter(NOT_STORED.map(PathBuf::from));
    skipped.retain(|dir| !layout.conf_dir().starts_with(dir));
    skipped.extend(shared_keys::paths(settings).into_iter().map(|(_, path)| path));
    skipped.extend(UPSTREAM_PODS.map(|name| layout.manifests().join(name)));
    // A restore issues new credentials, which it cannot do for an external CA.
    if settings.node.external_ca {
        &mut pending
    } else {
        &mut skipped
    }
    .extend(credentials(settings)?);
    pending.extend(files::entries(&layout.manifests()));
    paths_in(
        "",
        &json!([settings.cluster, settings.node]),
        Path::new(""),
        &mut pending,
    );
    let mut found = BTreeSet::new();
    while found.len() < NAMED_MAX
        && let Some(seen) = pending.pop()
    {
        let Some(path) = on_host(settings, &seen) else {
            continue;
        };
        if skipped.iter().any(|other| path.starts_with(other)) || !found.insert(path.clone()) {
            continue;
        }
        let bytes = files::read_at_most(&path, CONFIGURATION_BYTES_MAX).unwrap_or_default();
        for document in keelson_machinery::yaml::documents(&bytes).unwrap_or_default() {
            // A pod's other paths are inside its containers.
            let part = if document["kind"] == "Pod" {
                &document["spec"]["volumes"]
            } else {
                &document
            };
            paths_in("", part, seen.parent().unwrap_or(&seen), &mut pending);
        }
    }
    Ok(found)
}

/// The operator's changes to units: drop-ins and environment files.
pub(super) fn overrides(settings: &Settings) -> Vec<PathBuf> {
    let drop_ins = units::ALL
        .iter()
        .flat_map(|unit| files::entries(&registries::drop_in_dir(&settings.layout, unit)));
    let all = units::of(settings).unwrap_or_default().into_iter();
    drop_ins
        .chain(all.filter_map(|unit| Some(unit.extra_args_from?.0.into())))
        .filter(|path| files::read(path).is_ok_and(|text| text != crate::model::adoption::DROP_IN_MASK))
        .collect()
}

fn credentials(settings: &Settings) -> anyhow::Result<Vec<PathBuf>> {
    let layout = &settings.layout;
    let mut paths = vec![layout.kubelet().join("pki")];
    paths.extend(
        kubeconfig::identities(settings)
            .iter()
            .map(|identity| layout.conf(identity.file)),
    );
    for leaf in pki::leaves(settings)? {
        paths.extend(["crt", "key"].map(|end| layout.pki_file(&format!("{}.{end}", leaf.file))));
    }
    Ok(paths)
}

/// Adds every text of a document that could be a path. Relative ones are below `dir`.
fn paths_in(name: &str, value: &Value, dir: &Path, paths: &mut Vec<PathBuf>) {
    match value {
        Value::Array(items) => items.iter().for_each(|item| paths_in(name, item, dir, paths)),
        Value::Object(fields) => {
            for (key, field) in fields {
                let flag = value["name"].as_str().filter(|_| key == "value");
                paths_in(flag.unwrap_or(key), field, dir, paths);
            }
        }
        Value::String(text) => {
            let flag = text.strip_prefix("--").and_then(|flag| flag.split_once('='));
            let (name, text) = flag.unwrap_or((name, text));
            if DIRECTORIES.contains(&name) {
                paths.extend(files::entries(text.as_ref()));
            }
            if !OUTPUTS.contains(&name) {
                paths.extend(text.split([',', ':']).map(|part| dir.join(part)));
            }
        }
        _ => {}
    }
}

/// The file that a component sees at a path, which may be in one of its extra volumes.
fn on_host(settings: &Settings, seen: &Path) -> Option<PathBuf> {
    let config = &settings.cluster.config;
    let volumes = [
        &config.api_server.extra_volumes,
        &config.controller_manager.extra_volumes,
        &config.scheduler.extra_volumes,
    ];
    let mounted = volumes.into_iter().flatten().filter_map(|volume| {
        Some(Path::new(&volume.host_path).join(seen.strip_prefix(&volume.mount_path).ok()?))
    });
    mounted
        .chain([seen.to_owned()])
        .find(|path| path.is_absolute() && path.is_file())
}
