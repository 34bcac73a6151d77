//! The clients that run throughout the campaign and record what they see.

pub mod ledger;
mod registers;
mod services;
pub mod watcher;

use std::sync::Arc;

use tokio::task::JoinSet;

use crate::api::Api;
use crate::node::Node;
use crate::processes;

/// The clients end when the result is dropped.
pub async fn start(api: &Arc<Api>, seed: u64) -> anyhow::Result<JoinSet<()>> {
    registers::create(api).await?;
    let mut tasks = JoinSet::new();
    for (number, server) in Node::CONTROL.into_iter().enumerate() {
        tasks.spawn(registers::run(api.clone(), server, seed));
        tasks.spawn(watcher::run(api.clone(), number));
        tasks.spawn(ledger::run(api.clone(), server));
    }
    tasks.spawn(services::run(api.clone(), seed));
    tasks.spawn(processes::run(api.cluster.clone()));
    Ok(tasks)
}
