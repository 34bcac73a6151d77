//! The operator's files in a backup. They are part of `cluster.json`, so that earlier releases can still open it.

use std::fs::{File, Metadata};
use std::io::{Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use k8s_openapi::ByteString;
use nix::fcntl::OFlag;
use nix::unistd::{Group, User};
use serde::{Deserialize, Serialize};

use super::sources;
use crate::host::unit_holds;
use crate::io::output::{say, warn};
use crate::io::{files, text, watch};
use crate::model::holds;
use crate::model::layout::Layout;
use crate::model::manifests::{self, FILE_BYTES_MAX};
use crate::model::settings::Settings;
use crate::render::units;

/// After compression. With base64, this stays below the limit of `cluster.json`.
const TOTAL_BYTES_MAX: usize = 10 << 20;
pub(crate) const INACTIVE_SUFFIX: &str = ".from-backup";
const NEEDED_UNITS: [&str; 5] = [
    "kube-store",
    "kube-apiserver",
    "kube-controller-manager",
    "kubelet",
    units::BALANCER,
];

#[derive(Clone, Default, Deserialize, Serialize)]
pub(crate) struct NodeFiles {
    saved: Vec<SavedFile>,
    /// Directories that must exist, even without files.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    directories: Vec<String>,
    /// Each path that the backup lacks, with the reason.
    pub omitted: Vec<String>,
}

#[derive(Clone, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
struct SavedFile {
    path: String,
    mode: u32,
    zstd: ByteString,
    /// It changes a unit, and may name the machine.
    #[serde(default)]
    is_override: bool,
    /// `None` for root.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    owner: Option<Owner>,
}

/// The numbers count only without a name, as for a container's user. On another machine they may be another account's.
#[derive(Clone, Deserialize, Serialize)]
struct Owner {
    uid: u32,
    gid: u32,
    user: Option<String>,
    group: Option<String>,
}

impl Owner {
    fn of(file: &Metadata) -> Option<Self> {
        let (uid, gid) = (file.uid(), file.gid());
        (uid != 0 || gid != 0).then(|| Self {
            uid,
            gid,
            user: User::from_uid(uid.into()).ok().flatten().map(|user| user.name),
            group: Group::from_gid(gid.into()).ok().flatten().map(|group| group.name),
        })
    }

    /// A name that this machine lacks becomes root.
    fn apply(&self, file: &File) -> std::io::Result<()> {
        let uid = |name: &String| {
            User::from_name(name)
                .ok()
                .flatten()
                .map_or(0, |user| user.uid.as_raw())
        };
        let gid = |name: &String| {
            Group::from_name(name)
                .ok()
                .flatten()
                .map_or(0, |group| group.gid.as_raw())
        };
        let (uid, gid) = (
            self.user.as_ref().map_or(self.uid, uid),
            self.group.as_ref().map_or(self.gid, gid),
        );
        fchown(file, Some(uid), Some(gid))
    }
}

/// Reads the content and its owner from one descriptor, because the owner could replace the file with a link.
fn read(path: &Path) -> anyhow::Result<(Vec<u8>, Metadata)> {
    let file = File::options()
        .read(true)
        .custom_flags(OFlag::O_NONBLOCK.bits())
        .open(path)?;
    let (metadata, mut bytes) = (file.metadata()?, Vec::new());
    ensure!(metadata.is_file(), "it is not a regular file");
    file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    ensure!(
        bytes.len() as u64 <= FILE_BYTES_MAX,
        "it is larger than {FILE_BYTES_MAX} bytes"
    );
    Ok((bytes, metadata))
}

impl NodeFiles {
    /// A file that cannot be saved must not cost the cluster its backup, so it is only reported.
    pub(super) fn collect(settings: &Settings) -> Self {
        let (mut all, layout) = (Self::default(), &settings.layout);
        for path in sources::overrides(settings) {
            all.add(&path, read(&path));
        }
        all.add_unit_holds(settings);
        all.saved.iter_mut().for_each(|file| file.is_override = true);
        let named = sources::named(settings).inspect_err(|error| all.omit(&layout.conf_dir(), error));
        let named = named.unwrap_or_default();
        for (path, omission) in named.omitted {
            all.omit(&path, &omission.into());
        }
        let directories = named.directories.iter().filter_map(|dir| dir.to_str());
        all.directories = directories.map(str::to_owned).collect();
        for path in named.files {
            all.add(&path, read(&path));
        }
        let dir = layout.cluster_manifests();
        if dir.symlink_metadata().is_ok() {
            let listed = watch::files_below(&dir).inspect_err(|error| all.omit(&dir, error));
            for path in listed
                .iter()
                .flatten()
                .filter(|path| manifests::is_manifest(path))
            {
                all.add(
                    path,
                    manifests::read(path, layout).and_then(|bytes| Ok((bytes, path.metadata()?))),
                );
            }
        }
        all
    }

    /// A disabled or masked unit becomes a hold, unless a restore cannot do without it.
    fn add_unit_holds(&mut self, settings: &Settings) {
        let layout = &settings.layout;
        for unit in units::ALL.iter().filter(|unit| !NEEDED_UNITS.contains(*unit)) {
            if unit_holds::is_held(settings.manager, layout, unit) && !holds::is_held(layout, unit) {
                self.saved
                    .extend(zstd::bulk::compress(&[], 3).map(|bytes| SavedFile {
                        path: holds::path(layout, unit).display().to_string(),
                        mode: 0o644,
                        zstd: ByteString(bytes),
                        is_override: true,
                        owner: None,
                    }));
            }
        }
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

    fn add(&mut self, path: &Path, content: anyhow::Result<(Vec<u8>, Metadata)>) {
        let used: usize = self
            .saved
            .iter()
            .map(|file| file.zstd.0.len() + file.path.len())
            .sum();
        let file = content.and_then(|(bytes, metadata)| {
            let zstd = ByteString(zstd::bulk::compress(&bytes, 3)?);
            ensure!(
                used + zstd.0.len() <= TOTAL_BYTES_MAX,
                "the files exceed {TOTAL_BYTES_MAX} compressed bytes"
            );
            Ok(SavedFile {
                path: path.to_str().context("its name is not UTF-8")?.to_owned(),
                mode: metadata.mode() & mode_mask(path)?,
                zstd,
                is_override: false,
                owner: Owner::of(&metadata),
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
        for dir in &self.directories {
            if let Err(error) = files::create_dirs(dir.as_ref()) {
                warn(format!("a directory is not restored: {error:#}"));
            }
        }
        for file in &self.saved {
            let moved = [
                Layout::cluster_manifests,
                Layout::manifests,
                Layout::units,
                holds::directory,
            ]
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
                let fill = |out: &mut File| {
                    out.write_all(&bytes)?;
                    Ok(file.owner.iter().try_for_each(|owner| owner.apply(out))?)
                };
                match files::replace(&path, file.mode & 0o755, fill) {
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
fn mode_mask(path: &Path) -> std::io::Result<u32> {
    let is_open = |dir: &Path| dir.metadata().is_ok_and(|dir| dir.mode() & 0o001 != 0);
    let mask = if path.canonicalize()?.ancestors().skip(1).all(is_open) {
        0o755
    } else {
        0o700
    };
    Ok(mask)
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

    fn with_api_server_flag(settings: &mut Settings, flag: &str, value: &str, mounted: &Path) {
        let api_server = json!({
            "extraArgs": [{"name": flag, "value": value}],
            "extraVolumes": [{"hostPath": mounted, "mountPath": "/mounted"}],
        });
        settings.cluster.config.api_server = serde_json::from_value(api_server).unwrap();
    }

    #[test]
    fn restores_directories_of_admission_manifests() {
        let (dir, mut settings) = crate::testing::control_node();
        let at = |name: &str| dir.path().join(name);
        with_api_server_flag(
            &mut settings,
            "admission-control-config-file",
            "/mounted/admission",
            &at("own"),
        );
        let plugins = ["/mounted/policies".into(), at("empty")]
            .map(|dir| json!({"configuration": {"staticManifestsDir": dir}}));
        let configuration = json!({"plugins": plugins, "futureDir": at("unknown")});
        files::write_public(&at("own/admission"), &configuration.to_string()).unwrap();
        files::write_public(&at("own/policies/one.yaml"), "kind: ValidatingAdmissionPolicy").unwrap();
        files::write_public(&at("unknown/file"), "").unwrap();
        files::create_dirs(&at("empty")).unwrap();

        let saved: NodeFiles = serde_json::from_value(json!(NodeFiles::collect(&settings))).unwrap();
        std::fs::remove_dir_all(dir.path()).unwrap();
        saved.restore(&settings, &settings).unwrap();

        assert!(at("own/policies/one.yaml").is_file() && at("empty").is_dir());
        assert!(
            matches!(&saved.omitted[..], [one] if one.contains("/unknown: ")),
            "{:?}",
            saved.omitted
        );
    }

    #[test]
    fn follows_only_known_settings_in_files_of_root_and_keeps_owners() {
        let (dir, mut settings) = crate::testing::control_node();
        let at = |name: &str| dir.path().join(name);
        std::fs::set_permissions(dir.path(), std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
        with_api_server_flag(
            &mut settings,
            "audit-policy-file",
            "/mounted/noted,/mounted/foreign",
            dir.path(),
        );
        let pod = json!({"kind": "Pod", "spec": {"volumes": [{"hostPath": {"path": at("volume")}}]}});
        for (name, text) in [
            ("manifests/pod.yaml", &*pod.to_string()),
            ("volume", "path: private"),
            ("noted", "note: private"),
            ("foreign", "path: private"),
            ("private", ""),
        ] {
            files::write_public(&at(name), text).unwrap();
        }
        for name in ["volume", "foreign"] {
            std::os::unix::fs::chown(at(name), Some(4242), Some(4243)).unwrap();
        }

        let saved: NodeFiles = serde_json::from_value(json!(NodeFiles::collect(&settings))).unwrap();
        std::fs::remove_dir_all(dir.path()).unwrap();
        saved.restore(&settings, &settings).unwrap();

        assert!(!at("private").exists());
        let owners = ["volume", "foreign", "noted"].map(|name| at(name).metadata().unwrap());
        assert_eq!(
            owners.map(|file| (file.uid(), file.gid())),
            [(4242, 4243), (4242, 4243), (0, 0)]
        );
        assert!(
            matches!(&saved.omitted[..], [one] if one.contains("/foreign")),
            "{:?}",
            saved.omitted
        );
    }

    #[test]
    fn gives_no_file_to_another_account_with_the_same_number() {
        let file = tempfile::tempfile().unwrap();
        let owner = json!({"uid": 4242, "gid": 4243, "user": "no-such-user"});
        Owner::deserialize(owner).unwrap().apply(&file).unwrap();
        assert_eq!(
            file.metadata().map(|file| (file.uid(), file.gid())).unwrap(),
            (0, 4243)
        );
    }
}
