//! Observes the machine for a reset, and carries out its steps.

use std::path::Path;

use anyhow::{Context, ensure};

use super::plan::{self, Facts, Step};
use super::{Reset, kept, membership, mounts, neighbours};
use crate::engine::{Plan, Procedure, Resume};
use crate::host::{cri, plugin_link, precious, registries, services};
use crate::io::output::{say, warn};
use crate::io::{files, text};
use crate::model::service_manager::ServiceManager;
use crate::model::settings::Settings;
use crate::operations::firewall;
use crate::operations::machine::Machine;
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
    fn note(&mut self, outcome: anyhow::Result<()>) {
        if let Err(error) = outcome {
            eprintln!("[reset] {}", text::describe(&error));
            self.failures += 1;
        }
    }

    fn remove_network(&mut self) {
        let layout = self.reset.layout;
        for unit in units::ALL {
            self.note(super::clean_up_after(unit, self.reset.bin_dir, layout));
        }
        for file in files::entries(&layout.cni_conf()) {
            if file
                .extension()
                .is_some_and(|end| end == "conflist" || end == "conf")
            {
                warn(format!(
                    "another pod network's {} stays, with its interfaces, routes and rules: delete it and reboot \
                     before this machine is used without that network",
                    file.display()
                ));
            }
        }
    }

    fn remove_cgroups(&mut self) {
        if self.reset.manager == ServiceManager::Systemd && !self.reset.layout.is_local() {
            // Fails if the kubelet did not use the systemd cgroup driver.
            _ = services::systemctl(&["stop", "kubepods.slice"]);
            for dir in files::entries(Path::new("/run/systemd/system.control")) {
                if files::name(&dir).starts_with("kubepods") {
                    self.note(mounts::remove_dir(&dir));
                }
            }
        }
        self.note(super::remove_cgroups(self.reset.cgroup_root, &self.pods));
    }
}

impl Procedure<Machine> for Resetting<'_> {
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

    async fn observe(&mut self, _: &Machine) -> anyhow::Result<Facts> {
        let (layout, mut directories) = (self.reset.layout, self.reset.directories());
        directories.extend(super::moved_kubelet_directories(layout, self.settings));
        // The system's directories are a node's by definition; a state directory can be any.
        let has_started = !layout.is_local()
            || layout.record().exists()
            || !services::present(layout, units::ALL).is_empty()
            || !files::entries(&layout.cni_conf()).is_empty();
        let is_node = has_started || kept::path(layout).exists() || layout.pki_file("ca.crt").exists();
        let has_neighbour = neighbours::share_network(layout);
        if !is_node {
            say("reset", format!("{} holds no node", layout.conf_dir().display()));
        } else if has_neighbour {
            say(
                "reset",
                "Another node runs on this machine, so the rules, routes and bridge stay",
            );
        }
        Ok(Facts {
            leaves_store: self.leaves_store
                && !self.reset.keep_data
                && self.settings.is_some_and(|own| own.node.control_plane),
            cleans_up: self.cleans_up && is_node,
            has_started,
            has_neighbour,
            has_opened_firewall: firewall::is_managed(layout),
            precious: directories
                .iter()
                .flat_map(|dir| precious::below(dir, layout, self.settings))
                .collect(),
            directories,
        })
    }

    fn plan(&self, facts: &Facts) -> anyhow::Result<Plan<Step>> {
        Ok(plan::plan(facts))
    }

    async fn apply(&mut self, _: &Machine, step: &Step) -> anyhow::Result<()> {
        let Reset { manager, layout, .. } = *self.reset;
        match step {
            Step::LeaveStore => membership::leave(self.settings.context("the node has no record")?)
                .await
                .context(
                    "cannot remove this node's store member, so nothing was deleted; \
                 to reset anyway, pass --skip-phases=remove-etcd-member",
                )?,
            Step::StopKubelet => self.note(services::stop(manager, layout, &[units::AGENT, "kubelet"])),
            Step::StopUnits => self.note(services::stop(manager, layout, units::ALL)),
            Step::RemovePods => match super::remove_pods(self.reset).await {
                Ok(uids) => self.pods = uids,
                Err(error) if error.is::<cri::SandboxesLeft>() => warn(error),
                Err(error) => self.note(Err(error)),
            },
            Step::RemoveUnits => {
                self.note(services::remove(manager, layout, units::ALL));
                self.note(plugin_link::remove(layout).map_err(Into::into));
                self.note(registries::remove(manager, layout, self.reset.cri_socket));
            }
            Step::Unmount => {
                self.note(mounts::unmount_below(&layout.kubelet()));
                for dir in super::moved_kubelet_directories(layout, self.settings) {
                    self.note(mounts::unmount_below(&dir));
                }
            }
            Step::RemoveNetwork => self.remove_network(),
            Step::RemoveCgroups => self.remove_cgroups(),
            Step::CloseFirewall => self.note(firewall::close(layout, false)),
            Step::Delete { directory, except } => mounts::remove_dir_except(directory, except)?,
            Step::RemoveConfiguration => {
                super::report_kept_data(layout);
                super::remove_files(self.reset)?;
                ensure!(self.failures == 0, "{} steps failed, see above", self.failures);
                println!(
                    "\nThe reset process does not clean your kubeconfig files and you must remove them manually.\n\
                     Please, check the contents of the $HOME/.kube/config file."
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
