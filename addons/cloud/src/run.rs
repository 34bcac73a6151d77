//! Starts the secure port, the announcer and, while elected, the controllers.

use std::sync::Arc;

use anyhow::Context as _;
use keelson_base::Shutdown;
use keelson_base::health::Checks;
use keelson_base::metrics::Registry;
use keelson_base::zpages::{Pages, flag_values};
use keelson_client::{Informers, Recorder, election};
use keelson_controller::{Executor, Metrics};

use crate::announcer;
use crate::bare_metal::{self, BareMetal};
use crate::controllers::{self, Context};
use crate::flags::{COMPONENT, Controller, Flags};
use crate::objects::watch_nodes;

/// Runs until shutdown.
pub async fn run(flags: Flags, shutdown: Shutdown) -> anyhow::Result<()> {
    let user_agent = format!("{COMPONENT}/{}", env!("CARGO_PKG_VERSION"));
    let config = keelson_client::load_config_at(flags.kubeconfig.as_deref(), flags.master.as_deref()).await?;
    let client = match has_controllers(&flags) {
        true => keelson_client::connect_config(config, &user_agent)?,
        false => keelson_client::connect_node_program(config, &user_agent)?,
    };
    let recorder = Recorder::new(client.clone(), COMPONENT, flags.node_name.as_deref());
    let informers = start_informers(&flags, client);

    let registry = Registry::default();
    let component = keelson_serving::Component {
        user_agent,
        port: flags.secure_port,
        tolerates_lookup_failure: true,
    };
    let caches = informers.clone();
    let checks = Checks::default()
        .live("ping", || Ok(()))
        .ready("informer-sync", move || match caches.unsynced().pop() {
            Some(kind) => Err(format!("waiting for the list of {kind} objects")),
            None => Ok(()),
        });
    let given = flag_values::<Flags>(std::env::args_os());
    let pages = Pages::new(COMPONENT, given, keelson_serving::PATHS).gated(flags.unused.gates());
    tokio::spawn(
        keelson_serving::listen_with(
            &component,
            flags.serving.clone(),
            checks,
            registry.clone(),
            Arc::new(pages),
            shutdown.clone(),
        )
        .await?,
    );
    keelson_base::notify::ready();

    let announce = async {
        if flags.runs(Controller::Announcer) {
            let node = flags
                .node_name
                .as_deref()
                .context("the announcer needs --node-name")?;
            announcer::run(node, &informers, &recorder, &shutdown).await?;
        }
        Ok(())
    };
    tokio::try_join!(
        announce,
        control(&flags, &informers, &recorder, &registry, &shutdown)
    )?;
    anyhow::ensure!(
        shutdown.is_set(),
        "no controller is enabled; see --controllers and --configure-cloud-routes"
    );
    Ok(())
}

fn has_controllers(flags: &Flags) -> bool {
    [Controller::Node, Controller::Route, Controller::Service]
        .into_iter()
        .any(|one| flags.runs(one))
}

/// The controllers write Nodes, so they need every version. The announcer, which runs on every node, does not.
fn start_informers(flags: &Flags, client: kube::Client) -> Informers {
    if !has_controllers(flags) {
        return Informers::new(keelson_client::relevant_changes_only(client));
    }
    let informers = Informers::new(client);
    watch_nodes(&informers);
    informers
}

/// Losing the lease stops only the controllers: the announcer must outlast an outage of the API server.
async fn control(
    flags: &Flags,
    informers: &Informers,
    recorder: &Recorder,
    registry: &Registry,
    shutdown: &Shutdown,
) -> anyhow::Result<()> {
    if !has_controllers(flags) {
        return Ok(());
    }
    let client = informers.client();
    let settings = bare_metal::watch_settings(client);
    let metrics = Metrics::new(registry);
    let lead = || async {
        let provider = tokio::select! {
            provider = BareMetal::new(informers, &settings, recorder) => provider,
            () = shutdown.wait() => return,
        };
        let context = Context {
            provider,
            informers: informers.clone(),
            executor: Executor::new(client.clone(), informers.clone(), recorder.clone()),
            recorder: recorder.clone(),
            metrics: metrics.clone(),
            shutdown: shutdown.clone(),
        };
        controllers::run(Arc::new(context), flags).await;
    };
    let Some(lease) = flags.leader.config(COMPONENT)? else {
        lead().await;
        return Ok(());
    };
    while let Err(error) = election::run(client.clone(), lease.clone(), None, shutdown.clone(), lead).await {
        tracing::warn!("{error}");
    }
    Ok(())
}
