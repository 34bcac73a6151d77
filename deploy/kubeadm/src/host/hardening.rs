//! The files and file modes of the hardened profile, and the directories that sandboxes hide.

use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use anyhow::Context;

use crate::io::files;
use crate::model::addons::optional;
use crate::model::hardening;
use crate::model::settings::Settings;

/// Creates what a unit's protections need before it starts. An administrator's edits are kept.
pub(crate) fn prepare(settings: &Settings, unit: &str) -> anyhow::Result<()> {
    if optional::ALL.iter().any(|addon| addon.unit == unit)
        && settings.node.control_plane
        && !settings.layout.is_local()
    {
        // systemd hides only the directories that exist when the unit starts.
        create_private_dir(&settings.layout.backups())?;
        create_private_dir(&settings.backup_dir())?;
    }
    if unit != "kube-apiserver" || !hardening::is_enabled(settings) {
        return Ok(());
    }
    for (_, path, text) in hardening::files(&settings.layout) {
        if !path.exists() {
            files::write_secret(&path, text)?;
        }
    }
    create_private_dir(&hardening::audit_dir(&settings.layout))
}

fn create_private_dir(dir: &Path) -> anyhow::Result<()> {
    dir.parent()
        .map_or(Ok(()), std::fs::create_dir_all)
        .and_then(|()| std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir))
        .with_context(|| format!("create {}", dir.display()))
}

/// Writes a unit file or a component's configuration file, which only root needs to read.
pub(crate) fn write_config(settings: &Settings, path: &Path, text: &str) -> anyhow::Result<()> {
    if hardening::is_enabled(settings) {
        files::write_secret(path, text)
    } else {
        files::write_public(path, text)
    }
}
