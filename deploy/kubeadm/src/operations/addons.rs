//! Installing add-ons: their API objects and credentials, and the cluster's choice among the optional ones.

pub mod credentials;
pub mod manifest;
pub(crate) mod placement;
pub mod selection;
pub mod switch;

use kube::Client;

use crate::model::addons::{Addon, DNS, NETWORK};
use crate::model::settings::Settings;
use crate::operations::api;
use crate::render::{objects, rbac};

impl Addon {
    /// Creates the add-on's API objects. See [`rbac::addon_rules`] for `shared`.
    pub async fn install(self, client: &Client, settings: &Settings, shared: bool) -> anyhow::Result<()> {
        if self == DNS {
            api::ensure(client, &objects::dns_service(settings)?).await?;
        }
        if self == NETWORK {
            api::ensure_all(
                client,
                &rbac::network_policy_rules(!settings.cluster.keelson.network_policy.disabled),
            )
            .await?;
        }
        api::ensure_all(client, &rbac::addon_rules(self, shared)).await
    }
}
