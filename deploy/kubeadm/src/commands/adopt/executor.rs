//! Carries out the steps of an adoption on this machine.

use std::time::{Duration, Instant};

use anyhow::Context;

use super::procedure::Executor;
use super::step::Step;
use super::{CONTROL_PLANE, PHASE, apply, components, finish, inventory, rollback};
use crate::commands::upgrade::gate::Gate;
use crate::host::{proxy_rules, services};
use crate::io::output::say;
use crate::model::adoption::{Adoption, Stage};
use crate::model::settings::Settings;
use crate::operations::api;
use crate::operations::rollout::adoption as orders;
use crate::render::units;

pub(super) struct ThisNode<'a> {
    interim: &'a Settings,
    /// How long each component has to become healthy.
    limit: Duration,
    gate: Gate<'a>,
    api_stopped: Option<Instant>,
}

impl<'a> ThisNode<'a> {
    pub(super) fn new(interim: &'a Settings, limit: Duration) -> Self {
        Self {
            interim,
            limit,
            gate: Gate::new(interim, limit).in_phase(PHASE),
            api_stopped: None,
        }
    }

    /// Notes which checks pass while upstream's components still run.
    async fn begin_conversion(&mut self) -> anyhow::Result<()> {
        self.interim.save()?;
        self.gate = Gate::new(self.interim, self.limit)
            .in_phase(PHASE)
            .with_checks()
            .await;
        Ok(())
    }
}

impl Executor for ThisNode<'_> {
    async fn execute(&mut self, adoption: &mut Adoption, step: &Step) -> anyhow::Result<()> {
        let (interim, settings, limit) = (self.interim, &adoption.settings, self.limit);
        match step {
            Step::Enter(stage) => adoption.enter(stage.clone()),
            Step::TryFinalUnits => components::require(settings),
            Step::CheckCluster => finish::check(settings).await,
            Step::CheckOriginals => rollback::changed_originals(adoption).map(drop),
            Step::TakeBackup => apply::take_backup(settings),
            Step::Prepare => apply::prepare(adoption, interim).await,
            Step::SaveInterimSettings => self.begin_conversion().await,
            Step::StopStaticPod(name) => apply::stop_static_pod(adoption, name).await,
            Step::Start(name) => {
                let unit = units::ALL.iter().find(|unit| *unit == name);
                apply::start(interim, &mut self.gate, unit.context("unknown unit")?).await
            }
            Step::ReadEverything => inventory::read_everything(&api::admin(interim).await?).await,
            Step::Register => apply::register(interim).await,
            Step::RedirectKubelet => apply::redirect_kubelet(adoption),
            Step::Label => apply::set_label(interim, true).await,
            Step::ReplaceProxy => apply::replace_proxy(interim, &mut self.gate, limit).await,
            Step::ConfirmHealth => {
                apply::wait_for_report(interim, limit).await?;
                self.gate.confirm_stable().await
            }
            Step::RemoveProxyRules => {
                say(PHASE, "Removing the rules of upstream's kube-proxy");
                proxy_rules::remove_from_iptables()?;
                settings
                    .cluster
                    .proxy
                    .iter()
                    .try_for_each(proxy_rules::ipvs::remove)?;
                self.gate.confirm_checks().await
            }
            Step::RollBack => unreachable!("the procedure replaces it with the steps of a rollback"),
            Step::RemoveUnits => rollback::remove_units(interim),
            Step::RestoreUpstream => rollback::restore_upstream(adoption, limit).await,
            Step::RestoreProxy => rollback::restore_proxy(adoption, limit).await,
            Step::RemoveTraces => rollback::remove_traces(interim).await,
            Step::ResumeOnEtcd => finish::resume_on_etcd(settings).await,
            Step::PauseOthers => {
                orders::pause_others(&finish::rollout(settings)?, || {
                    adoption.enter(Stage::Coordinating)
                })
                .await
            }
            Step::StopControlPlane => {
                say(PHASE, "Stopping the API");
                self.api_stopped = Some(Instant::now());
                services::stop(settings.manager, &settings.layout, CONTROL_PLANE)
            }
            Step::ConvertData => finish::convert_or_resume(settings).await,
            Step::RetireEtcd => finish::retire_etcd(adoption).await,
            Step::InstallData => finish::install_data(settings),
            Step::JoinStore => Box::pin(finish::join_store(&mut adoption.settings)).await,
            Step::StartControlPlane => finish::start_control_plane(settings, self.api_stopped).await,
            Step::UploadSettings => Box::pin(finish::upload_settings(settings)).await,
            Step::CompleteOthers => orders::complete_others(&finish::rollout(settings)?).await,
            Step::Conclude => finish::conclude(adoption).await,
            Step::IssueAddonCredentials => finish::issue_addon_credentials(settings),
            Step::End => adoption.end(),
            Step::RestartAgent => {
                Gate::new(settings, limit)
                    .in_phase(PHASE)
                    .restart(units::AGENT)
                    .await
            }
        }
    }
}
