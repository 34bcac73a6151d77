//! Starts kube-proxy: configuration, health and metrics servers, watches and the sync loop.

use std::sync::Arc;

use anyhow::{Context, Result};
use keelson_base::Shutdown;
use keelson_base::metrics::Registry;
use keelson_base::zpages::{Pages, flag_values};
use keelson_client::Recorder;
use keelson_hostnet::loopback;
use keelson_machinery::time::parse_std_duration;
use tokio::sync::mpsc;

use crate::flags::{Flags, listen_address};
use crate::health::Health;
use crate::kernel;
use crate::limits::EVENTS_MAX;
use crate::model::Family;
use crate::render::{Dialect, delete_table};
use crate::server::{self, Answer, Handler};
use crate::sync::Proxy;
use crate::watches::watch;

/// Runs until shutdown; with `--cleanup`, once.
pub async fn run(flags: Flags, shutdown: Shutdown) -> Result<()> {
    flags.unused.warn();
    if let Some(path) = &flags.write_config_to {
        return crate::config::write(&flags, path);
    }
    if flags.cleanup {
        let masquerade_bit = flags.masquerade_bit;
        let tables = [Family::V4, Family::V6].map(|family| {
            delete_table(Dialect {
                family,
                masquerade_bit,
            })
        });
        kernel::nft(&tables.concat()).await?;
        return Ok(loopback::remove().await?);
    }
    let flags = crate::config::with_file(flags)?;
    flags.warn_about_modes();
    let name = node_name(&flags)?;
    let pause = parse_std_duration(&flags.min_sync_period).context("invalid minimum sync period")?;
    let (registry, health) = (Registry::default(), Health::default());
    let proxy = Proxy::new(&flags, name.clone(), health.clone(), &registry, shutdown.clone())?;
    if keelson_base::settings::is_check_only() {
        listen_address(&flags.healthz_bind_address, 0).context("healthzBindAddress")?;
        listen_address(&flags.metrics_bind_address, 0).context("metricsBindAddress")?;
        kernel::sysctls(&flags)?;
        return Ok(());
    }
    kernel::load_conntrack().await;
    kernel::set(&kernel::sysctls(&flags)?);
    if flags.init_only {
        return Ok(());
    }
    tokio::spawn(loopback::guard());
    let user_agent = concat!("kube-proxy/", env!("CARGO_PKG_VERSION"));
    let (kubeconfig, master) = (flags.kubeconfig.as_deref(), flags.master.as_deref());
    let config = keelson_client::load_config_at(kubeconfig, master).await?;
    let client = keelson_client::connect_node_program(config, user_agent)?;
    keelson_client::metrics::register(&registry);
    serve(&flags, &health, &registry, &shutdown).await?;
    keelson_base::notify::ready();

    let (sender, receiver) = mpsc::channel(EVENTS_MAX);
    watch(&client, &name, &sender);
    let recorder = Recorder::new(client, "kube-proxy", Some(&name));
    tokio::select! {
        outcome = proxy.run(receiver, pause, recorder) => outcome,
        () = shutdown.wait() => Ok(()),
    }
}

fn node_name(flags: &Flags) -> Result<String> {
    if let Some(name) = &flags.hostname_override {
        return Ok(name.trim().to_lowercase());
    }
    Ok(keelson_base::host::node_name()?)
}

async fn serve(flags: &Flags, health: &Health, registry: &Registry, shutdown: &Shutdown) -> Result<()> {
    if let Some(address) = listen_address(&flags.healthz_bind_address, 10256)? {
        let health = health.clone();
        let handler: Handler = Arc::new(move |path| health.answer(path));
        server::serve(address, handler, shutdown.clone()).await?;
    }
    if let Some(address) = listen_address(&flags.metrics_bind_address, 10249)? {
        let (registry, metrics) = (registry.clone(), registry.clone());
        let handler: Handler = Arc::new(move |path| match path {
            "/metrics" => Answer {
                content_type: keelson_base::metrics::CONTENT_TYPE,
                ..Answer::text(registry.render())
            },
            "/proxyMode" => Answer::text("nftables"),
            "/healthz" => Answer::text("ok"),
            _ => Answer::not_found(),
        });
        let given = flag_values::<Flags>(std::env::args_os());
        let pages = Pages::new("kube-proxy", given, &["/healthz", "/metrics", "/proxyMode"]);
        let pages = pages.gated(flags.unused.gates());
        let negotiated = Arc::new(server::Negotiated { pages, metrics });
        server::serve_negotiated(address, handler, Some(negotiated), shutdown.clone()).await?;
    }
    Ok(())
}
