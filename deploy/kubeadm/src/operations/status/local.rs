//! Measures this machine: its units, their health endpoints, its address, certificates and disks.

use std::io::ErrorKind;

use jiff::Timestamp;
use serde_json::json;
use sha2::{Digest, Sha256};

use super::{Facts, Health, Published, Report, advice, causes, holds};
use crate::host::health::{self, Disk, Endpoint};
use crate::host::{damage, firewall, orders, services};
use crate::io::text::{describe, printable};
use crate::model::layout::Layout;
use crate::model::local_settings::LocalSettings;
use crate::model::orders::Receipt;
use crate::model::settings::{Settings, is_assigned};
use crate::model::{addons, configuration};
use crate::operations::backup::{node_files, remote};
use crate::render::{objects, units};

/// How keelson-network says that it has made way for another pod network.
const WITHDRAWN: &str = "withdrawn: ";
/// How it marks a state that must not stop a rollout, such as nodes that do not encrypt yet.
const NOTICE: &str = "notice: ";
/// Marks a release directory whose package is installed.
pub(crate) const INSTALLED: &str = "installed";

/// This node's current report. It needs no API server.
pub(crate) async fn measure(settings: &Settings) -> anyhow::Result<Published> {
    let own = settings.clone();
    // Read first, so that a finished order is never reported with the health from before it.
    let receipt = orders::receipt(&settings.layout);
    let (mut report, running) = tokio::task::spawn_blocking(move || {
        let running = services::running(own.manager, &own.layout)?;
        let mut report = Report::of_units(&own, &running)?;
        inspect_files(&own, &mut report);
        anyhow::Ok((report, running))
    })
    .await??;
    let mut facts = Facts {
        settings_hash: settings_hash(settings),
        local_settings: local_settings(settings),
        orders: receipt,
        holds: holds::measure(settings),
        package: installed_package(settings),
        node_disk: Disk::of(&settings.layout.kubelet()),
        store_disk: settings
            .has_store()
            .then(|| Disk::of(&settings.store_dir()))
            .flatten(),
        ..Facts::default()
    };
    let probes = running
        .iter()
        .filter(|(unit, _)| report.components.get(*unit) == Some(&Health::Healthy))
        .map(async |(unit, pid)| (unit.clone(), probe(unit, *pid).await.err()));
    for (unit, error) in futures::future::join_all(probes).await {
        let Some(cause) = error.as_ref().map(describe) else {
            continue;
        };
        if cause.starts_with(WITHDRAWN) || cause.starts_with(NOTICE) {
            facts
                .notices
                .insert(unit, cause.trim_start_matches(NOTICE).to_owned());
            continue;
        }
        let known = match unit.as_str() {
            "kube-store" => advice::for_store(&cause),
            units::BALANCER if !settings.node.control_plane => Some(advice::RECONNECT),
            _ => None,
        };
        let step = known.map_or_else(|| format!("see {}", settings.log_of(&unit)), str::to_owned);
        report.fail(&unit, Health::Unhealthy, format!("{cause}; {step}"));
    }
    if let Some(problem) = tokio::task::spawn_blocking(firewall::strict_forwarding).await? {
        facts.notices.insert("kube-proxy".to_owned(), problem.to_owned());
    }
    let address = settings.node.address;
    if !is_assigned(address) {
        let problem = format!("no interface has {address}; {}", advice::ADDRESS);
        report.problems.insert("address".to_owned(), problem);
    }
    let notice = crate::model::adoption::notice(&settings.layout)
        .or_else(|| causes::unfinished(settings))
        .or_else(|| node_files::notice(&settings.layout));
    facts
        .notices
        .extend(notice.map(|notice| (units::AGENT.to_owned(), notice)));
    if settings.layout.rollback().exists() {
        let notice = "an upgrade has not finished; if it was interrupted, run it again on that node";
        facts.notices.insert(units::AGENT.to_owned(), notice.to_owned());
    }
    if let Some(notice) = facts.orders.as_ref().and_then(|own| order_notice(settings, own)) {
        facts.notices.insert(units::AGENT.to_owned(), notice);
    }
    Ok(holds::excuse_addons(Published { report, facts }))
}

fn local_settings(settings: &Settings) -> String {
    let names = LocalSettings::load(settings).map_or_else(
        |_| "their list is damaged".to_owned(),
        |local| local.names().join(", "),
    );
    // Below the limit, so that a published report is not shortened again and then taken to be outdated.
    printable(&names, super::LOCAL_SETTINGS_BYTES_MAX - 10)
}

/// The node whose order failed may also be the one that ran the command.
fn order_notice(settings: &Settings, receipt: &Receipt) -> Option<String> {
    let notice = receipt.history.notice()?;
    let unfinished = causes::unfinished(settings).filter(|_| receipt.history.error.is_some());
    Some(Vec::from_iter(unfinished.into_iter().chain([notice])).join("; "))
}

fn installed_package(settings: &Settings) -> Option<String> {
    let dir = &settings.bin_dir;
    dir.join(INSTALLED)
        .exists()
        .then(|| crate::io::files::name(dir).to_owned())
}

/// Explains the units that are not running, and adds lost unit files, failed uploads and damaged credentials.
fn inspect_files(settings: &Settings, report: &mut Report) {
    for (unit, _) in report
        .components
        .iter()
        .filter(|(_, health)| **health == Health::Down)
    {
        report
            .problems
            .insert(unit.clone(), causes::not_running(settings, unit));
    }
    for (unit, problem) in causes::lost_units(settings) {
        report.fail(unit, Health::Unhealthy, problem);
    }
    report
        .problems
        .extend(remote::problem(settings).map(|problem| (remote::ROW.to_owned(), problem)));
    let shared = damage::shared_keys(settings).into_iter();
    let shared = shared.map(|path| (path, damage::SHARED_KEY_ADVICE));
    let own = damage::credentials(settings).into_iter();
    if let Some((path, step)) = shared.chain(own.map(|path| (path, advice::CERTIFICATES))).next() {
        let problem = format!(
            "{} is missing, damaged or from another CA; {step}",
            path.display()
        );
        report.problems.insert("certificates".to_owned(), problem);
    }
}

async fn probe(unit: &str, pid: u32) -> anyhow::Result<()> {
    anyhow::ensure!(
        !causes::is_frozen(pid),
        "a signal has stopped its process: run 'kill -CONT {pid}'"
    );
    let command = health::command_line(pid);
    let Some(endpoint) = Endpoint::of(unit, &command, &health::configuration(&command)) else {
        return Ok(());
    };
    let refused = |error: &anyhow::Error| {
        let cause = error.downcast_ref::<std::io::Error>();
        cause.is_some_and(|cause| cause.kind() == ErrorKind::ConnectionRefused)
    };
    match endpoint.check().await {
        // Before 0.3, keelson-network had no health endpoint.
        Err(error) if unit == addons::NETWORK.unit && refused(&error) => Ok(()),
        Err(error) if unit == units::BALANCER => Err(error.context("it reaches no API server")),
        outcome => outcome,
    }
}

/// Identifies the cluster-wide settings that a node runs with, in the form in which they are uploaded.
pub(crate) fn settings_hash(settings: &Settings) -> Option<String> {
    let standard = Settings {
        layout: Layout::default(),
        ..settings.clone()
    };
    let mut uploaded = settings.cluster.config_map(&settings.endpoint())["data"].take();
    let text = configuration::take(&mut uploaded, "/ClusterConfiguration")?;
    let mut config = crate::io::yaml::parse(text.as_str()?).ok()?;
    // The version has a column of its own.
    configuration::take(&mut config, "/kubernetesVersion");
    let all = json!([config, uploaded, objects::kubelet_configuration(&standard).ok()?]);
    Some(hex::encode(Sha256::digest(all.to_string()))[..12].to_owned())
}

/// Whether a report's earliest certificate has expired.
pub(super) fn has_expired_certificate(report: &Report, now: Timestamp) -> bool {
    let end = report
        .certificates_expire
        .as_ref()
        .and_then(|time| time.parse::<Timestamp>().ok());
    end.is_some_and(|end| end < now)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::cluster::Cluster;

    #[test]
    fn settings_hash_survives_upload_and_detects_changes() {
        let founder = crate::testing::sample();
        let standard = Settings {
            layout: Layout::default(),
            ..founder.clone()
        };
        let maps = [
            founder.cluster.config_map(&founder.endpoint()),
            objects::kubelet_config_map(&objects::kubelet_configuration(&standard).unwrap()),
        ];
        let documents = maps
            .iter()
            .flat_map(|map| map["data"].as_object().unwrap().values());
        let documents: Vec<_> = documents.map(|text| text.as_str().unwrap().to_owned()).collect();
        let mut joined = Settings {
            cluster: Cluster::from_uploaded(&documents).unwrap(),
            ..standard
        };
        joined.node.address = "192.0.2.8".parse().unwrap();
        assert_eq!(settings_hash(&joined).unwrap(), settings_hash(&founder).unwrap());
        joined.cluster.kubelet.as_mut().unwrap()["maxPods"] = 7.into();
        assert_ne!(settings_hash(&joined), settings_hash(&founder));
    }
}
