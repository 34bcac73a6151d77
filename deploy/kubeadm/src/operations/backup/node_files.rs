//! The operator's files in a backup. They are part of `cluster.json`, so that earlier releases can still open it.

use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use k8s_openapi::ByteString;
use serde::{Deserialize, Serialize};

use super::sources;
use crate::io::output::{say, warn};
use crate::io::{files, text, watch};
use crate::model::layout::Layout;
use crate::model::manifests::{self, FILE_BYTES_MAX};
use crate::model::settings::Settings;

/// After compression. With base64, this stays below the limit of `cluster.json`.
const TOTAL_BYTES_MAX: usize = 10 << 20;
const INACTIVE_SUFFIX: &str = ".from-backup";

#[derive(Default, Deserialize, Serialize)]
pub(crate) struct NodeFiles {
    saved: Vec<SavedFile>,
    /// Each path that the backup lacks, with the reason.
    pub omitted: Vec<String>,
}

#[derive(Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
struct SavedFile {
    path: String,
    mode: u32,
    zstd: ByteString,
    /// It changes a unit, and may name the machine.
    #[serde(default)]
    is_override: bool,
}

impl NodeFiles {
    /// A file that cannot be saved must not cost the cluster its backup, so it is only reported.
    pub(super) fn collect(settings: &Settings) -> Self {
        let (mut all, layout) = (Self::default(), &settings.layout);
        for path in sources::overrides(settings) {
            all.add(&path, files::read_at_most(&path, FILE_BYTES_MAX));
        }
        all.saved.iter_mut().for_each(|file| file.is_override = true);
        let named = sources::named(settings).inspect_err(|error| all.omit(&layout.conf_dir(), error));
        for path in named.unwrap_or_default() {
            all.add(&path, files::read_at_most(&path, FILE_BYTES_MAX));
        }
        let dir = layout.cluster_manifests();
        if dir.symlink_metadata().is_ok() {
            let listed = watch::files_below(&dir).inspect_err(|error| all.omit(&dir, error));
            for path in listed
                .iter()
                .flatten()
                .filter(|path| manifests::is_manifest(path))
            {
                all.add(path, manifests::read(path, layout));
            }
        }
        all
    }

    /// Records for the status what the newest backup lacks.
    pub(super) fn record_omissions(&self, layout: &Layout) -> anyhow::Result<()> {
        let Some(first) = self.omitted.first() else {
            return files::remove_file(&omissions_file(layout));
        };
        let notice = format!(
            "the newest backup lacks {} of this node's files, such as {first}",
            self.omitted.len()
        );
        files::write_secret(&omissions_file(layout), &notice)
    }

    fn add(&mut self, path: &Path, content: anyhow::Result<Vec<u8>>) {
        let used: usize = self
            .saved
            .iter()
            .map(|file| file.zstd.0.len() + file.path.len())
            .sum();
        let file = content.and_then(|bytes| {
            let zstd = ByteString(zstd::bulk::compress(&bytes, 3)?);
            ensure!(
                used + zstd.0.len() <= TOTAL_BYTES_MAX,
                "the files exceed {TOTAL_BYTES_MAX} compressed bytes"
            );
            Ok(SavedFile {
                path: path.to_str().context("its name is not UTF-8")?.to_owned(),
                mode: mode_of(path)?,
                zstd,
                is_override: false,
            })
        });
        match file {
            Ok(file) => self.saved.push(file),
            Err(error) => self.omit(path, &error),
        }
    }

    fn omit(&mut self, path: &Path, error: &anyhow::Error) {
        let why = format!("{}: {}", path.display(), error.root_cause());
        warn(format!("the backup lacks {why}"));
        self.omitted.push(why);
    }

    /// Writes the files that this machine lacks. `old` is the node that they come from.
    pub(crate) fn restore(&self, old: &Settings, new: &Settings) -> anyhow::Result<()> {
        let is_same = (&old.node.name, old.node.address) == (&new.node.name, new.node.address);
        let (old, new) = (&old.layout, &new.layout);
        for file in &self.saved {
            let moved = [Layout::cluster_manifests, Layout::manifests, Layout::units]
                .iter()
                .find_map(|dir| Some(dir(new).join(Path::new(&file.path).strip_prefix(dir(old)).ok()?)));
            let mut path = moved.unwrap_or_else(|| PathBuf::from(&file.path));
            if file.is_override && !is_same {
                path.as_mut_os_string().push(INACTIVE_SUFFIX);
                warn(format!(
                    "{} is from a machine with another name or address: check it, and remove the suffix to use it",
                    text::message(&path.to_string_lossy())
                ));
            }
            let name = text::message(&path.to_string_lossy());
            let bytes = zstd::bulk::decompress(&file.zstd.0, FILE_BYTES_MAX as usize)?;
            if path.symlink_metadata().is_err() {
                if path.starts_with(new.cluster_manifests()) {
                    files::create_private_dir(&new.cluster_manifests())?;
                }
                // A read-only directory must not make the whole backup useless.
                match files::replace(&path, file.mode & 0o755, |out| Ok(out.write_all(&bytes)?)) {
                    Ok(()) => say("restore", format!("Restored {name}")),
                    Err(error) => warn(format!("a file is not restored: {error:#}")),
                }
            } else if !path.is_file() || files::read_at_most(&path, FILE_BYTES_MAX).ok() != Some(bytes) {
                warn(format!(
                    "keeping this machine's {name}, which differs from the backup's"
                ));
            }
        }
        Ok(())
    }
}

fn omissions_file(layout: &Layout) -> PathBuf {
    layout.kubelet().join("keelson-backup-omissions")
}

/// What the status says if the newest backup is incomplete.
pub(crate) fn notice(layout: &Layout) -> Option<String> {
    files::read(&omissions_file(layout)).ok()
}

/// A file that only its directory kept private stays private.
fn mode_of(path: &Path) -> std::io::Result<u32> {
    let is_open = |dir: &Path| dir.metadata().is_ok_and(|dir| dir.mode() & 0o001 != 0);
    let mask = if path.canonicalize()?.ancestors().skip(1).all(is_open) {
        0o755
    } else {
        0o700
    };
    Ok(path.metadata()?.mode() & mask)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn drop_ins_take_effect_only_on_a_machine_of_the_same_name() {
        let (_dir, settings) = crate::testing::control_node();
        let dir = settings.layout.units().join("kube-apiserver.service.d");
        files::write_public(&dir.join("proxy.conf"), "[Service]").unwrap();
        let saved = NodeFiles::collect(&settings);
        for (name, expected) in [("one", "proxy.conf"), ("other", "proxy.conf.from-backup")] {
            std::fs::remove_dir_all(&dir).unwrap();
            let mut new = settings.clone();
            new.node.name = name.to_owned();
            saved.restore(&settings, &new).unwrap();
            assert_eq!(files::entries(&dir), [dir.join(expected)]);
        }
    }

    #[test]
    fn restores_manifests_and_named_files_but_no_logs_or_credentials() {
        let (dir, mut settings) = crate::testing::control_node();
        let at = |name: &str| dir.path().join(name);
        let api_server = json!({
            "extraArgs": [
                {"name": "admission-control-config-file", "value": "/mounted/admission.yaml"},
                {"name": "audit-log-path", "value": at("audit.log")},
                {"name": "tls-cert-file", "value": at("pki/apiserver.crt")},
            ],
            "extraVolumes": [{"hostPath": at("own"), "mountPath": "/mounted"}],
        });
        settings.cluster.config.api_server = serde_json::from_value(api_server).unwrap();
        let flag = format!("--config={}", at("patched").display());
        settings.node.patches = vec![crate::model::patches::Patch::adding_arguments(
            "kube-scheduler",
            &[flag],
        )];
        let needed = [
            "cluster-manifests/a/b.yaml",
            "manifests/vip.yaml",
            "own/admission.yaml",
            "own/nested",
            "patched",
        ];
        let all = [
            &needed[..],
            &["audit.log", "pki/apiserver.crt", "manifests/etcd.yaml"],
        ]
        .concat();
        files::create_private_dir(&at("own")).unwrap();
        all.iter()
            .for_each(|name| files::write_public(&at(name), "path: nested").unwrap());
        std::os::unix::fs::symlink("nowhere", at("cluster-manifests/broken.yaml")).unwrap();

        let saved: NodeFiles = serde_json::from_value(json!(NodeFiles::collect(&settings))).unwrap();
        std::fs::remove_dir_all(dir.path()).unwrap();
        files::write_public(&at("manifests/vip.yaml"), "newer").unwrap();
        saved.restore(&settings, &settings).unwrap();

        assert_eq!(
            Vec::from_iter(all.into_iter().filter(|name| at(name).exists())),
            needed
        );
        assert_eq!(files::read(&at("manifests/vip.yaml")).unwrap(), "newer");
        assert_eq!(files::read(&at("own/nested")).unwrap(), "path: nested");
        assert_eq!(at("own/nested").metadata().unwrap().mode() & 0o777, 0o600);
        assert!(matches!(&saved.omitted[..], [one] if one.contains("broken.yaml")));
        saved.record_omissions(&settings.layout).unwrap();
        assert!(notice(&settings.layout).unwrap().contains("broken.yaml"));
        NodeFiles::default().record_omissions(&settings.layout).unwrap();
        assert_eq!(notice(&settings.layout), None);
    }
}
