//! `kubeadm adopt`: replaces upstream's components on a running node, whose containers keep running.
//!
//! Until `finish`, etcd and upstream's ConfigMaps stay as they are, so that any node can return to upstream's components.

pub(crate) mod apply;
mod comparison;
mod components;
mod executor;
mod findings;
pub(crate) mod finish;
mod installation;
pub(super) mod inventory;
pub(crate) mod plan;
pub(crate) mod procedure;
pub(crate) mod rollback;
mod shared;
pub(crate) mod step;
mod translate;

use std::time::Duration;

use kube::Client;

use self::executor::ThisNode;
use self::procedure::{Adopt, Goal};
use crate::engine::{Engine, journal};
use crate::io::files;
use crate::model::adoption::Adoption;
use crate::model::layout::Layout;
use crate::model::settings::Settings;
use crate::operations::api;
use crate::operations::machine::Machine;
use crate::render::units;

const PHASE: &str = "adopt";
const ETCD: &str = "etcd";
/// The static pods that `apply` replaces with units of the same names.
const CONTROL_PLANE: &[&str] = units::CONTROL_PLANE.split_at(1).1;
/// How long the API may be unavailable, as while a server is exchanged.
const API_LIMIT: Duration = Duration::from_secs(120);

/// The node's unfinished adoption. Without one, this removes any journal that its last command left.
pub(crate) fn load(layout: &Layout) -> anyhow::Result<Option<Adoption>> {
    let found = Adoption::load(layout)?;
    if found.is_none() {
        files::remove_file(&journal::path(layout, procedure::NAME))?;
    }
    Ok(found)
}

/// The caller holds the node's lock. `limit` is how long each component has to become healthy.
async fn execute(
    adoption: &Adoption,
    goal: Goal,
    limit: Duration,
    dry_run: bool,
    confirm: &dyn Fn() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let interim = adoption.interim_settings();
    let mut procedure = Adopt {
        adoption: adoption.clone(),
        goal,
        executor: ThisNode::new(&interim, limit),
        confirm,
    };
    Box::pin(Engine::without_lock(&Machine, &interim.layout, dry_run).run(&mut procedure)).await
}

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
