//! Recognizes a node that is already as an upgrade would leave it.

use super::Plan;
use super::target::{Scope, Target};
use crate::engine::journal;
use crate::model::local_settings::LocalSettings;
use crate::operations::status::local::settings_hash;

impl Plan {
    /// Never true for `upgrade apply`, because the node cannot tell whether the cluster-wide objects are current.
    pub(crate) fn is_unchanged(&self) -> bool {
        let layout = &self.target.old.layout;
        let is_interrupted = journal::path(layout, "upgrade").exists() || layout.rollback().exists();
        self.outdated.are_current && !is_interrupted && keeps_the_record(&self.target)
    }
}

fn keeps_the_record(target: &Target) -> bool {
    let Target { old, new, .. } = target;
    target.scope == Scope::Node
        && target.changes.is_empty()
        && old.bin_dir == new.bin_dir
        && old.unfinished.is_none()
        && !old.cluster.agentless
        // A local setting that the cluster has taken over has yet to be forgotten.
        && LocalSettings::load(old).is_ok_and(|stored| stored == target.local)
        // The status advises an upgrade for as long as these differ.
        && settings_hash(old) == settings_hash(new)
}

#[cfg(test)]
mod tests {
    use super::super::target::OutdatedUnits;
    use super::*;

    #[test]
    fn any_difference_calls_for_an_upgrade() {
        let is_unchanged = |edit: fn(&mut Plan)| {
            let (_dir, settings) = crate::testing::control_node();
            let mut plan = Plan {
                target: Target {
                    old: settings.clone(),
                    new: settings,
                    changes: Vec::new(),
                    scope: Scope::Node,
                    local: LocalSettings::default(),
                },
                outdated: OutdatedUnits {
                    are_current: true,
                    ..OutdatedUnits::default()
                },
            };
            edit(&mut plan);
            plan.is_unchanged()
        };
        assert!(is_unchanged(|_| {}));
        assert!(!is_unchanged(|plan| plan.outdated.are_current = false));
        assert!(!is_unchanged(|plan| plan.target.scope = Scope::Cluster));
        assert!(!is_unchanged(|plan| plan.target.new.bin_dir = "/next".into()));
        assert!(!is_unchanged(|plan| {
            plan.target.new.cluster.kubelet = Some(serde_json::json!({"maxPods": 7}));
        }));
        assert!(!is_unchanged(|plan| {
            let mut own = plan.target.old.cluster.clone();
            own.kubelet = Some(serde_json::json!({"maxPods": 7}));
            plan.target.local = LocalSettings::between(&plan.target.old.cluster, &own);
        }));
        assert!(!is_unchanged(|plan| {
            let path = journal::path(&plan.target.old.layout, "upgrade");
            crate::io::files::write_secret(&path, "").unwrap();
        }));
    }
}
