//! Puts the process together: configuration, client, health server, election, scheduling loop.

use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result};
use keelson_base::health::Checks;
use keelson_base::metrics::Registry;
use keelson_base::zpages::{Pages, flag_values};
use keelson_base::{Shutdown, runtime};
use keelson_client::election;
use keelson_rules::time::parse_std_duration as duration;
use keelson_serving::Component;
use tokio::sync::{Semaphore, oneshot};

use crate::config::File;
use crate::config::flags::Flags;
use crate::decision::scheduler::Scheduler;
use crate::driver;
use crate::driver::metrics::Metrics;
use crate::driver::recorder::Recorder;
use crate::driver::resource_metrics::ResourceMetrics;
use crate::extenders::Extenders;
use crate::limits::VOLUME_WAITS_MAX;
use crate::queue::Backoff;

/// The whole program after its flags.
pub fn main(flags: Flags) -> ExitCode {
    runtime::main("kube-scheduler", runtime::WORKERS_FEW, |shutdown| {
        run(flags, shutdown)
    })
}

/// Runs kube-scheduler until shutdown.
pub async fn run(flags: Flags, shutdown: Shutdown) -> Result<()> {
    flags.unused.warn();
    let file = read_configuration(&flags)?;
    let profiles = file.profiles()?;
    let elects = file.leader_election.leader_elect.unwrap_or(flags.leader_elect);
    let leadership = elects.then(|| election_config(&flags, &file)).transpose()?;
    if keelson_base::settings::is_check_only() {
        return Ok(());
    }
    if let Some(path) = &flags.write_config_to {
        return write_configuration(&flags, path);
    }
    let kubeconfig = match file.client_connection.kubeconfig.as_str() {
        "" => flags.kubeconfig.clone(),
        path => Some(path.into()),
    };
    let user_agent = concat!("kube-scheduler/", env!("CARGO_PKG_VERSION"));
    let config = keelson_client::load_config_at(kubeconfig.as_deref(), flags.master.as_deref()).await?;
    // Lease renewals must not queue behind watches and bindings.
    let lease_client = keelson_client::connect_config(config.clone(), user_agent)?;
    let client = keelson_client::connect_config(config, user_agent)?;
    let registry = Registry::default();
    keelson_client::metrics::register(&registry);
    let metrics = Metrics::new(&registry);
    let synced = Arc::new(AtomicBool::new(false));
    serve(&flags, user_agent, &client, checks(&synced), registry, &shutdown).await?;
    keelson_base::notify::ready();

    let host = keelson_base::host::name().unwrap_or_default();
    let recorder = Recorder::start(client.clone(), host);
    let context = driver::Context {
        client: client.clone(),
        recorder,
        extenders: Arc::new(Extenders::new(&file.extenders, client.clone()).await?),
        volume_waits: Arc::new(Semaphore::new(VOLUME_WAITS_MAX)),
        metrics,
        synced,
    };
    let backoff = Backoff {
        unschedulable_max: duration(&flags.pod_max_in_unschedulable_pods_duration)
            .context("--pod-max-in-unschedulable-pods-duration")?,
        ..file.backoff()
    };
    let scheduler = Scheduler::new(profiles, backoff);
    let Some(config) = leadership else {
        driver::run(scheduler, context, std::future::ready(()), shutdown).await;
        return Ok(());
    };
    // The loop runs from the start, so that a follower's state is warm; only decisions wait for the lease.
    let (won, lead) = oneshot::channel::<()>();
    let looping = driver::run(scheduler, context, async { _ = lead.await }, shutdown.clone());
    let waiting = shutdown.clone();
    let lead = || async move {
        _ = won.send(());
        waiting.wait().await;
    };
    let recorder = keelson_client::Recorder::new(client, "default-scheduler", None);
    let mut electing = std::pin::pin!(election::run(
        lease_client,
        config,
        Some(recorder),
        shutdown,
        lead
    ));
    tokio::select! {
        result = &mut electing => result?,
        // The loop ends at shutdown; the lease is then given back, so that a successor need not wait for its end.
        () = looping => electing.await?,
    }
    Ok(())
}

/// Starts the secure port.
async fn serve(
    flags: &Flags,
    user_agent: &str,
    client: &kube::Client,
    checks: Checks,
    registry: Registry,
    shutdown: &Shutdown,
) -> Result<()> {
    let component = Component {
        user_agent: user_agent.to_owned(),
        port: flags.secure_port,
        tolerates_lookup_failure: true,
    };
    let given = flag_values::<Flags>(std::env::args_os());
    let pages = Pages::new("kube-scheduler", given, keelson_serving::PATHS).gated(flags.unused.gates());
    let routes = Arc::new((ResourceMetrics::new(client.clone()), pages));
    let serving = flags.serving.clone();
    let listening =
        keelson_serving::listen_with(&component, serving, checks, registry, routes, shutdown.clone());
    tokio::spawn(listening.await?);
    Ok(())
}

fn read_configuration(flags: &Flags) -> Result<File> {
    let file = flags
        .config
        .as_deref()
        .map(File::read)
        .transpose()?
        .unwrap_or_default();
    for warning in &file.warnings {
        tracing::warn!("{warning}");
    }
    Ok(file)
}

/// Writes what the process would run with; a file that was given stands as it is.
fn write_configuration(flags: &Flags, path: &Path) -> Result<()> {
    let text = match &flags.config {
        Some(file) => std::fs::read_to_string(file)?,
        None => keelson_rules::yaml::to_string(&flags.configuration()),
    };
    std::fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))
}

fn election_config(flags: &Flags, file: &File) -> Result<election::Config> {
    let file = &file.leader_election;
    let duration = |in_file: &Option<String>, flag: &str| {
        duration(in_file.as_deref().unwrap_or(flag)).context("leader election")
    };
    let namespace = file
        .resource_namespace
        .as_deref()
        .unwrap_or(&flags.leader_elect_resource_namespace);
    let name = file
        .resource_name
        .as_deref()
        .unwrap_or(&flags.leader_elect_resource_name);
    let config = election::Config {
        lease_duration: duration(&file.lease_duration, &flags.leader_elect_lease_duration)?,
        renew_deadline: duration(&file.renew_deadline, &flags.leader_elect_renew_deadline)?,
        retry_period: duration(&file.retry_period, &flags.leader_elect_retry_period)?,
        ..election::Config::new(namespace, name)
    };
    if !has_ordered_periods(&config) {
        // Upstream refuses this, but earlier releases started with it.
        tracing::warn!("leader election is unreliable unless leaseDuration > renewDeadline > retryPeriod");
    }
    Ok(config)
}

fn has_ordered_periods(config: &election::Config) -> bool {
    config.lease_duration > config.renew_deadline && config.renew_deadline > config.retry_period
}

fn checks(synced: &Arc<AtomicBool>) -> Checks {
    let synced = synced.clone();
    Checks::default()
        .live("ping", || Ok(()))
        .ready("informer-sync", move || match synced.load(Ordering::Relaxed) {
            true => Ok(()),
            false => Err("caches are not synced".to_owned()),
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_must_outlast_its_renewal() {
        let mut config = election::Config::new("a", "b");
        assert!(has_ordered_periods(&config));
        config.lease_duration = config.renew_deadline;
        assert!(!has_ordered_periods(&config));
    }
}
