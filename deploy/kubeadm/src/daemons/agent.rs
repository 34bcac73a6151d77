//! The node agent: kubeadm's recurring work, as a table of duties with one runner. The cluster keeps running without it.

mod access;
mod addon_units;
mod backups;
mod certificates;
mod check_results;
mod checks;
pub(crate) mod control_nodes;
mod departures;
mod dns;
pub(crate) mod duty;
mod endpoint;
mod findings;
mod firewall;
mod holds;
mod images;
mod keys;
mod lost_endpoints;
pub(crate) mod manifests;
mod migrations;
mod network_switch;
mod orders;
pub(crate) mod owned;
mod packages;
mod registries;
mod report;
mod runner;
mod sandboxes;
mod signer;
mod state;
mod table;
mod upload_undo;
mod virtual_ip;
mod visits;

use std::rc::Rc;
use std::sync::Arc;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use keelson_base::Shutdown;

use self::state::Agent;
use crate::host::probe::{Owner, guard};
use crate::model::settings::Settings;
use crate::operations::identity;

/// Runs until shutdown.
pub async fn run(settings: Settings, shutdown: Shutdown) -> anyhow::Result<()> {
    let settings = Arc::new(settings);
    let replaced = certificates::complete_renewals(&settings);
    let client = identity::agent_client(&settings).await?;
    let agent = Rc::new(Agent::new(client, settings.clone(), replaced, shutdown));
    let duties = table::duties(&settings).into_iter().filter(|duty| duty.applies);
    let duties = FuturesUnordered::from_iter(duties.map(|duty| runner::run(agent.clone(), duty)));
    let left = async {
        agent.shutdown.wait().await;
        agent.leaving.close();
        agent.leaving.wait().await;
    };
    keelson_base::notify::ready();
    tokio::select! {
        () = duties.collect() => {}
        () = left => {}
    }
    if let Err(error) = report::withdraw(&agent.client, &agent.settings).await {
        tracing::info!(
            error = format!("{error:#}"),
            "cannot withdraw the status report; it will expire"
        );
    }
    // A check that is still running keeps its table from being dropped.
    guard::remove(Owner::Agent)
}
