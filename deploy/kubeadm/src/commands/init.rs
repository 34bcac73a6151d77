//! `kubeadm init`: the phases that create the first control node.

use anyhow::Context;

use crate::commands::upgrade::data_trial::{self, Mode};
use crate::engine::{Engine, Journal, Plan, Procedure, Resume};
use crate::host::store_client::Store;
use crate::io::output::warn;
use crate::model::cluster::Cluster;
use crate::model::local_settings::{self, LocalSettings};
use crate::model::settings::Settings;
use crate::operations::addons::objects;
use crate::operations::api;
use crate::operations::machine::Machine;
use crate::operations::rollout::turn;
use crate::phase::step::Step;
use crate::phase::{self, Phase, Run, addons, certs, preflight, risks, services, table, upload};

/// Every phase, in order.
pub const PHASES: &[Phase] = table! {
    "preflight" => preflight::run: "Run pre-flight checks",
    "firewall" => phase::firewall::open: "Open ufw or firewalld, with --open-firewall",
    "certs/ca" => certs::generate: "Generate the cluster CA",
    "certs/apiserver" => certs::generate: "Generate the API server's serving certificate",
    "certs/apiserver-kubelet-client" => certs::generate: "Generate the API server's certificate for kubelets",
    "certs/front-proxy-ca" => certs::generate: "Generate the front proxy CA",
    "certs/front-proxy-client" => certs::generate: "Generate the front proxy's client certificate",
    "certs/etcd-ca" => certs::generate: "Generate the store's CA",
    "certs/etcd-server" => certs::generate: "Generate the store's serving certificate",
    "certs/etcd-peer" => certs::generate: "Generate the store's peer certificate",
    "certs/etcd-healthcheck-client" => certs::generate: "Generate a certificate for store health checks",
    "certs/apiserver-etcd-client" => certs::generate: "Generate the API server's certificate for the store",
    "certs/sa" => certs::service_account: "Generate the service account signing key",
    "kubeconfig/admin" => certs::kubeconfig: "Write admin.conf",
    "kubeconfig/super-admin" => certs::kubeconfig: "Write super-admin.conf",
    "kubeconfig/kubelet" => certs::kubeconfig: "Write kubelet.conf",
    "kubeconfig/controller-manager" => certs::kubeconfig: "Write controller-manager.conf",
    "kubeconfig/scheduler" => certs::kubeconfig: "Write scheduler.conf",
    "kubeconfig/kube-proxy" => certs::kubeconfig: "Write kube-proxy.conf",
    "kubeconfig/cluster-dns" => certs::kubeconfig: "Write cluster-dns.conf",
    "kubeconfig/network" => certs::kubeconfig: "Write network.conf",
    "etcd/local" => services::store: "Start the local store member",
    "control-plane/apiserver" => services::component: "Start the API server",
    "control-plane/controller-manager" => services::component: "Start the controller manager",
    "control-plane/scheduler" => services::component: "Start the scheduler",
    "kubelet-start" => services::kubelet: "Configure and start the kubelet",
    "wait-control-plane" => services::wait: "Wait for the API server",
    "upload-config/kubeadm" => upload::cluster_config: "Upload the cluster's configuration",
    "upload-config/kubelet" => upload::kubelet_config: "Upload the kubelets' configuration",
    "upload-certs" => upload::shared_keys: "Upload the shared keys, with --upload-certs",
    "mark-control-plane" => upload::mark: "Label and taint the node",
    "bootstrap-token" => upload::bootstrap: "Create the tokens and rules for joining",
    "kubelet-finalize/enable-client-cert-rotation" => services::agent: "Start automatic certificate renewal",
    "addon/coredns" => services::addon: "Start cluster DNS",
    "addon/kube-proxy" => services::addon: "Start kube-proxy",
    "addon/network" => services::addon: "Start the pod network",
    "addon/optional" => addons::enable: "Enable the optional add-ons",
    "show-join-command" => upload::show_join: "Print the join commands",
};

/// The phases that write the settings to units or to the cluster.
const STORING_PHASES: [&str; 6] = [
    "etcd",
    "control-plane",
    "kubelet-start",
    "upload-config",
    "kubelet-finalize",
    "addon",
];

/// Disables the add-ons whose phases are skipped, so that nodes that join later leave them out too.
pub fn disable_skipped_addons(cluster: &mut Cluster, selected: &[&Phase]) {
    let skipped = |name| !selected.iter().any(|phase| phase.name == name);
    cluster.config.dns.disabled |= skipped("addon/coredns");
    cluster.config.proxy.disabled |= skipped("addon/kube-proxy");
    cluster.keelson.network.disabled |= skipped("addon/network");
}

/// The usual ranges are IPv4, and Services must have the family of the API server's address.
pub(crate) fn default_ranges(settings: &mut Settings) {
    let ranges = &mut settings.cluster.config.networking;
    let is_ipv4 = |range: &Option<String>| range.as_ref().is_some_and(|range| range.contains('.'));
    if settings.node.address.is_ipv6() && !is_ipv4(&ranges.pod_subnet) && !is_ipv4(&ranges.service_subnet) {
        ranges
            .pod_subnet
            .get_or_insert_with(|| "fd00:10:244::/56".to_owned());
        ranges
            .service_subnet
            .get_or_insert_with(|| "fd00:10:96::/112".to_owned());
    }
}

/// Runs the selected phases. `whole` is false for `kubeadm init phase`.
pub async fn run(run: &mut Run, selected: &[&'static Phase], whole: bool) -> anyhow::Result<()> {
    let (checks, steps) = phase::split_preflight(selected);
    phase::existing::refuse_init(run, checks)?;
    crate::render::units::check(&run.settings)?;
    if steps.iter().any(|phase| phase.name == "etcd/local") {
        Box::pin(phase::second_cluster::refuse_init(&run.settings, run)).await?;
    }
    run.execute(checks).await?;
    if let Some(old) = judge(&run.settings, steps, whole)?.filter(|old| old.node.control_plane) {
        let tried = try_change(&old, &run.settings, whole).await;
        tried.context("nothing was changed")?;
    }
    let restarts_store = run.settings.has_store() && steps.iter().any(|phase| phase.name == "etcd/local");
    let turn = match restarts_store && !run.options.dry_run {
        true => turn::take(&run.settings).await?,
        false => None,
    };
    if !whole {
        run_alone(run, steps).await?;
        if omits_dns_pods(&run.settings.cluster, steps) {
            warn(
                "this phase creates no DNS pods, because the cluster's configuration has Keelson's pod network, \
                 where DNS runs on the nodes; if another network has taken over, set network.disabled to true in \
                 the KeelsonConfiguration and run the phase again",
            );
        }
        if turn.is_some() {
            // The phase does not wait for the member, but the next node must.
            let store = Store::of(&run.settings);
            _ = api::retry(run.settings.node.timeouts.store(), async || {
                store.require_healthy()
            })
            .await;
        }
        return Ok(());
    }
    let engine = Engine::without_lock(&Machine, &run.settings.layout, run.options.dry_run);
    engine.run(&mut Init { run, phases: steps }).await
}

/// Whether DNS is asked for apart from Keelson's network, as it is to get pods, in a cluster that has none.
fn omits_dns_pods(cluster: &Cluster, phases: &[&Phase]) -> bool {
    let has = |name: &str| phases.iter().any(|phase| phase.name == name);
    let is_on_nodes = !cluster.config.dns.disabled && !cluster.keelson.network.disabled;
    is_on_nodes && has("addon/coredns") && !has("addon/network")
}

/// Judges the settings of a new node, or what the phases change on one that is set up. Returns the latter's settings.
fn judge(new: &Settings, steps: &[&Phase], whole: bool) -> Result<Option<Settings>, risks::Refused> {
    let Some(mut old) = risks::running_node(new) else {
        risks::warn_about_new_node(new);
        return Ok(None);
    };
    let stores_settings = |phase: &&Phase| STORING_PHASES.iter().any(|name| phase.matches(name));
    if !steps.iter().any(stores_settings) {
        return Ok(None);
    }
    if whole {
        // A repeated `init` takes these from the host again, as it does at each start of a local cluster.
        old.node.name.clone_from(&new.node.name);
        (old.node.address, old.node.second_address) = (new.node.address, new.node.second_address);
    }
    risks::judge_change(&old, new, risks::Origin::Operator).map(|()| Some(old))
}

/// `init` has no health gate and no rollback, so on a node with data it at least tries what it changes.
async fn try_change(old: &Settings, new: &Settings, whole: bool) -> anyhow::Result<()> {
    // A whole run has the preflight checks instead.
    if !whole {
        phase::paths::check_change(old, new)?;
        phase::trial::require_start(old, new)?;
    }
    Box::pin(data_trial::require_safe(old, new, Mode::WithoutRollback)).await
}

/// On a node that is set up, settings that single phases change and do not upload become local settings.
async fn run_alone(run: &mut Run, phases: &[&Phase]) -> anyhow::Result<()> {
    let is_local = !run.options.dry_run && !phases.iter().any(|phase| phase.matches("upload-config"));
    let before = Settings::load(&run.settings.layout).ok().flatten();
    let Some(before) = before.filter(|own| is_local && own.unfinished.is_none() && !own.cluster.agentless)
    else {
        return run.execute_alone(phases).await;
    };
    let local = LocalSettings::load(&before)?;
    let outcome = run.execute_alone(phases).await;
    outcome.and(local_settings::note_change(&before, &local))
}

pub(crate) fn plan(phases: &[&Phase]) -> Plan<Step> {
    let mut plan = Plan::new();
    plan.then(Step::Begin(Init::NAME.to_owned()));
    for step in Step::of(phases) {
        plan.then(step);
    }
    if phases.iter().any(|phase| phase.name == "etcd/local") {
        plan.then(Step::EnableCompression);
    }
    plan.then(Step::Finish);
    plan
}

struct Init<'a> {
    run: &'a mut Run,
    phases: &'a [&'static Phase],
}

impl Procedure<Machine> for Init<'_> {
    const NAME: &'static str = "init";
    const RESUME: Resume = Resume::Replan;

    type Facts = ();
    type Step = Step;

    fn command(&self) -> String {
        "kubeadm init".to_owned()
    }

    async fn observe(&mut self, _: &Machine) -> anyhow::Result<()> {
        // Each phase keeps what it finds, so the plan depends only on the selection.
        Ok(())
    }

    fn plan(&self, (): &()) -> anyhow::Result<Plan<Step>> {
        Ok(plan(self.phases))
    }

    async fn apply(&mut self, _: &Machine, step: &Step) -> anyhow::Result<()> {
        step.apply(self.run, self.phases).await?;
        if matches!(step, Step::Phase(name) if name == "addon/optional") {
            let settings = &self.run.settings;
            objects::update(&api::admin(settings).await?, settings).await?;
        }
        Ok(())
    }

    fn present(&self, _: &Machine, _: &Plan<Step>, dry_run: bool) -> anyhow::Result<()> {
        if dry_run {
            self.run.preview(self.phases)
        } else {
            Ok(())
        }
    }

    fn migrate(&self, _: &Machine, journal: &mut Option<Journal<Step>>) -> anyhow::Result<()> {
        // An earlier release's reset leaves the journal behind.
        journal.take_if(|_| !self.run.options.resuming);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn units_without(skip: &str) -> anyhow::Result<Vec<&'static str>> {
        let mut settings = crate::testing::sample();
        settings.node.control_plane = false;
        disable_skipped_addons(
            &mut settings.cluster,
            &phase::select(PHASES, &[], &[skip.to_owned()])?,
        );
        Ok(crate::render::units::of(&settings)?
            .iter()
            .map(|unit| unit.name)
            .collect())
    }

    #[test]
    fn skipped_addons_get_no_unit() {
        let units = units_without("addon/kube-proxy").unwrap();
        assert!(!units.contains(&"kube-proxy") && units.contains(&"cluster-dns"));
        assert_eq!(
            units_without("addon").unwrap(),
            ["containerd", "keelson-balancer", "kubelet", "keelson-agent"]
        );
        assert_eq!(
            units_without("addon/proxy").unwrap_err().to_string(),
            "invalid phase name: addon/proxy"
        );
    }

    #[test]
    fn dns_phase_warns_when_it_creates_no_pods() {
        for (only, has_other_network, expected) in [
            ("addon/coredns", false, true),
            ("addon/coredns", true, false),
            ("addon/all", false, false),
            ("addon/kube-proxy", false, false),
        ] {
            let mut cluster = Cluster::default();
            cluster.keelson.network.disabled = has_other_network;
            let selected = phase::select(PHASES, &[only.to_owned()], &[]).unwrap();
            assert_eq!(omits_dns_pods(&cluster, &selected), expected, "{only}");
        }
    }

    #[test]
    fn single_phase_judges_a_change_of_a_running_node() {
        let (_dir, mut old) = crate::testing::control_node();
        let mut new = old.clone();
        new.cluster.config.controller_manager.extra_args =
            crate::model::configuration::parse_flags(["--controllers=tokencleaner"]);
        let passes = |name: &str| {
            let steps = phase::select(PHASES, &[name.to_owned()], &[]).unwrap();
            judge(&new, &steps, false).is_ok()
        };
        old.save().unwrap();
        assert!(passes("certs") && !STORING_PHASES.into_iter().any(passes));
        old.unfinished = Some("init".to_owned());
        old.save().unwrap();
        assert!(passes("control-plane"));
    }

    #[test]
    fn default_ranges_have_the_family_of_the_node() {
        for (address, expected) in [("192.0.2.7", "10.96.0.0/12"), ("fd00::7", "fd00:10:96::/112")] {
            let mut settings = crate::testing::sample();
            settings.node.address = address.parse().unwrap();
            default_ranges(&mut settings);
            assert_eq!(settings.cluster.service_cidr(), expected);
        }
    }

    #[test]
    fn opens_a_released_journal() {
        crate::testing::assert_opens_released::<super::Step>("init");
    }
}
