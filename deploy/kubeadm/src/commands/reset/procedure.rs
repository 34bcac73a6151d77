//! Observes the machine for a reset, and carries out its steps.

use std::path::Path;

use anyhow::{Context, ensure};

use super::host::ResetHost;
use super::plan::{self, Facts, Step};
use super::{Reset, kept, membership};
use crate::engine::{Plan, Procedure, Resume};
use crate::host::cri;
use crate::io::{files, text};
use crate::model::service_manager::ServiceManager;
use crate::model::settings::Settings;
use crate::render::units;

pub(crate) struct Resetting<'a> {
    reset: &'a Reset<'a>,
    settings: Option<&'a Settings>,
    pub leaves_store: bool,
    pub cleans_up: bool,
    /// The UIDs of the removed pods.
    pods: Vec<String>,
    failures: usize,
}

impl<'a> Resetting<'a> {
    pub(crate) fn new(reset: &'a Reset<'a>, settings: Option<&'a Settings>) -> Self {
        Self {
            reset,
            settings,
            leaves_store: false,
            cleans_up: true,
            pods: Vec::new(),
            failures: 0,
        }
    }

    /// Reports a failure that does not hold the other steps back.
    fn note(&mut self, host: &impl ResetHost, outcome: anyhow::Result<()>) {
        if let Err(error) = outcome {
            host.print_error(&format!("[reset] {}", text::describe(&error)));
            self.failures += 1;
        }
    }

    fn remove_network(&mut self, host: &impl ResetHost) {
        let layout = self.reset.layout;
        for unit in units::ALL {
            self.note(host, host.remove_rules_of(self.reset, unit));
        }
        for file in host.entries(&layout.cni_conf()) {
            if file
                .extension()
                .is_some_and(|end| end == "conflist" || end == "conf")
            {
                host.warn(format!(
                    "another pod network's {} stays, with its interfaces, routes and rules: delete it and reboot \
                     before this machine is used without that network",
                    file.display()
                ));
            }
        }
    }

    fn remove_cgroups(&mut self, host: &impl ResetHost) {
        if self.reset.manager == ServiceManager::Systemd && !self.reset.layout.is_local() {
            host.stop_pod_slice();
            for dir in host.entries(Path::new("/run/systemd/system.control")) {
                if files::name(&dir).starts_with("kubepods") {
                    self.note(host, host.remove_dir_except(&dir, &[]));
                }
            }
        }
        self.note(host, host.remove_cgroups(self.reset, &self.pods));
    }
}

impl<H: ResetHost> Procedure<H> for Resetting<'_> {
    const NAME: &'static str = "reset";
    const RESUME: Resume = Resume::Replan;

    type Facts = Facts;
    type Step = Step;

    fn command(&self) -> String {
        let keep = if self.reset.keep_data { " --keep-data" } else { "" };
        let dir = self
            .reset
            .layout
            .state_dir()
            .map(|dir| format!(" --state-dir {}", dir.display()));
        format!("kubeadm reset{keep}{}", dir.unwrap_or_default())
    }

    async fn observe(&mut self, host: &H) -> anyhow::Result<Facts> {
        let (layout, mut directories) = (self.reset.layout, self.reset.directories());
        directories.extend(host.moved_kubelet_directories(layout, self.settings));
        // The system's directories are a node's by definition; a state directory can be any.
        let has_started = !layout.is_local()
            || host.exists(&layout.record())
            || !host.installed(layout, units::ALL).is_empty()
            || !host.entries(&layout.cni_conf()).is_empty();
        let is_node =
            has_started || host.exists(&kept::path(layout)) || host.exists(&layout.pki_file("ca.crt"));
        let has_neighbour = host.has_neighbour(layout);
        if !is_node {
            host.say("reset", format!("{} holds no node", layout.conf_dir().display()));
        } else if has_neighbour {
            host.say(
                "reset",
                "Another node runs on this machine, so the rules, routes and bridge stay".to_owned(),
            );
        }
        Ok(Facts {
            leaves_store: self.leaves_store
                && !self.reset.keep_data
                && self.settings.is_some_and(|own| own.node.control_plane),
            cleans_up: self.cleans_up && is_node,
            has_started,
            has_neighbour,
            has_opened_firewall: host.has_opened_firewall(layout),
            precious: directories
                .iter()
                .flat_map(|dir| host.precious_below(dir, layout, self.settings))
                .collect(),
            directories,
        })
    }

    fn plan(&self, facts: &Facts) -> anyhow::Result<Plan<Step>> {
        Ok(plan::plan(facts))
    }

    async fn apply(&mut self, host: &H, step: &Step) -> anyhow::Result<()> {
        let (reset, layout) = (self.reset, self.reset.layout);
        match step {
            Step::LeaveStore => membership::leave_on(host, self.settings.context("the node has no record")?)
                .await
                .context(
                    "cannot remove this node's store member, so nothing was deleted; \
                 to reset anyway, pass --skip-phases=remove-etcd-member",
                )?,
            Step::StopKubelet => self.note(host, host.stop_units(reset, &[units::AGENT, "kubelet"])),
            Step::StopUnits => self.note(host, host.stop_units(reset, units::ALL)),
            Step::RemovePods => match host.remove_pods(reset).await {
                Ok(uids) => self.pods = uids,
                Err(error) if error.is::<cri::SandboxesLeft>() => host.warn(error.to_string()),
                Err(error) => self.note(host, Err(error)),
            },
            Step::RemoveUnits => {
                self.note(host, host.uninstall_units(reset, units::ALL));
                self.note(host, host.remove_plugin_link(layout));
                self.note(host, host.remove_registries(reset));
            }
            Step::Unmount => {
                self.note(host, host.unmount_below(&layout.kubelet()));
                for dir in host.moved_kubelet_directories(layout, self.settings) {
                    self.note(host, host.unmount_below(&dir));
                }
            }
            Step::RemoveNetwork => self.remove_network(host),
            Step::RemoveCgroups => self.remove_cgroups(host),
            Step::CloseFirewall => self.note(host, host.close_firewall(layout)),
            Step::Delete { directory, except } => host.remove_dir_except(directory, except)?,
            Step::RemoveConfiguration => {
                super::report_kept_data(host, layout);
                super::remove_files(host, reset)?;
                ensure!(self.failures == 0, "{} steps failed, see above", self.failures);
                host.print(
                    "\nThe reset process does not clean your kubeconfig files and you must remove them manually.\n\
                     Please, check the contents of the $HOME/.kube/config file.",
                );
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn opens_a_released_journal() {
        crate::testing::assert_opens_released::<super::Step>("reset");
    }
}
