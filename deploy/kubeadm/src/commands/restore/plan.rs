//! What a restore does, decided from what is on the machine.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::engine::{Host, Plan};
use crate::model::settings::Settings;

pub(crate) struct Facts {
    pub has_keys: bool,
    pub has_store_data: bool,
    /// The node's record names an unfinished restore of this very backup.
    pub is_resuming: bool,
    /// Files that are written after the store's data exist, so the store may have taken writes since.
    pub has_later_files: bool,
}

impl Facts {
    pub(crate) fn observe(host: &impl Host, settings: &Settings, is_resuming: bool) -> Self {
        let layout = &settings.layout;
        Self {
            has_keys: host.exists(&layout.pki_file("ca.crt")),
            has_store_data: host.exists(&settings.store_dir().join("member")),
            is_resuming,
            has_later_files: host.exists(&layout.pki_file("apiserver.crt"))
                || !host.installed(layout, &["kube-store"]).is_empty(),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub(crate) enum Step {
    Check,
    WriteKeys,
    RestoreStore,
    WriteFiles,
    StartNode,
    ForgetOtherControlNodes,
    Finish,
}

#[derive(Debug, thiserror::Error)]
#[error("this machine has cluster keys or store data: run 'kubeadm reset' first")]
pub(crate) struct NotBlank;

pub(crate) fn plan(facts: &Facts) -> Result<Plan<Step>, NotBlank> {
    if (facts.has_keys || facts.has_store_data) && !facts.is_resuming {
        return Err(NotBlank);
    }
    let mut plan = Plan::new();
    plan.prepare(Step::Check);
    plan.then(Step::WriteKeys);
    if !(facts.has_store_data && facts.has_later_files) {
        plan.then(Step::RestoreStore).progress("Restoring the store");
    }
    for step in [
        Step::WriteFiles,
        Step::StartNode,
        Step::ForgetOtherControlNodes,
        Step::Finish,
    ] {
        plan.then(step);
    }
    Ok(plan)
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Check => "run the pre-flight checks",
            Self::WriteKeys => "write the cluster's settings and keys",
            Self::RestoreStore => "restore the store",
            Self::WriteFiles => "write the manifests and the files that flags name",
            Self::StartNode => "start the control plane",
            Self::ForgetOtherControlNodes => "remove the former control nodes from the list",
            Self::Finish => "record the restore as finished",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replaces_only_store_data_that_its_own_interruption_left() {
        let restores = |is_resuming, has_later_files| {
            let plan = plan(&Facts {
                has_keys: true,
                has_store_data: true,
                is_resuming,
                has_later_files,
            });
            plan.ok()
                .map(|plan| plan.steps().any(|step| *step == Step::RestoreStore))
        };
        assert_eq!(
            [
                restores(false, false),
                restores(true, false),
                restores(true, true)
            ],
            [None, Some(true), Some(false)]
        );
    }
}
