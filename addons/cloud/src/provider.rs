//! The interface between the controllers and the infrastructure.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use k8s_openapi::api::core::v1::{Node, NodeAddress, Service};
use keelson_client::Key;

/// Every operation is idempotent. A provider lives for one term of leadership.
pub trait Provider: Send + Sync + 'static {
    /// Shown to users in events.
    type Error: std::error::Error + Send;

    /// The start of the `spec.providerID` of this provider's Nodes.
    const ID_PREFIX: &str;
    /// The `loadBalancerClass` that it implements, besides the unset one.
    const LOAD_BALANCER_CLASS: &str;

    fn instance(&self, node: &Node) -> impl Future<Output = Result<Instance, Self::Error>> + Send;

    /// Creates or updates a load balancer and returns its addresses.
    fn ensure_load_balancer(
        &self,
        service: &Service,
    ) -> impl Future<Output = Result<Vec<IpAddr>, Self::Error>> + Send;
    /// Whether the provider is set up to give an address to a Service that asks for no particular one.
    fn has_default_addresses(&self) -> bool;
    /// Whether the Service asks for something that the nodes' addresses cannot give it.
    fn needs_own_address(service: &Service) -> bool;
    /// Whether the Service must give up its addresses, even if it can get no others.
    fn is_revoked(&self, service: &Service) -> bool;
    /// Services get no finalizer, so this is not called for one that is deleted while there is no leader.
    fn delete_load_balancer(&self, service: &Key) -> impl Future<Output = Result<(), Self::Error>> + Send;
    /// Waits for a change of configuration that may affect every load balancer. Cancel safe.
    fn reconfigured(&self) -> impl Future<Output = ()> + Send;

    /// The routes that were created through this interface.
    fn routes(&self) -> impl Future<Output = Result<BTreeSet<Route>, Self::Error>> + Send;
    fn create_route(&self, route: Route) -> impl Future<Output = Result<(), Self::Error>> + Send;
    fn delete_route(&self, route: Route) -> impl Future<Output = Result<(), Self::Error>> + Send;
}

/// The machine behind a Node.
pub struct Instance {
    pub provider_id: String,
    pub addresses: Vec<NodeAddress>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Route {
    pub destination: IpNet,
    pub gateway: IpAddr,
}
