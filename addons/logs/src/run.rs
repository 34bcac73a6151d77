//! Starts the shipper and follows its configuration.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::Context;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use keelson_base::Shutdown;
use keelson_base::health::{self, Checks};
use keelson_base::metrics::Registry;
use keelson_client::informer::informer_trimmed;
use keelson_client::{EventType, Recorder, informer};
use kube::runtime::watcher;
use kube::{Api, Client};
use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::config::{Config, ConfigError};
use crate::flags::Flags;
use crate::limits::SHUTDOWN_GRACE;
use crate::metrics::Metrics;
use crate::program::PROGRAM;
use crate::record::trim_pod;
use crate::shipper::{Destination, Shipper};
use crate::sink::Sink;

const NAMESPACE: &str = "kube-system";

/// Runs until shutdown.
pub async fn run(flags: Flags, shutdown: Shutdown) -> anyhow::Result<()> {
    keelson_base::files::raise_limit();
    std::fs::create_dir_all(&flags.state_dir)
        .with_context(|| format!("--state-dir: cannot create {}", flags.state_dir.display()))?;
    let user_agent = format!("{PROGRAM}/{}", env!("CARGO_PKG_VERSION"));
    let config = keelson_client::load_config(flags.kubeconfig.as_deref()).await?;
    let client = keelson_client::connect_node_program(config, &user_agent)?;
    let registry = Registry::default();
    let metrics = Metrics::new(&registry);
    if flags.metrics_port != 0 {
        let address = SocketAddr::new(flags.node_ip, flags.metrics_port);
        let listener = TcpListener::bind(address)
            .await
            .with_context(|| format!("cannot listen on {address}"))?;
        tokio::spawn(health::serve(
            listener,
            Checks::default(),
            registry,
            shutdown.clone(),
        ));
    }
    let recorder = Recorder::new(client.clone(), PROGRAM, Some(&flags.node_name));
    let local = watcher::Config::default().fields(&format!("spec.nodeName={}", flags.node_name));
    let pods = informer_trimmed(Api::all(client.clone()), local, trim_pod);
    let (configured, destination) = watch::channel(None);
    tokio::spawn(follow_config(
        client,
        flags.node_name.clone(),
        recorder.clone(),
        configured,
    ));
    keelson_base::notify::ready();

    let shipper = Shipper {
        flags,
        destination,
        pods,
        recorder,
        metrics,
        shutdown: shutdown.clone(),
        last_warnings: Default::default(),
    };
    let deadline = async {
        shutdown.wait().await;
        tokio::time::sleep(SHUTDOWN_GRACE).await;
    };
    tokio::select! {
        outcome = shipper.run() => outcome,
        () = deadline => Ok(()),
    }
}

/// An invalid configuration is reported, and the previous one stays in effect.
async fn follow_config(
    client: Client,
    node: String,
    recorder: Recorder,
    configured: watch::Sender<Option<Arc<Destination>>>,
) {
    let named = watcher::Config::default().fields(&format!("metadata.name={PROGRAM}"));
    let maps = informer::<ConfigMap>(Api::namespaced(client.clone(), NAMESPACE), named.clone());
    let secrets = informer::<Secret>(Api::namespaced(client.clone(), NAMESPACE), named);
    tokio::join!(maps.synced(), secrets.synced());
    let (mut map_changes, mut secret_changes) = (maps.subscribe(), secrets.subscribe());
    loop {
        while map_changes.try_recv().is_some() || secret_changes.try_recv().is_some() {}
        if let Some(config_map) = maps.get(NAMESPACE, PROGRAM) {
            match sink(
                &config_map,
                &secrets.get(NAMESPACE, PROGRAM).unwrap_or_default(),
                &node,
                &client,
            ) {
                Ok(sink) => {
                    tracing::info!("applied ConfigMap {NAMESPACE}/{PROGRAM}");
                    configured.send_replace(Some(Arc::new(Destination { sink, config_map })));
                }
                Err(error) => {
                    tracing::error!("ignoring invalid ConfigMap {NAMESPACE}/{PROGRAM}: {error}");
                    recorder.event(
                        &*config_map,
                        EventType::Warning,
                        "InvalidConfiguration",
                        error.to_string(),
                    );
                }
            }
        } else {
            tracing::info!("waiting for ConfigMap {NAMESPACE}/{PROGRAM}");
            configured.send_replace(None);
        }
        tokio::select! {
            _ = map_changes.recv() => {}
            _ = secret_changes.recv() => {}
        }
    }
}

fn sink(config_map: &ConfigMap, secret: &Secret, node: &str, client: &Client) -> Result<Sink, ConfigError> {
    if let Some((key, _)) = config_map.binary_data.iter().flatten().next() {
        return Err(ConfigError::Encoding(key.clone()));
    }
    let secret = secret
        .data
        .iter()
        .flatten()
        .map(|(key, value)| match str::from_utf8(&value.0) {
            Ok(text) => Ok((key.clone(), text.to_owned())),
            Err(_) => Err(ConfigError::Encoding(key.clone())),
        });
    let config = Config::parse(
        config_map.data.clone().unwrap_or_default(),
        &secret.collect::<Result<_, _>>()?,
    )?;
    Sink::new(config, node.to_owned(), Some(client.clone()))
}
