//! Why a unit of this machine does not work, as far as its files, its process and its fatal error tell.

use std::time::Duration;

use super::advice;
use crate::engine::journal;
use crate::host::services;
use crate::model::service_manager::ServiceManager;
use crate::model::settings::Settings;
use crate::operations::machine::Machine;
use crate::render::units;

/// The beginnings of two causes, which the verdict tells apart.
pub(super) const NOT_RUNNING: &str = "not running";
pub(super) const LOST_UNIT: &str = "its unit file is missing or damaged";
const STORE: &str = "kube-store";
/// Leaves room in a report for the next step.
const QUOTED_BYTES_MAX: usize = 240;
/// A command that has begun a step more recently is taken to be running.
const STALLED_AFTER: Duration = Duration::from_secs(30);

/// The units that start at boot but whose file is missing or empty, with the next step.
pub(super) fn lost_units(settings: &Settings) -> impl Iterator<Item = (&'static str, String)> {
    let layout = &settings.layout;
    let is_lost = |name: &&str| {
        services::is_enabled(layout, name)
            && services::is_lost(layout, name)
            && !units::optional::is_unit(name)
    };
    units::ALL.iter().copied().filter(is_lost).map(|name| {
        // An upgrade needs the API.
        let step = match name {
            STORE | "kube-apiserver" | units::BALANCER => {
                format!(
                    "run 'kubeadm repair address --address {}' on that node, which rewrites the units",
                    settings.node.address
                )
            }
            _ => "run 'kubeadm upgrade node' on that node".to_owned(),
        };
        (name, format!("{LOST_UNIT}; {step}"))
    })
}

/// The cause and next step for a unit that is not running.
pub(super) fn not_running(settings: &Settings, unit: &str) -> String {
    let is_systemd = settings.manager == ServiceManager::Systemd;
    if is_systemd && !services::is_enabled(&settings.layout, unit) {
        return format!(
            "stopped and disabled; if a kubeadm command was interrupted on that node, run it again, otherwise \
             'systemctl enable --now {unit}'"
        );
    }
    let log = format!("see {}", settings.log_of(unit));
    let change = format!("{log}; 'kubeadm upgrade node --config FILE' changes a setting there");
    match services::fatal_cause(&settings.layout, unit) {
        Some(cause) => format!(
            "does not start: {}; {}",
            crate::io::text::printable(first_sentence(&cause.message), QUOTED_BYTES_MAX),
            advice::for_code(cause.code).unwrap_or(&change)
        ),
        None => format!("{NOT_RUNNING}; {log}"),
    }
}

/// The notice about a command that has failed or was interrupted.
pub(super) fn unfinished(settings: &Settings) -> Option<String> {
    let position = journal::paths(&Machine, &settings.layout)
        .iter()
        .find_map(|path| {
            let age = path.metadata().ok()?.modified().ok()?.elapsed().ok()?;
            journal::position(&Machine, path).filter(|_| age > STALLED_AFTER)
        })?;
    let other_way = match position.command.as_str() {
        "kubeadm maintain" => ", or give it up there with 'kubeadm maintain --abandon'",
        _ => "",
    };
    Some(format!(
        "'{}' has not finished; unless it is running, run it again on that node{other_way}",
        position.command
    ))
}

/// The rest of a store's error is advice, partly for nodes without kubeadm.
fn first_sentence(error: &str) -> &str {
    error.split_once(". ").map_or(error, |(cause, _)| cause)
}

/// Whether a signal has stopped the process. Not every unit has a health endpoint that would show it.
pub(super) fn is_frozen(pid: u32) -> bool {
    std::fs::read_to_string(format!("/proc/{pid}/status")).is_ok_and(|text| text.contains("\nState:\tT"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::files;
    use crate::model::layout::Layout;

    #[test]
    fn names_the_command_of_an_old_journal() {
        let (_dir, settings) = crate::testing::control_node();
        let path = journal::path(&settings.layout, "repair");
        let journal = journal::Journal::<u8>::new("kubeadm repair quorum".to_owned());
        files::write_secret(&path, &serde_json::to_string(&journal).unwrap()).unwrap();
        std::fs::File::open(path)
            .unwrap()
            .set_modified(std::time::UNIX_EPOCH)
            .unwrap();
        assert!(
            unfinished(&settings)
                .unwrap()
                .starts_with("'kubeadm repair quorum' has not finished")
        );
    }

    #[test]
    fn quotes_a_recent_fatal_error_and_advises_by_its_code() {
        let dir = tempfile::tempdir().unwrap();
        let settings = Settings {
            layout: Layout::new(Some(dir.path().into()), None),
            manager: ServiceManager::Supervisor,
            ..crate::testing::sample()
        };
        for unit in units::ALL {
            let path = settings.layout.fatal_file(unit);
            files::write_secret(
                &path,
                r#"{"code": "DiskFull", "message": "cannot write /corrupt"}"#,
            )
            .unwrap();
            assert_eq!(
                not_running(&settings, unit),
                "does not start: cannot write /corrupt; free disk space"
            );
            std::fs::File::open(path)
                .unwrap()
                .set_modified(std::time::UNIX_EPOCH)
                .unwrap();
            assert!(not_running(&settings, unit).starts_with(NOT_RUNNING));
        }
    }

    #[test]
    fn reports_lost_and_disabled_units() {
        let dir = tempfile::tempdir().unwrap();
        let settings = Settings {
            layout: Layout::new(Some(dir.path().into()), None),
            manager: ServiceManager::Systemd,
            ..crate::testing::sample()
        };
        let wants = settings.layout.units().join("multi-user.target.wants");
        files::create_dirs(&wants).unwrap();
        for (name, text) in [
            ("kubelet", Some("WantedBy=x")),
            ("kube-proxy", Some("")),
            (STORE, None),
        ] {
            let file = services::unit_file(&settings.layout, name);
            std::os::unix::fs::symlink(&file, wants.join(files::name(&file))).unwrap();
            if let Some(text) = text {
                files::write_public(&file, text).unwrap();
            }
        }
        let lost = std::collections::BTreeMap::from_iter(lost_units(&settings));
        assert_eq!(lost.len(), 2);
        assert!(lost["kube-proxy"].contains("upgrade node") && lost[STORE].contains("repair address"));
        assert!(not_running(&settings, "kube-scheduler").contains("interrupted"));
        assert!(not_running(&settings, "kubelet").starts_with("not running"));
    }
}
