//! `kubeadm adopt`: replaces upstream's components on a running node, whose containers keep running.
//!
//! Until `finish`, etcd and upstream's ConfigMaps stay as they are, so that any node can return to upstream's components.

pub(crate) mod apply;
mod components;
mod findings;
pub(crate) mod finish;
mod installation;
mod inventory;
pub(crate) mod plan;
pub(crate) mod rollback;
mod shared;
mod translate;

use std::time::Duration;

use kube::Client;

use crate::model::settings::Settings;
use crate::operations::api;
use crate::render::units;

const PHASE: &str = "adopt";
const ETCD: &str = "etcd";
/// The static pods that `apply` replaces with units of the same names.
const CONTROL_PLANE: &[&str] = units::CONTROL_PLANE.split_at(1).1;
/// How long the API may be unavailable, as while a server is exchanged.
const API_LIMIT: Duration = Duration::from_secs(120);

/// Calls the API as an administrator or, on a worker, as its kubelet, until the call succeeds.
async fn call_api<T>(
    settings: &Settings,
    call: impl AsyncFn(&Client) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    api::retry(API_LIMIT, async || match settings.node.control_plane {
        true => call(&api::any_admin(settings).await?).await,
        false => call(&api::kubelet(settings).await?).await,
    })
    .await
}
