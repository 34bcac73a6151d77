//! The agent's duties. `docs/internals/add-a-duty.md` says how to add one.

use std::time::Duration;

use super::duty::{Duty, Patience, Run};
use super::{
    access, addon_units, backups, certificates, checks, control_nodes, departures, dns, endpoint, firewall,
    images, keys, lost_endpoints, manifests, migrations, network_switch, orders, owned, packages, registries,
    report, sandboxes, signer, upload_undo, virtual_ip, visits,
};
use crate::host;
use crate::model::service_manager::ServiceManager;
use crate::model::settings::Settings;
use crate::model::{adoption, holds};
use crate::operations::addons::placement;
use crate::operations::fitness::delegated;
use crate::render::dns_pods;

/// The longest retry delay of a duty that otherwise waits for a configured interval.
const RETRY_DELAY_MAX: Duration = seconds(30);

const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// All duties, also those that do not apply to this node.
pub(super) fn duties(settings: &Settings) -> Vec<Duty> {
    let of_control_nodes = [
        of_the_cluster(settings),
        of_backups(settings),
        of_migrations(settings),
    ];
    let of_control_nodes = of_control_nodes.into_iter().flatten();
    let of_all_nodes = [of_the_status(), of_the_host(settings), of_the_runtime(settings)];
    of_control_nodes
        .map(|duty| duty.only_if(settings.node.control_plane))
        .chain(of_all_nodes.into_iter().flatten())
        .collect()
}

fn of_the_status() -> Vec<Duty> {
    vec![
        Duty::new("holds", super::holds::run).patience(Patience::Short),
        Duty::new("status report", report::run),
        Duty::new("status checks", checks::measure),
        Duty::new("trial visits", visits::run),
        Duty::new("agent metrics", checks::serve_metrics).retried_after(seconds(5)),
        Duty::new("ingress certificates", checks::read_ingress_certificates).retried_after(RETRY_DELAY_MAX),
        Duty::new("certificate events", certificates::report_replaced),
    ]
}

fn of_the_host(settings: &Settings) -> Vec<Duty> {
    // An adoption's rollback deletes objects. Its end restarts the agent.
    let is_adopted = !adoption::is_unfinished(&settings.layout);
    vec![
        Duty::new("add-ons", addon_units::run)
            .held_by(holds::ADDONS)
            .retried_after(seconds(3)),
        Duty::new("API server list", control_nodes::run).held_by(holds::ENDPOINTS),
        Duty::new("admin endpoint", endpoint::run)
            .held_between_passes_by(holds::ENDPOINTS)
            .retried_after(seconds(5)),
        Duty::new("certificate renewal", certificates::renew)
            .only_if(!settings.cluster.keelson.certificate_renewal.disabled)
            .held_between_passes_by(holds::CERTIFICATES)
            .retried_after(certificates::interval(settings).min(RETRY_DELAY_MAX))
            .patience(Patience::Short),
        Duty::new("file access", access::keep)
            .held_by(holds::FILE_ACCESS)
            .patience(Patience::Short),
        Duty::new("file access events", access::report_starts)
            .only_if(settings.manager == ServiceManager::Systemd)
            .retried_after(seconds(5)),
        Duty::new("firewall", firewall::update)
            .held_by(holds::FIREWALL)
            .retried_after(seconds(10))
            .patience(Patience::Short),
        Duty::new("firewall peers", firewall::follow_nodes).retried_after(seconds(3)),
        Duty::new("pod network", network_switch::on_node)
            .only_if(is_adopted)
            .held_by(holds::NETWORK_SWITCH)
            .patience(Patience::Short),
        // This duty goes on under the hold `rollouts`, to refuse new orders and to complete a running one.
        Duty::new("orders", orders::run)
            .only_if(host::orders::are_supported(settings))
            .retried_after(seconds(3))
            .patience(Patience::Short),
    ]
}

fn of_the_runtime(settings: &Settings) -> Vec<Duty> {
    vec![
        Duty::new(holds::IMAGES, images::follow_directory)
            .held_by(holds::IMAGES)
            .retried_after(seconds(5))
            .patience(Patience::None),
        Duty::new("image offers", images::follow_offers)
            .held_by(holds::IMAGES)
            .retried_after(seconds(5)),
        Duty::new("pause image", sandboxes::keep_pause_image)
            .held_between_passes_by(holds::IMAGES)
            .retried_after(seconds(10)),
        Duty::new("plugin link", sandboxes::keep_plugin_link)
            .only_if(!adoption::is_unfinished(&settings.layout))
            .held_by(holds::FILE_ACCESS)
            .retried_after(RETRY_DELAY_MAX),
        Duty::new("DNS image", dns::provide_image)
            .only_if(dns_pods::apply_to(&settings.cluster))
            .held_by(holds::IMAGES)
            .retried_after(seconds(10))
            .patience(Patience::None),
        Duty::new("registry setting", registries::run)
            .held_between_passes_by(holds::REGISTRIES)
            .retried_after(seconds(5)),
    ]
}

fn of_the_cluster(settings: &Settings) -> Vec<Duty> {
    let is_adopted = !adoption::is_unfinished(&settings.layout);
    let has_dns_pods = dns_pods::apply_to(&settings.cluster);
    let of_objects = |duty: Duty| {
        duty.only_if(is_adopted)
            .held_by(holds::OBJECTS)
            .retried_after(seconds(3))
    };
    vec![
        Duty::new("virtual IP", virtual_ip::run)
            .only_if(settings.cluster.keelson.virtual_ip.is_some())
            .held_by(holds::VIRTUAL_IP)
            .retried_after(Duration::from_millis(400)),
        Duty::new("encryption keys", keys::run)
            .held_by(holds::ENCRYPTION_KEYS)
            .patience(Patience::Short),
        Duty::new("signer", signer::run)
            .only_if(!settings.node.external_ca)
            .held_by(holds::SIGNER),
        Duty::new(holds::MANIFESTS, manifests::run)
            .held_by(holds::MANIFESTS)
            .retried_after(seconds(3))
            .patience(Patience::None),
        of_objects(Duty::new(holds::OBJECTS, owned::run)).patience(Patience::Short),
        of_objects(Duty::new("control node list", owned::complete_control_nodes)),
        // Without members, a deleted Node does not tell whether its machine is gone.
        of_objects(Duty::new("departed control nodes", departures::run)).only_if(settings.has_store()),
        Duty::new("unfinished rollback", upload_undo::run).retried_after(seconds(3)),
        Duty::new("DNS pods", dns::update_pods)
            .held_by(holds::DNS_PODS)
            .patience(Patience::Short),
        Duty::new("DNS pod restarts", dns::restart_pods)
            .only_if(has_dns_pods)
            .held_by(holds::DNS_PODS),
        Duty::new("DNS notice", dns::explain_pods).only_if(has_dns_pods),
        Duty::new("DNS endpoints", lost_endpoints::of_dns)
            .held_by(holds::LOST_NODES)
            .patience(Patience::Short),
        Duty::new("ingress endpoints", lost_endpoints::of_ingress)
            .held_by(holds::LOST_NODES)
            .patience(Patience::Short),
        Duty::new("ingress nodes", async |run: &Run| {
            run.lasting(placement::follow(&run.client, run.policy.slow_pass_interval))
                .await
        })
        .held_by(holds::INGRESS_NODES),
        Duty::new("network switch", network_switch::in_cluster)
            .only_if(is_adopted)
            .patience(Patience::Short),
        Duty::new("trial pods", async |run: &Run| {
            run.lasting(delegated::serve(
                &run.client,
                &run.settings,
                run.policy.slow_pass_interval,
            ))
            .await
        }),
        Duty::new("packages", packages::serve)
            .only_if(host::orders::are_supported(settings))
            .retried_after(seconds(3))
            .patience(Patience::None),
    ]
}

fn of_backups(settings: &Settings) -> Vec<Duty> {
    let interval = backups::check_interval(settings);
    vec![
        Duty::new("backup target", backups::follow_target)
            .retried_after(seconds(3))
            .patience(Patience::Short),
        Duty::new("scheduled backup", backups::take)
            .only_if(interval.is_some())
            .held_between_passes_by(holds::BACKUPS)
            .retried_after(interval.unwrap_or(RETRY_DELAY_MAX).min(RETRY_DELAY_MAX))
            .patience(Patience::Short),
        Duty::new("backup uploads", backups::upload)
            .held_between_passes_by(holds::BACKUPS)
            .retried_after(seconds(5)),
    ]
}

fn of_migrations(settings: &Settings) -> Vec<Duty> {
    vec![
        // An adoption keeps the keys.
        Duty::new("certificate rights", migrations::reduce_rights)
            .only_if(!adoption::is_unfinished(&settings.layout))
            .held_by(holds::CERTIFICATES),
        Duty::new("admission policies", migrations::replace_policies).held_by(holds::OBJECTS),
        Duty::new("exposed seals", migrations::replace_seals),
        Duty::new("shared add-on rights", migrations::revoke_shared_rights),
        Duty::new("minor upgrade", migrations::complete_minor_upgrade).retried_after(seconds(5)),
    ]
}
