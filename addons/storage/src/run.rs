//! Starts the agent and, with `--controller`, the controller.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, ensure};
use k8s_openapi::api::core::v1::PersistentVolume;
use keelson_base::Shutdown;
use keelson_base::health::{self, Checks};
use keelson_base::metrics::Registry;
use keelson_client::{Informer, Informers, Recorder};
use keelson_controller::{Executor, Metrics, Queue};
use kube::Api;
use tokio::net::TcpListener;

use crate::agent::Agent;
use crate::controller::Provisioner;
use crate::flags::{Flags, PROGRAM};
use crate::usage::{self, Meter};

/// Claims, volumes or directories that are processed at once.
const WORKERS: usize = 4;

/// Runs until shutdown.
pub async fn run(flags: Flags, shutdown: Shutdown) -> anyhow::Result<()> {
    ensure!(
        flags.data_dir.is_absolute(),
        "--data-dir must be an absolute path"
    );
    let user_agent = format!("{PROGRAM}/{}", env!("CARGO_PKG_VERSION"));
    let config = keelson_client::load_config(flags.kubeconfig.as_deref()).await?;
    let client = keelson_client::connect_node_program(config, &user_agent)?;
    let informers = Informers::new(client.clone());
    let recorder = Recorder::new(client.clone(), PROGRAM, Some(&flags.node_name));
    let registry = Registry::default();
    keelson_client::metrics::register(&registry);
    let metrics = Metrics::new(&registry);
    let volumes = informers.get();
    let meter = Meter::new(
        recorder.clone(),
        flags.node_name.clone(),
        flags.data_dir.clone(),
        &registry,
    );
    tokio::spawn(meter.run(informers.get()));

    if flags.controller {
        let queue = Queue::default();
        let provisioner = Arc::new(Provisioner::new(&informers, &queue, flags.data_dir.clone()));
        let executor = Executor::new(client.clone(), informers.clone(), recorder.clone());
        let lost_nodes = provisioner.confirm_lost_nodes(Api::all(client.clone()), queue.clone());
        let controller = keelson_controller::run(
            provisioner,
            queue,
            executor,
            WORKERS,
            metrics.clone(),
            shutdown.clone(),
        );
        let informers = informers.clone();
        tokio::spawn(async move {
            informers.synced().await;
            tokio::select! {
                () = controller => {}
                () = lost_nodes => {}
            }
        });
    }
    if flags.metrics_port != 0 {
        let address = SocketAddr::new(flags.node_ip, flags.metrics_port);
        let listener = TcpListener::bind(address)
            .await
            .with_context(|| format!("cannot listen on {address}"))?;
        let checks = checks(informers, flags.node_name.clone(), flags.data_dir.clone());
        tokio::spawn(health::serve(listener, checks, registry, shutdown.clone()));
    }
    keelson_base::notify::ready();
    let agent = Agent {
        api: Api::all(client),
        recorder,
        node: flags.node_name,
        data_dir: flags.data_dir,
    };
    Arc::new(agent).run(volumes, WORKERS, metrics, shutdown).await;
    Ok(())
}

fn checks(informers: Informers, node: String, data_dir: PathBuf) -> Checks {
    let volumes: Informer<PersistentVolume> = informers.get();
    Checks::default()
        .ready("synced", move || match informers.unsynced().as_slice() {
            [] => Ok(()),
            kinds => Err(format!("not synced: {}", kinds.join(", "))),
        })
        .ready("directories", move || {
            usage::require_directories(&volumes.list(), &node, &data_dir)
        })
}
