//! The table of controllers.

use std::time::Duration;

use anyhow::bail;

use crate::context::Context;
use crate::controllers as c;
use crate::credentials::{Credentials, OWN_IDENTITY};

/// One controller.
pub struct Entry {
    /// Its name for --controllers.
    pub name: &'static str,
    /// Accepted names from earlier upstream releases.
    pub aliases: &'static [&'static str],
    /// Its service account, which upstream's roles `system:controller:*` are bound to.
    pub account: &'static str,
    /// Whether '*' includes it.
    pub by_default: bool,
    /// Starts it in the background.
    pub start: fn(&Context),
}

const fn entry(
    name: &'static str,
    aliases: &'static [&'static str],
    account: &'static str,
    start: fn(&Context),
) -> Entry {
    Entry {
        name,
        aliases,
        account,
        by_default: true,
        start,
    }
}

/// A controller that '*' does not enable.
const fn disabled_by_default(entry: Entry) -> Entry {
    Entry {
        by_default: false,
        ..entry
    }
}

/// All controllers.
pub static CONTROLLERS: &[Entry] = &[
    entry(
        "deployment-controller",
        &["deployment"],
        "deployment-controller",
        c::deployment::start,
    ),
    entry(
        "replicaset-controller",
        &["replicaset"],
        "replicaset-controller",
        c::replicaset::start,
    ),
    entry(
        "replicationcontroller-controller",
        &["replicationcontroller"],
        "replication-controller",
        c::replicationcontroller::start,
    ),
    entry(
        "endpointslice-controller",
        &["endpointslice"],
        "endpointslice-controller",
        c::endpointslice::start,
    ),
    entry(
        "endpointslice-mirroring-controller",
        &["endpointslicemirroring"],
        "endpointslicemirroring-controller",
        c::endpointslice_mirroring::start,
    ),
    entry(
        "endpoints-controller",
        &["endpoint"],
        "endpoint-controller",
        c::endpoints::start,
    ),
    entry(
        "namespace-controller",
        &["namespace"],
        "namespace-controller",
        c::namespace::start,
    ),
    entry(
        "serviceaccount-controller",
        &["serviceaccount"],
        "service-account-controller",
        c::serviceaccount::start,
    ),
    entry(
        "root-ca-certificate-publisher-controller",
        &["root-ca-cert-publisher"],
        "root-ca-cert-publisher",
        c::root_ca::start,
    ),
    entry(
        "garbage-collector-controller",
        &["garbagecollector"],
        "generic-garbage-collector",
        c::garbage_collector::start,
    ),
    entry(
        "node-lifecycle-controller",
        &["nodelifecycle"],
        "node-controller",
        c::node_lifecycle::start,
    ),
    entry(
        "taint-eviction-controller",
        &[],
        "node-controller",
        c::taint_eviction::start,
    ),
    entry(
        "daemonset-controller",
        &["daemonset"],
        "daemon-set-controller",
        c::daemonset::start,
    ),
    entry(
        "statefulset-controller",
        &["statefulset"],
        "statefulset-controller",
        c::statefulset::start,
    ),
    entry("job-controller", &["job"], "job-controller", c::job::start),
    entry(
        "cronjob-controller",
        &["cronjob"],
        "cronjob-controller",
        c::cronjob::start,
    ),
    entry(
        "ttl-after-finished-controller",
        &["ttl-after-finished"],
        "ttl-after-finished-controller",
        c::ttl_after_finished::start,
    ),
    entry(
        "resourcequota-controller",
        &["resourcequota"],
        "resourcequota-controller",
        c::resource_quota::start,
    ),
    entry(
        "pod-garbage-collector-controller",
        &["podgc"],
        "pod-garbage-collector",
        c::pod_gc::start,
    ),
    entry(
        "disruption-controller",
        &["disruption"],
        "disruption-controller",
        c::disruption::start,
    ),
    entry(
        "certificatesigningrequest-approving-controller",
        &["csrapproving"],
        "certificate-controller",
        c::certificates::approving::start,
    ),
    entry(
        "certificatesigningrequest-signing-controller",
        &["csrsigning"],
        "certificate-controller",
        c::certificates::signing::start,
    ),
    entry(
        "certificatesigningrequest-cleaner-controller",
        &["csrcleaner"],
        "certificate-controller",
        c::certificates::cleaner::start,
    ),
    disabled_by_default(entry(
        "bootstrap-signer-controller",
        &["bootstrapsigner"],
        "bootstrap-signer",
        c::bootstrap::start_signer,
    )),
    disabled_by_default(entry(
        "token-cleaner-controller",
        &["tokencleaner"],
        "token-cleaner",
        c::bootstrap::start_cleaner,
    )),
    entry(
        "clusterrole-aggregation-controller",
        &["clusterrole-aggregation"],
        "clusterrole-aggregation-controller",
        c::clusterrole_aggregation::start,
    ),
    entry(
        "node-ipam-controller",
        &["nodeipam"],
        "node-controller",
        c::node_ipam::start,
    ),
    entry(
        "horizontal-pod-autoscaler-controller",
        &["horizontalpodautoscaling"],
        "horizontal-pod-autoscaler",
        c::horizontal_pod_autoscaler::start,
    ),
    entry(
        "persistentvolume-binder-controller",
        &["persistentvolume-binder"],
        "persistent-volume-binder",
        c::persistentvolume_binder::start,
    ),
    entry(
        "persistentvolume-protection-controller",
        &["pv-protection"],
        "pv-protection-controller",
        c::pv_protection::start,
    ),
    entry(
        "persistentvolumeclaim-protection-controller",
        &["pvc-protection"],
        "pvc-protection-controller",
        c::pvc_protection::start,
    ),
    entry(
        "persistentvolume-attach-detach-controller",
        &["attachdetach"],
        "attachdetach-controller",
        c::attach_detach::start,
    ),
    entry(
        "ephemeral-volume-controller",
        &["ephemeral-volume"],
        "ephemeral-volume-controller",
        c::ephemeral_volume::start,
    ),
    entry(
        "validatingadmissionpolicy-status-controller",
        &["validatingadmissionpolicy-status"],
        "validatingadmissionpolicy-status-controller",
        c::validatingadmissionpolicy_status::start,
    ),
    entry(
        "serviceaccount-token-controller",
        &["serviceaccount-token"],
        OWN_IDENTITY,
        c::serviceaccount_token::start,
    ),
    entry(
        "legacy-serviceaccount-token-cleaner-controller",
        &["legacy-service-account-token-cleaner"],
        "legacy-service-account-token-cleaner",
        c::serviceaccount_token::cleaner::start,
    ),
    entry(
        "volumeattributesclass-protection-controller",
        &[],
        "volumeattributesclass-protection-controller",
        c::vac_protection::start,
    ),
    entry(
        "service-cidr-controller",
        &[],
        "service-cidrs-controller",
        c::service_cidr::start,
    ),
    entry(
        "persistentvolume-expander-controller",
        &["persistentvolume-expander"],
        "expand-controller",
        c::persistentvolume_expander::start,
    ),
    entry("ttl-controller", &["ttl"], "ttl-controller", c::ttl::start),
    entry(
        "resourceclaim-controller",
        &["resource-claim-controller"],
        "resource-claim-controller",
        c::resource_claim::start,
    ),
    entry(
        "device-taint-eviction-controller",
        &[],
        "device-taint-eviction-controller",
        c::device_taint_eviction::start,
    ),
    entry(
        "kube-apiserver-serving-clustertrustbundle-publisher-controller",
        &[],
        "kube-apiserver-serving-clustertrustbundle-publisher",
        c::trust_bundle::start,
    ),
    entry(
        "podcertificaterequest-cleaner-controller",
        &[],
        "podcertificaterequestcleaner",
        c::pod_certificate_cleaner::start,
    ),
    entry(
        "storage-version-migrator-controller",
        &[],
        "storage-version-migrator-controller",
        c::storage_migration::start,
    ),
];

impl Entry {
    fn has_name(&self, name: &str) -> bool {
        self.name == name || self.aliases.contains(&name)
    }

    /// Whether --controllers asks for it; the first explicit mention decides.
    fn is_enabled(&self, asked: &[String]) -> bool {
        for word in asked {
            if self.has_name(word) {
                return true;
            }
            if word.strip_prefix('-').is_some_and(|name| self.has_name(name)) {
                return false;
            }
        }
        self.by_default && asked.iter().any(|word| word == "*")
    }
}

/// Upstream's controllers that are not implemented. Their names are accepted.
const ABSENT: &[&str] = &[
    "cloud-node-lifecycle",
    "cloud-node-lifecycle-controller",
    "node-route-controller",
    "podgroup-protection-controller",
    "resourcepoolstatusrequest-controller",
    "route",
    "selinux-warning-controller",
    "service",
    "service-lb-controller",
    "storageversion-garbage-collector-controller",
    "storage-version-gc",
];

/// Refuses unknown controller names.
pub fn check_names(asked: &[String]) -> anyhow::Result<()> {
    for word in asked {
        let name = word.strip_prefix('-').unwrap_or(word);
        let known = name == "*" || ABSENT.contains(&name) || CONTROLLERS.iter().any(|e| e.has_name(name));
        if !known {
            let all: Vec<_> = CONTROLLERS.iter().map(|e| e.name).collect();
            bail!(
                "{name:?} is not in the list of known controllers: {}",
                all.join(", ")
            );
        }
    }
    Ok(())
}

/// The requested controllers that are not implemented.
fn absent(asked: &[String]) -> Vec<&str> {
    let asked = asked.iter().map(String::as_str);
    asked.filter(|name| ABSENT.contains(name)).collect()
}

/// Starts all enabled controllers and returns when they have ended after shutdown.
pub async fn run_enabled(context: &Context, credentials: &Credentials) {
    let absent = absent(&context.config.controllers);
    if !absent.is_empty() {
        tracing::warn!(
            controllers = absent.join(","),
            "--controllers names controllers that are not implemented"
        );
    }
    let enabled = CONTROLLERS
        .iter()
        .filter(|entry| entry.is_enabled(&context.config.controllers));
    futures::future::join_all(enabled.map(|entry| start(entry, context, credentials))).await;
    context.ended().await;
}

async fn start(entry: &Entry, context: &Context, credentials: &Credentials) {
    let mut pause = Duration::from_millis(100);
    loop {
        match credentials.client(entry.account).await {
            Ok(client) => {
                (entry.start)(&context.of_controller(client));
                tracing::debug!(controller = entry.name, "started");
                return;
            }
            Err(error) => tracing::warn!(controller = entry.name, "cannot start yet: {error:#}"),
        }
        tokio::select! {
            () = tokio::time::sleep(pause) => pause = (pause * 2).min(Duration::from_secs(5)),
            () = context.shutdown.wait() => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;

    #[test]
    fn names_are_unique() {
        let mut seen = HashSet::new();
        for entry in CONTROLLERS {
            for name in entry.aliases.iter().chain([&entry.name]) {
                assert!(seen.insert(*name), "{name} twice");
            }
        }
        for name in ABSENT {
            assert!(seen.insert(name), "{name} exists and is listed as absent");
        }
    }

    #[test]
    fn every_controller_has_a_row() {
        let modules = include_str!("controllers/mod.rs").matches("mod ").count();
        // certificates has three rows, bootstrap and serviceaccount_token two.
        assert_eq!(CONTROLLERS.len(), modules + 4);
    }

    #[test]
    fn accepts_only_upstreams_controller_names() {
        let words = |words: &[&str]| -> Vec<String> { words.iter().map(|s| (*s).to_owned()).collect() };
        let asked = words(&["*", "service", "-ttl", "deployment", "service-lb-controller"]);
        check_names(&asked).unwrap();
        assert_eq!(absent(&asked), ["service", "service-lb-controller"]);
        let refused = check_names(&words(&["nosuch"])).unwrap_err().to_string();
        assert!(
            refused.starts_with("\"nosuch\" is not in the list of known controllers"),
            "{refused}"
        );
    }

    #[test]
    fn selection() {
        let entry = &CONTROLLERS[0];
        let table: [(&[&str], bool); 5] = [
            (&["*"], true),
            (&["*", "-deployment-controller"], false),
            (&["-deployment", "*"], false),
            (&["deployment"], true),
            (&["replicaset"], false),
        ];
        for (asked, expected) in table {
            let asked: Vec<String> = asked.iter().map(|s| (*s).to_owned()).collect();
            assert_eq!(entry.is_enabled(&asked), expected, "{asked:?}");
        }
    }
}
