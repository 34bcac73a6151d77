//! The files and file modes of the hardened profile, and the directories that sandboxes hide.

use std::path::Path;

use super::unit_holds;
use crate::io::files;
use crate::model::hardening;
use crate::model::service_manager::ServiceManager;
use crate::model::settings::Settings;
use crate::render::units::optional;

/// Creates what a unit's protections need before it starts. An administrator's edits are kept.
pub fn prepare(settings: &Settings, unit: &str) -> anyhow::Result<()> {
    if optional::is_unit(unit) && settings.node.control_plane && !settings.layout.is_local() {
        // systemd hides only the directories that exist when the unit starts.
        files::create_private_dir(&settings.layout.backups())?;
        files::create_private_dir(&settings.backup_dir())?;
    }
    if unit != "kube-apiserver" || !hardening::is_enabled(settings) {
        return Ok(());
    }
    for (_, path, text) in hardening::files(&settings.layout) {
        if !path.exists() {
            files::write_secret(&path, text)?;
        }
    }
    files::create_private_dir(&hardening::audit_dir(&settings.layout))
}

/// Writes a unit file or a component's configuration file, which only root needs to read. A mask stays.
pub fn write_config(settings: &Settings, path: &Path, text: &str) -> anyhow::Result<()> {
    if settings.manager == ServiceManager::Systemd && !unit_holds::before_write(&settings.layout, path)? {
        return Ok(());
    }
    if hardening::is_enabled(settings) {
        files::write_secret(path, text)
    } else {
        files::write_public(path, text)
    }
}
