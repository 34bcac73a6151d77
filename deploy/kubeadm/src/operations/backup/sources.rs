//! Finds the operator's files that a control node needs: manifests, and what its settings name.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use crate::certificates::{kubeconfig, pki};
use crate::io::{files, ownership, watch};
use crate::model::settings::Settings;
use crate::operations::shared_keys;
use crate::render::{registries, units};

const NAMED_MAX: usize = 1024;
/// A larger file is not searched for the names of others.
const CONFIGURATION_BYTES_MAX: u64 = 1 << 20;
/// Settings that name what a component writes, or programs.
const OUTPUTS: [&str; 5] = [
    "audit-log-path",
    "log-file",
    "log-outputs",
    "podLogsDir",
    "volumePluginDir",
];
/// Settings that name a directory of configuration files.
const DIRECTORIES: [&str; 4] = [
    "config-dir",
    "image-credential-provider-config",
    "staticManifestsDir",
    "staticPodPath",
];
/// How the names of settings end that hold a path in upstream's configuration files, in lower case.
const PATH_SETTINGS: [&str; 12] = [
    "cabundle",
    "certificate-authority",
    "client-certificate",
    "client-key",
    "clientcert",
    "clientkey",
    "command",
    "conf",
    "config",
    "dir",
    "file",
    "path",
];
/// Stands for the setting of a pod's volume. That file is saved, but the paths in it are those of containers.
const VOLUME: &str = "volume path";
const NOT_STORED: [&str; 5] = ["/proc", "/sys", "/dev", "/run", "/var/run"];
/// A node that is being adopted still has these static pods.
const UPSTREAM_PODS: [&str; 4] = [
    "etcd.yaml",
    "kube-apiserver.yaml",
    "kube-controller-manager.yaml",
    "kube-scheduler.yaml",
];

/// What the settings name.
#[derive(Default)]
pub(super) struct Named {
    pub files: BTreeSet<PathBuf>,
    /// Those that a component needs even if they are empty.
    pub directories: BTreeSet<PathBuf>,
    pub omitted: Vec<(PathBuf, Omission)>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum Omission {
    #[error("a setting names this directory, and backups save only known ones")]
    Directory,
    #[error("it names other files, but users other than root can change {}", .0.display())]
    Untrusted(PathBuf),
    #[error("the settings name more than {NAMED_MAX} files")]
    TooMany,
    #[error("{0}")]
    Unlisted(anyhow::Error),
}

/// A setting's name, and the path in its value as the component sees it.
type Reference = (String, PathBuf);

/// Static pods, the files that the settings name, and those that these files name in turn.
pub(super) fn named(settings: &Settings) -> anyhow::Result<Named> {
    let (layout, mut credentials_needed) = (&settings.layout, Vec::new());
    let mut skipped = Vec::from_iter(NOT_STORED.map(PathBuf::from));
    skipped.retain(|dir| !layout.conf_dir().starts_with(dir));
    skipped.extend(shared_keys::paths(settings).into_iter().map(|(_, path)| path));
    skipped.extend(UPSTREAM_PODS.map(|name| layout.manifests().join(name)));
    // A restore issues new credentials, which it cannot do for an external CA.
    if settings.node.external_ca {
        &mut credentials_needed
    } else {
        &mut skipped
    }
    .extend(credentials(settings)?);
    let known = credentials_needed
        .into_iter()
        .chain(files::entries(&layout.manifests()));
    let mut pending = Vec::from_iter(known.map(|path| (String::new(), path)));
    references(
        "",
        &json!([settings.cluster, settings.node]),
        Path::new(""),
        &mut pending,
    );
    // Most directories in these settings hold the node's own state.
    pending.retain(|(name, _)| !is_directory_setting(name) || name == "image-credential-provider-bin-dir");
    let (mut named, mut followed) = (Named::default(), BTreeSet::new());
    while let Some((name, seen)) = pending.pop() {
        let Some(path) =
            on_host(settings, &seen).filter(|path| !skipped.iter().any(|other| path.starts_with(other)))
        else {
            continue;
        };
        if named.files.len() == NAMED_MAX {
            named.omitted.push((path, Omission::TooMany));
            break;
        } else if path.is_dir() {
            pending.extend(named.add_directory(&name, &path, &seen));
        } else if path.is_file() {
            if name != VOLUME && followed.insert(path.clone()) {
                pending.extend(named.follow(settings, &path, seen.parent().unwrap_or(&seen)));
            }
            named.files.insert(path);
        }
    }
    Ok(named)
}

impl Named {
    fn add_directory(&mut self, setting: &str, path: &Path, seen: &Path) -> Vec<Reference> {
        if is_directory_setting(setting) {
            self.omitted.push((path.to_owned(), Omission::Directory));
        }
        if !DIRECTORIES.contains(&setting) || !self.directories.insert(path.to_owned()) {
            return Vec::new();
        }
        let listed = watch::files_below(path).unwrap_or_else(|error| {
            self.omitted.push((path.to_owned(), Omission::Unlisted(error)));
            Vec::new()
        });
        let inside = listed.iter().filter_map(|file| file.strip_prefix(path).ok());
        inside.map(|file| (String::new(), seen.join(file))).collect()
    }

    /// What a file names, unless another user could have it name any file of root's. Relative paths are below `dir`.
    fn follow(&mut self, settings: &Settings, path: &Path, dir: &Path) -> Vec<Reference> {
        let (bytes, mut found) = (
            files::read_at_most(path, CONFIGURATION_BYTES_MAX).unwrap_or_default(),
            Vec::new(),
        );
        for document in keelson_machinery::yaml::documents(&bytes).unwrap_or_default() {
            if document["kind"] == "Pod" {
                let volumes = document["spec"]["volumes"].as_array().into_iter().flatten();
                let paths = volumes.filter_map(|volume| volume["hostPath"]["path"].as_str());
                found.extend(paths.map(|path| (VOLUME.to_owned(), path.into())));
            } else {
                references("", &document, dir, &mut found);
            }
        }
        found.retain(|(name, seen)| {
            PATH_SETTINGS.iter().any(|end| name.to_lowercase().ends_with(end))
                && on_host(settings, seen).is_some()
        });
        let open = ownership::controlled_by_others(path, &settings.layout.conf_dir());
        if let Some(open) = open
            .unwrap_or_else(|_| Some(path.to_owned()))
            .filter(|_| !found.is_empty())
        {
            self.omitted.push((path.to_owned(), Omission::Untrusted(open)));
            found.clear();
        }
        found
    }
}

/// Whether a setting names a directory that backups do not know.
fn is_directory_setting(name: &str) -> bool {
    name.to_lowercase().ends_with("dir") && !DIRECTORIES.contains(&name)
}

/// The operator's changes to this machine: drop-ins, environment files, holds and the firewall's record.
pub(super) fn overrides(settings: &Settings) -> Vec<PathBuf> {
    let drop_ins = units::ALL
        .iter()
        .flat_map(|unit| files::entries(&registries::drop_in_dir(&settings.layout, unit)));
    let all = units::of(settings).unwrap_or_default().into_iter();
    drop_ins
        .chain(files::entries(&crate::model::holds::directory(&settings.layout)))
        .chain([crate::model::firewall::Permission::path(&settings.layout)])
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
fn references(name: &str, value: &Value, dir: &Path, paths: &mut Vec<Reference>) {
    match value {
        Value::Array(items) => items.iter().for_each(|item| references(name, item, dir, paths)),
        Value::Object(fields) => {
            for (key, field) in fields {
                let flag = value["name"].as_str().filter(|_| key == "value");
                references(flag.unwrap_or(key), field, dir, paths);
            }
        }
        Value::String(text) => {
            let flag = text.strip_prefix("--").and_then(|flag| flag.split_once('='));
            let (name, text) = flag.unwrap_or((name, text));
            if !OUTPUTS.contains(&name) {
                paths.extend(
                    text.split([',', ':'])
                        .filter(|part| !part.is_empty())
                        .map(|part| (name.to_owned(), dir.join(part))),
                );
            }
        }
        _ => {}
    }
}

/// The file or directory that a component sees at a path, which may be in one of its extra volumes.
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
        .find(|path| path.is_absolute() && path.exists())
}
