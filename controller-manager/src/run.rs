//! Start-up: clients, the secure port and leader election.

use std::sync::Arc;

use keelson_base::Shutdown;
use keelson_base::health::Checks;
use keelson_base::metrics::Registry;
use keelson_base::version::KUBERNETES;
use keelson_base::zpages::{Pages, flag_values};
use keelson_client::{Informers, Recorder, election};
use keelson_controller::Metrics;
use keelson_serving::Component;

use crate::config::{COMPONENT, Config, pem_bundle};
use crate::context::Context;
use crate::credentials::Credentials;
use crate::flags::Flags;
use crate::table;

/// Runs until shutdown is set or the lease is lost.
pub async fn run(flags: Flags, shutdown: Shutdown) -> anyhow::Result<()> {
    let (downscale_stabilization, slow_pass_period) =
        (flags.downscale_stabilization, flags.min_resync_period);
    let given = flag_values::<Flags>(std::env::args_os());
    for warning in flags.warnings(&given) {
        tracing::warn!("{warning}");
    }
    let pages = Arc::new(Pages::new(COMPONENT, given, keelson_serving::PATHS).gated(flags.unused.gates()));
    let mut config = Config::try_from(flags)?;
    if keelson_base::settings::is_check_only() {
        return Ok(());
    }
    let registry = Registry::default();
    keelson_client::metrics::register(&registry);
    let (kubeconfig, master) = (config.kubeconfig.as_deref(), config.master.as_deref());
    let kubeconfig = keelson_client::load_config_at(kubeconfig, master).await?;
    config.root_ca = config
        .root_ca
        .or_else(|| kubeconfig.root_cert.as_deref().map(pem_bundle));
    let config = Arc::new(config);
    let agent = format!("{COMPONENT}/{KUBERNETES} keelson/{}", env!("CARGO_PKG_VERSION"));
    let client = keelson_client::connect_config(kubeconfig.clone(), &agent)?;
    let informers = Informers::new(client.clone());
    let component = Component {
        user_agent: agent.clone(),
        port: config.secure_port,
        tolerates_lookup_failure: false,
    };
    let (flags, checks) = (config.serving.clone(), checks(&informers));
    let listening = keelson_serving::listen_with(
        &component,
        flags,
        checks,
        registry.clone(),
        pages,
        shutdown.clone(),
    );
    let serving = tokio::spawn(listening.await?);
    let recorder = Recorder::new(client.clone(), COMPONENT, None);
    let mut context = Context::new(
        config.clone(),
        client.clone(),
        informers,
        recorder.clone(),
        Metrics::new(&registry),
        shutdown.clone(),
    );
    context.downscale_stabilization = downscale_stabilization;
    context.slow_pass_period = slow_pass_period;
    // Lease renewals must not queue behind watches and controller requests.
    let lease_client = keelson_client::connect_config(kubeconfig.clone(), &agent)?;
    let credentials = Credentials::new(&config, client, kubeconfig, &agent)?;
    keelson_base::notify::ready();
    let lead = || async move {
        table::run_enabled(&context, &credentials).await;
    };
    match config.leader_election.clone() {
        Some(lease) => {
            let recorder = Some(recorder.for_source(COMPONENT));
            election::run(lease_client, lease, recorder, shutdown.clone(), lead).await?;
        }
        None => lead().await,
    }
    shutdown.set();
    serving.await?;
    Ok(())
}

fn checks(informers: &Informers) -> Checks {
    let informers = informers.clone();
    Checks::default()
        .live("ping", || Ok(()))
        .ready("informer-sync", move || match informers.unsynced() {
            missing if missing.is_empty() => Ok(()),
            missing => Err(format!("caches not synced: {}", missing.join(", "))),
        })
}
