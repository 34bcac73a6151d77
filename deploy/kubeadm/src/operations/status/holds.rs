//! What the operator holds on a node, as the status shows it. A hold is no fault.

use std::collections::BTreeMap;

use super::{Health, Published};
use crate::host::unit_holds;
use crate::io::files;
use crate::model::firewall::Permission;
use crate::model::holds;
use crate::model::service_manager::ServiceManager;
use crate::model::settings::Settings;
use crate::render::units;

/// Each hold's effect and release, by name.
pub(super) fn measure(settings: &Settings) -> BTreeMap<String, String> {
    let (layout, mut found) = (&settings.layout, BTreeMap::new());
    for path in files::entries(&holds::directory(layout)) {
        let name = files::name(&path);
        let text = match holds::ALL.iter().find(|(known, _)| *known == name) {
            Some((_, effect)) => format!("{effect}; to release it, delete {}", path.display()),
            None if units::ALL.contains(&name) && settings.manager != ServiceManager::Systemd => {
                "NO EFFECT: units can be held only under systemd".to_owned()
            }
            None => format!(
                "NO EFFECT: no automatism or unit has this name; rename or delete {}",
                path.display()
            ),
        };
        found.insert(name.to_owned(), text);
    }
    for unit in units::ALL {
        if unit_holds::is_held(settings.manager, layout, unit) {
            found.insert((*unit).to_owned(), unit_holds::explain(layout, unit));
        }
    }
    let closed = Permission::load(layout).ok().flatten().unwrap_or_default().closed;
    if let Some(first) = closed.first() {
        let text = format!(
            "{} deleted or denied, such as {first}; to add them again, run 'kubeadm firewall open --reopen'",
            closed.len()
        );
        found.insert("firewall-rules".to_owned(), text);
    }
    found
}

/// An add-on that the operator has stopped must not fail the status, which would also stop every rollout.
pub(super) fn excuse_addons(mut published: Published) -> Published {
    let report = &mut published.report;
    for (name, text) in &published.facts.holds {
        let is_down = report.components.get(name) == Some(&Health::Down);
        if is_down && units::optional::is_unit(name) {
            report.components.remove(name);
            report.problems.remove(name);
        } else if is_down {
            report
                .problems
                .insert(name.clone(), format!("stopped, and {text}"));
        }
    }
    published
}

/// One line for each hold of a node.
pub(super) fn lines(node: &str, holds: &BTreeMap<String, String>) -> String {
    let line = |(name, text): (&String, &String)| format!("Held on {node}: {name}: {text}\n");
    Vec::from_iter(holds.iter().map(line)).concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::layout::Layout;

    #[test]
    fn shows_holds_and_misspelt_ones() {
        let dir = tempfile::tempdir().unwrap();
        let mut settings = crate::testing::sample();
        settings.layout = Layout::new(Some(dir.path().into()), None);
        for name in ["firewall", "firewal"] {
            files::write_public(&holds::path(&settings.layout, name), "").unwrap();
        }
        let text = lines("one", &measure(&settings));
        assert!(text.contains("Held on one: firewall: the firewall's rules are not updated"));
        assert!(text.contains("Held on one: firewal: NO EFFECT"));
    }

    #[test]
    fn only_a_stopped_addon_is_excused() {
        let mut published = Published::default();
        for unit in ["keelson-ingress", "kube-store"] {
            published.report.fail(unit, Health::Down, String::new());
            published
                .facts
                .holds
                .insert(unit.to_owned(), "it is disabled".to_owned());
        }
        let published = excuse_addons(published);
        assert_eq!(Vec::from_iter(published.report.components.keys()), ["kube-store"]);
        assert_eq!(
            published.report.problems["kube-store"],
            "stopped, and it is disabled"
        );
    }
}
