//! Tells the units that an operator has disabled, masked or held from those that kubeadm has yet to enable.
//!
//! Before kubeadm creates or disables a unit, it leaves a mark, which goes when it enables or removes the unit. A
//! disabled unit without a mark is therefore the operator's decision, even after an interrupted command.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::io::{files, process};
use crate::model::holds::{self, UnitFacts};
use crate::model::layout::Layout;
use crate::model::service_manager::ServiceManager;
use crate::render::units;

fn file(layout: &Layout, name: &str) -> PathBuf {
    layout.units().join(format!("{name}.service"))
}

/// systemd ignores hidden files. It is empty, so that it fits on a full disk.
fn mark(layout: &Layout, name: &str) -> PathBuf {
    layout.units().join(format!(".keelson-pending-{name}"))
}

fn is_intact(file: &Path) -> bool {
    files::read(file).is_ok_and(|text| text.starts_with(units::HEADER) && text.contains("WantedBy="))
}

pub fn is_masked(layout: &Layout, name: &str) -> bool {
    std::fs::read_link(file(layout, name)).is_ok_and(|target| target == Path::new("/dev/null"))
}

pub fn facts(layout: &Layout, name: &str) -> UnitFacts {
    let link = format!("multi-user.target.wants/{name}.service");
    UnitFacts {
        has_hold: holds::is_held(layout, name),
        is_masked: is_masked(layout, name),
        is_disabled: !layout.units().join(link).is_symlink() && is_intact(&file(layout, name)),
        is_pending: mark(layout, name).exists(),
    }
}

/// The supervisor starts every unit that has a file, so only systemd's units can be held.
pub fn is_held(manager: ServiceManager, layout: &Layout, name: &str) -> bool {
    manager == ServiceManager::Systemd && facts(layout, name).is_held()
}

/// Whether a start would be skipped. A held unit that runs is still restarted, so that it follows upgrades.
pub fn stays_off(manager: ServiceManager, layout: &Layout, name: &str) -> bool {
    is_held(manager, layout, name) && (is_masked(layout, name) || is_stopped(name))
}

/// Whether systemd neither runs a unit nor is about to.
pub fn is_stopped(name: &str) -> bool {
    let shown = process::output(Command::new("systemctl").args(["show", "--property=ActiveState,Job", name]));
    shown.is_ok_and(|shown| {
        let value = |key| shown.lines().find_map(|line| line.strip_prefix(key));
        match value("ActiveState=") {
            Some("deactivating") => true,
            Some("inactive" | "failed") => value("Job=").is_none_or(str::is_empty),
            _ => false,
        }
    })
}

/// Why a unit is held, and how to release it.
pub fn explain(layout: &Layout, name: &str) -> String {
    let (found, start) = (
        facts(layout, name),
        format!("run 'systemctl enable --now {name}'"),
    );
    if found.has_hold {
        format!(
            "it is held; to release it, delete {} and {start}",
            holds::path(layout, name).display()
        )
    } else if found.is_masked {
        format!("it is masked; to release it, run 'systemctl unmask {name}' and 'kubeadm upgrade node'")
    } else {
        format!("it is disabled; to release it, {start}")
    }
}

/// Call this before writing any file. Returns `false` for a mask, which must stay.
pub(super) fn before_write(layout: &Layout, path: &Path) -> anyhow::Result<bool> {
    let Some(name) = units::ALL.iter().find(|name| file(layout, name) == path) else {
        return Ok(true);
    };
    if is_masked(layout, name) {
        return Ok(false);
    }
    if !is_intact(path) {
        files::write_secret(&mark(layout, name), "")?;
    }
    Ok(true)
}

/// Call this before disabling a unit.
pub(super) fn before_disabling(layout: &Layout, name: &str) -> anyhow::Result<()> {
    if facts(layout, name).is_held() {
        return Ok(());
    }
    files::write_secret(&mark(layout, name), "")
}

/// Call this after enabling, skipping or removing units.
pub(super) fn settle(layout: &Layout, names: &[&str]) -> anyhow::Result<()> {
    names
        .iter()
        .try_for_each(|name| files::remove_file(&mark(layout, name)))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    const UNIT: &str = "keelson-ingress";

    #[test]
    fn only_the_operator_disables_a_unit_for_good() {
        let dir = tempfile::tempdir().unwrap();
        let layout = &Layout::new(Some(dir.path().into()), None);
        let held = || facts(layout, UNIT).is_held();
        let install = || {
            assert!(before_write(layout, &file(layout, UNIT)).unwrap());
            files::write_public(&file(layout, UNIT), &format!("{}\nWantedBy=x", units::HEADER)).unwrap();
        };
        let link = layout
            .units()
            .join(format!("multi-user.target.wants/{UNIT}.service"));
        files::create_dirs(link.parent().unwrap()).unwrap();
        let enable = || {
            symlink(file(layout, UNIT), &link).unwrap();
            settle(layout, &[UNIT]).unwrap();
        };
        install();
        assert!(!held(), "a new unit");
        enable();
        before_disabling(layout, UNIT).unwrap();
        files::remove_file(&link).unwrap();
        assert!(!held(), "an interrupted repair");
        enable();
        files::remove_file(&link).unwrap();
        install();
        before_disabling(layout, UNIT).unwrap();
        assert!(held(), "the operator's decision, after an upgrade and a repair");
    }

    #[test]
    fn mask_is_not_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let layout = &Layout::new(Some(dir.path().into()), None);
        files::create_dirs(&layout.units()).unwrap();
        symlink("/dev/null", file(layout, UNIT)).unwrap();
        assert!(!before_write(layout, &file(layout, UNIT)).unwrap());
        assert!(facts(layout, UNIT).is_held());
    }
}
