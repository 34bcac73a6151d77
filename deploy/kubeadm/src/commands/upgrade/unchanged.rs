//! Recognizes a node that is already as an upgrade would leave it.

use super::Plan;
use super::host::UpgradeHost;
use super::target::{Scope, Target};
use crate::engine::journal;
use crate::io::output::say;
use crate::model::local_settings::LocalSettings;
use crate::operations::compression;
use crate::operations::machine::Machine;
use crate::operations::status::local::settings_hash;

impl Plan {
    pub(crate) fn is_unchanged(&self) -> bool {
        let layout = &self.target.old.layout;
        let is_interrupted = journal::path(layout, "upgrade").exists() || layout.rollback().exists();
        self.outdated.are_current && !is_interrupted && keeps_the_record(&self.target)
    }

    pub(crate) fn is_cluster_wide(&self) -> bool {
        self.target.scope == Scope::Cluster
    }

    /// Ends an upgrade of an unchanged node, without a backup or a restart.
    pub(crate) async fn finish_unchanged(&self, dry_run: bool) -> anyhow::Result<()> {
        // The node's record does not tell whether the cluster-wide objects are this release's.
        if self.is_cluster_wide() && !dry_run {
            say("upgrade", "Ensuring the cluster-wide objects");
            Machine.prepare_upgrade(&self.target, &[]).await?;
            Machine.upload_cluster(&self.target.shared()?).await?;
            compression::enable_after_upgrade(&self.target.new).await;
        }
        say(
            "upgrade",
            "unchanged: this node already runs with these settings and programs",
        );
        Ok(())
    }
}

fn keeps_the_record(target: &Target) -> bool {
    let Target { old, new, .. } = target;
    target.changes.is_empty()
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
        assert!(is_unchanged(|plan| plan.target.scope = Scope::Cluster));
        assert!(is_unchanged(|plan| plan.target.scope = Scope::Local));
        assert!(is_unchanged(|plan| plan.target.scope = Scope::Discard));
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
