//! The node agent: kubeadm's recurring work. The cluster keeps running without it.
//!
//! On every node it renews certificates, tracks the control nodes, runs the enabled add-ons, imports images,
//! applies the registry setting, accepts signed orders and reports status. On
//! control nodes it also signs add-on certificates, installs encryption keys, applies the manifests directory, takes backups and may hold the virtual IP.

mod access;
mod addon_units;
mod backups;
mod checks;
mod config_maps;
mod departures;
mod dns;
mod endpoint;
mod findings;
mod firewall;
mod holds;
mod images;
mod lost_endpoints;
pub(crate) mod manifests;
mod network_switch;
mod orders;
mod owned;
mod packages;
mod registries;
mod report;
mod signer;
mod version;
mod virtual_ip;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, Node};
use keelson_base::Shutdown;
use kube::Client;
use tokio::sync::watch;
use tokio::task::spawn_blocking;

use self::config_maps::{keep_applied, on_change};
use self::findings::Findings;
use self::holds::unless_held;
use crate::certificates::pki::Policy;
use crate::host::probe::{Owner, guard};
use crate::host::{certs, damage, kubelet_certificate};
use crate::io::text::describe;
use crate::model::addons::optional;
use crate::model::holds as held;
use crate::model::servers::Servers;
use crate::model::settings::Settings;
use crate::operations::addons::{credentials, placement};
use crate::operations::status::{Problems, Published, expiring, heartbeat};
use crate::operations::{api, cluster, encryption, identity, legacy, repairs, versions};

const REPORT_INTERVAL: Duration = Duration::from_secs(15);
const WITHDRAW_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Consecutive failures after which a task shows in the status. Fewer are usual while a node starts.
const FAILURES_REPORTED: u32 = 3;

/// For each task whose failure would go unnoticed, its consecutive failures and the last error.
#[derive(Default)]
struct Failures(RefCell<BTreeMap<&'static str, (u32, String)>>);

impl Failures {
    fn note<T>(&self, task: &'static str, outcome: anyhow::Result<T>) -> anyhow::Result<T> {
        let mut tasks = self.0.borrow_mut();
        let (count, _) = tasks.remove(task).unwrap_or_default();
        outcome.inspect_err(|error| drop(tasks.insert(task, (count.saturating_add(1), describe(error)))))
    }

    fn lasting(&self) -> Problems {
        let tasks = self.0.borrow();
        let lasting = tasks.iter().filter(|(_, (count, _))| *count >= FAILURES_REPORTED);
        lasting
            .map(|(task, (_, error))| {
                (
                    (*task).to_owned(),
                    format!("{error}; see the log of keelson-agent"),
                )
            })
            .collect()
    }
}

/// Runs until shutdown.
pub async fn run(settings: Settings, shutdown: Shutdown) -> anyhow::Result<()> {
    let settings = &Arc::new(settings);
    let (control_plane, keelson) = (settings.node.control_plane, &settings.cluster.keelson);
    let replaced = complete_renewals(settings);
    let client = &identity::agent_client(settings).await?;
    let problems = &watch::Sender::new(Problems::new());
    let (failures, findings) = (&Failures::default(), &Findings::default());
    let (inbox, addons) = (&orders::Inbox::default(), &firewall::Enabled::default());
    let mut tasks = vec![
        repeat("apply the add-ons", RETRY_DELAY * 3, async || {
            track_addons(client, settings, problems, addons).await
        })
        .boxed_local(),
        repeat("track the control nodes", RETRY_DELAY, async || {
            unless_held(settings, held::ENDPOINTS, track_control_nodes(client, settings)).await
        })
        .boxed_local(),
        repeat("report status", RETRY_DELAY, async || {
            report::run(client, settings, problems.subscribe(), failures, findings, inbox).await
        })
        .boxed_local(),
        holds::watch(settings, failures, findings).boxed_local(),
        report_replaced(client, settings, replaced).boxed_local(),
        access::run(client, settings, failures).boxed_local(),
        firewall::run(client, settings, addons, failures).boxed_local(),
        network_tasks(client, settings, failures, findings).boxed_local(),
        check_tasks(client, settings, findings).boxed_local(),
        image_tasks(client, settings, findings).boxed_local(),
        orders::run(client, settings, inbox, failures, findings).boxed_local(),
    ];
    if !keelson.certificate_renewal.disabled {
        let interval = (Policy::of(&settings.cluster).leaf / 20).min(Duration::from_secs(600));
        tasks.push(
            repeat("renew certificates", interval, async || {
                failures.note("certificate renewal", renew(client, settings).await)
            })
            .boxed_local(),
        );
    }
    if control_plane {
        tasks.push(control_node_tasks(client, settings, failures).boxed_local());
        tasks.push(owned::run(settings, findings).boxed_local());
        tasks.push(manifests_task(client, settings, findings).boxed_local());
    }
    // The other tasks share this thread and may block it for longer than the address's lease lasts.
    let own = settings.clone();
    let holder = tokio::spawn(async move { virtual_ip::run(&own, shutdown).await });
    keelson_base::notify::ready();
    let ended = tokio::select! {
        _ = futures::future::join_all(tasks) => Ok(()),
        ended = holder => ended?,
    };
    if let Err(error) = withdraw_report(client, settings).await {
        tracing::info!(
            error = format!("{error:#}"),
            "cannot withdraw the status report; it will expire"
        );
    }
    // A check that is still running keeps its table from being dropped.
    ended.and(guard::remove(Owner::Agent))
}

/// Returns the certificates that it has replaced.
fn complete_renewals(settings: &Settings) -> Vec<PathBuf> {
    let node = &settings.node;
    if !node.control_plane || node.external_ca || held::is_held(&settings.layout, held::CERTIFICATES) {
        return Vec::new();
    }
    damage::complete_renewals(settings).unwrap_or_else(|error| {
        tracing::warn!(
            error = describe(&error),
            "failed to complete an interrupted renewal"
        );
        Vec::new()
    })
}

async fn report_replaced(client: &Client, settings: &Settings, certificates: Vec<PathBuf>) {
    for path in certificates {
        // The API server may have been waiting for this certificate.
        _ = api::retry(REPORT_INTERVAL * 8, async || api::probe(client).await).await;
        let message = format!("Replaced {}, which did not match its key", path.display());
        repairs::record_on_node(client, settings, "CertificateReplaced", &message).await;
    }
}

/// Marks the Node's report as expired, since nothing keeps it current from now on.
async fn withdraw_report(client: &Client, settings: &Settings) -> anyhow::Result<()> {
    let (nodes, name) = (kube::Api::<Node>::all(client.clone()), &settings.node.name);
    let withdraw = async {
        match Published::of(&nodes.get(name).await?) {
            Some(mut report) => {
                report.facts.probe_addresses.clear();
                report.publish(&nodes, name, Timestamp::UNIX_EPOCH).await
            }
            None => Ok(()),
        }
    };
    let both = futures::future::join(withdraw, heartbeat::withdraw(client, name));
    let (report, beat) = tokio::time::timeout(WITHDRAW_TIMEOUT, both).await?;
    report?;
    Ok(beat?)
}

async fn check_tasks(client: &Client, settings: &Arc<Settings>, findings: &Findings) {
    tokio::join!(
        findings.checks.measure(settings, || findings.request_report()),
        repeat("follow the cluster's endpoint", RETRY_DELAY * 5, async || {
            findings.checks.endpoint_failed.notified().await;
            holds::until(settings, held::ENDPOINTS, false).await;
            tokio::time::timeout(REPORT_INTERVAL, endpoint::follow(client, settings)).await?
        }),
        repeat(
            "read the ingress's certificates",
            expiring::INTERVAL,
            async || {
                let found = expiring::measure(settings).await?;
                findings.advise(|advisories| advisories.expiring_certificates = found);
                Ok(())
            }
        ),
        repeat("serve metrics", RETRY_DELAY * 5, async || {
            findings.checks.serve_metrics(settings).await
        }),
    );
}

async fn network_tasks(client: &Client, settings: &Arc<Settings>, failures: &Failures, findings: &Findings) {
    let nodes = settings
        .node
        .control_plane
        .then(|| lost_endpoints::watch_nodes(client));
    tokio::join!(
        dns::run(client, settings, nodes.as_ref(), failures, findings),
        network_switch::run(client, settings, failures),
        async {
            if let Some(nodes) = &nodes {
                lost_endpoints::run(client, settings, nodes, failures).await;
            }
        },
    );
}

async fn image_tasks(client: &Client, settings: &Settings, findings: &Findings) {
    let (handled, refused) = (&RefCell::default(), &RefCell::default());
    let accept = async |found: Option<ConfigMap>| {
        images::accept_offers(settings, found.unwrap_or_default(), findings, handled).await
    };
    tokio::join!(
        repeat("import the archive directory", RETRY_DELAY * 5, async || {
            unless_held(
                settings,
                held::IMAGES,
                images::follow_directory(client, settings, findings),
            )
            .await
        }),
        repeat("follow offers of images", RETRY_DELAY * 5, async || {
            let follow = on_change(client, crate::model::images::CONFIG_MAP, &accept);
            unless_held(settings, held::IMAGES, follow).await
        }),
        repeat("apply the registry setting", RETRY_DELAY * 5, async || {
            registries::follow(client, settings, findings, refused).await
        }),
    );
}

async fn manifests_task(client: &Client, settings: &Settings, findings: &Findings) {
    repeat("apply the manifests directory", RETRY_DELAY * 3, async || {
        unless_held(
            settings,
            held::MANIFESTS,
            manifests::follow(client, settings, findings),
        )
        .await
    })
    .await;
}

async fn control_node_tasks(client: &Client, settings: &Arc<Settings>, failures: &Failures) {
    let mut tasks = vec![
        repeat("install encryption keys", RETRY_DELAY, async || {
            unless_held(
                settings,
                held::ENCRYPTION_KEYS,
                track_keys(client, settings, failures),
            )
            .await
        })
        .boxed_local(),
        repeat("reduce the rights of certificates", RETRY_DELAY, async || {
            holds::until(settings, held::CERTIFICATES, false).await;
            // An adoption keeps the keys. It restarts the agent when it finishes.
            if !crate::model::adoption::is_unfinished(&settings.layout) {
                crate::operations::rights::reduce(client, settings).await?;
            }
            std::future::pending().await
        })
        .boxed_local(),
        repeat("replace earlier admission policies", RETRY_DELAY, async || {
            holds::until(settings, held::OBJECTS, false).await;
            crate::operations::policies::replace(client, settings).await?;
            std::future::pending().await
        })
        .boxed_local(),
        repeat("replace exposed seals", RETRY_DELAY, async || {
            crate::operations::seals::replace_exposed(client, &settings.layout).await?;
            std::future::pending().await
        })
        .boxed_local(),
        repeat("run the workers' trial pods", RETRY_DELAY, async || {
            Box::pin(crate::operations::fitness::delegated::serve(client, settings)).await
        })
        .boxed_local(),
        repeat("choose the ingress nodes", RETRY_DELAY, async || {
            unless_held(settings, held::INGRESS_NODES, placement::follow(client)).await
        })
        .boxed_local(),
        repeat("revoke shared add-on rights", RETRY_DELAY, async || {
            legacy::revoke_when_unused(client, settings).await
        })
        .boxed_local(),
        repeat("complete the minor upgrade", RETRY_DELAY * 5, async || {
            let complete = async |found| version::complete_upgrade(client, settings, found).await;
            on_change(client, versions::CONFIG_MAP, complete).await
        })
        .boxed_local(),
    ];
    if !settings.node.external_ca {
        tasks.push(
            repeat("sign add-on certificates", RETRY_DELAY, async || {
                unless_held(settings, held::SIGNER, signer::run(client, settings)).await
            })
            .boxed_local(),
        );
    }
    tasks.push(backups::run(client, settings, failures).boxed_local());
    futures::future::join_all(tasks).await;
}

/// Runs a task again and again. A failure that repeats is logged once.
async fn repeat(name: &str, pause: Duration, task: impl AsyncFn() -> anyhow::Result<()>) {
    let mut last = None;
    loop {
        let error = task().await.err().map(|error| describe(&error));
        if error.is_some() && error != last {
            tracing::warn!(error, "failed to {name}; retrying");
        }
        let pause = if error.is_some() {
            pause.min(Duration::from_secs(30))
        } else {
            pause
        };
        last = error;
        tokio::time::sleep(pause.mul_f64(rand::random_range(1.0..1.5))).await;
    }
}

async fn track_control_nodes(client: &Client, settings: &Settings) -> anyhow::Result<()> {
    on_change(client, crate::model::cluster::CONTROL_NODES, async |found| {
        let nodes = cluster::parse_control_nodes(found.unwrap_or_default())?;
        if nodes.is_empty() {
            Ok(())
        } else {
            Servers::record(settings, &nodes)
        }
    })
    .await
}

async fn track_addons(
    client: &Client,
    settings: &Settings,
    problems: &watch::Sender<Problems>,
    known: &firewall::Enabled,
) -> anyhow::Result<()> {
    if held::is_held(&settings.layout, held::ADDONS) {
        problems.send_replace(Problems::new());
        known.send_replace(None);
    }
    let follow = keep_applied(client, optional::CONFIG_MAP, async |found| {
        let (is_recorded, enabled) = (found.is_some(), placement::enabled_here(found, settings));
        known.send_if_modified(|known| {
            is_recorded && known.replace(enabled.clone()).as_ref() != Some(&enabled)
        });
        addon_units::reconcile(client, settings, &enabled, problems).await
    });
    unless_held(settings, held::ADDONS, follow).await
}

async fn track_keys(client: &Client, settings: &Settings, failures: &Failures) -> anyhow::Result<()> {
    on_change(client, encryption::CONFIG_MAP, async |_| {
        failures.note("encryption keys", encryption::fetch(client, settings).await)
    })
    .await
}

async fn renew(client: &Client, settings: &Arc<Settings>) -> anyhow::Result<()> {
    holds::until(settings, held::CERTIFICATES, false).await;
    if !settings.node.control_plane {
        credentials::refresh_credentials(client, settings).await?;
        credentials::shorten(client, settings).await;
        return Ok(());
    }
    let (own, now) = (settings.clone(), Timestamp::now());
    let is_expired = || kubelet_certificate::validity(&settings.layout).is_some_and(|valid| valid.end < now);
    let was_expired = is_expired();
    let renewed = spawn_blocking(move || {
        let issued = identity::issue(&own);
        // `kubeadm certs renew` replaces keys; it must not interleave with this.
        let _lock = certs::lock(&own.layout)?;
        certs::renew_due(&own.layout, Policy::of(&own.cluster), now)
            .and(kubelet_certificate::renew_if_expired(&own, now))
            .and(issued)
    })
    .await?;
    if was_expired && !is_expired() {
        let message = "Replaced the kubelet's expired certificate";
        repairs::record_on_node(client, settings, "CertificateReplaced", message).await;
    }
    renewed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_a_task_only_while_it_keeps_failing() {
        let failures = Failures::default();
        for _ in 0..FAILURES_REPORTED {
            assert!(failures.lasting().is_empty());
            failures
                .note::<()>("backup", Err(anyhow::anyhow!("disk full")))
                .unwrap_err();
        }
        assert_eq!(
            failures.lasting()["backup"],
            "disk full; see the log of keelson-agent"
        );
        failures.note("backup", Ok(())).unwrap();
        assert!(failures.lasting().is_empty());
    }
}
