//! How a node's kubelet is reached: address by preference, port from its status, our client certificate.

use std::sync::Arc;

use keelson_base::{any_server_config, tls};
use keelson_machinery::{GroupResource, ObjectReader, Status, Value};
use keelson_streams::{Backend, Tls};
use rustls::ClientConfig;

use crate::options::KubeletOptions;

const NODES: GroupResource = GroupResource::new("", "nodes");
/// Where a kubelet listens that does not say.
const PORT: u16 = 10_250;
/// An ALPN name that marks connections to kubelets. Kubelets ignore it; API servers select it and hang up. A Node that
/// names an API server's address therefore cannot turn the kubelet client certificate against it.
pub(crate) const KUBELET_PROTOCOL: &[u8] = b"keelson-kubelet";

/// The kubelets' side of the command line.
pub struct Kubelets {
    config: Arc<ClientConfig>,
    /// Accepts any certificate.
    unverified: Tls,
    address_types: Vec<String>,
}

impl Kubelets {
    /// # Errors
    /// A certificate or key that cannot be used.
    pub fn new(options: &KubeletOptions) -> anyhow::Result<Self> {
        let own = options
            .kubelet_client_certificate
            .as_deref()
            .zip(options.kubelet_client_key.as_deref());
        let mut config = match &options.kubelet_certificate_authority {
            Some(ca) => tls::client_config(ca, own)?,
            // As upstream: the certificates kubelets serve with are of their own making by default.
            None => any_server_config(own)?,
        };
        config.alpn_protocols = vec![b"http/1.1".to_vec(), KUBELET_PROTOCOL.to_vec()];
        let mut unverified = any_server_config(own)?;
        unverified.alpn_protocols.clone_from(&config.alpn_protocols);
        Ok(Self {
            unverified: Tls {
                config: Arc::new(unverified),
                server_name: None,
            },
            config: Arc::new(config),
            address_types: options.kubelet_preferred_address_types.clone(),
        })
    }

    /// For a log request with `insecureSkipTLSVerifyBackend`.
    pub(super) fn unverified(&self) -> Tls {
        self.unverified.clone()
    }

    /// Where the node's kubelet is.
    ///
    /// # Errors
    /// The node does not exist or names no address.
    pub fn backend(&self, reader: &dyn ObjectReader, name: &str) -> Result<Backend, Status> {
        let node = reader
            .get(&NODES, None, name)
            .ok_or_else(|| Status::not_found(&NODES, name))?;
        let host = address(&node, &self.address_types).ok_or_else(|| {
            let known = &node["status"]["addresses"];
            Status::internal(format!("no preferred addresses found; known addresses: {known}"))
        })?;
        let port = node["status"]["daemonEndpoints"]["kubeletEndpoint"]["Port"]
            .as_u64()
            .and_then(|port| u16::try_from(port).ok())
            .filter(|port| *port != 0)
            .unwrap_or(PORT);
        Ok(Backend {
            host,
            port,
            tls: Some(Tls {
                config: self.config.clone(),
                server_name: None,
            }),
        })
    }
}

/// The first address of the most preferred type.
fn address(node: &Value, types: &[String]) -> Option<String> {
    let addresses = node["status"]["addresses"].as_array()?;
    types.iter().find_map(|wanted| {
        addresses
            .iter()
            .find(|address| address["type"] == wanted.as_str())
            .and_then(|address| address["address"].as_str())
            .map(str::to_owned)
    })
}

/// A client configuration that takes any server; for backends reached by address.
pub fn any_server() -> anyhow::Result<Arc<ClientConfig>> {
    Ok(Arc::new(any_server_config(None)?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn addresses_follow_the_preference() {
        let node = json!({"status": {"addresses": [
            {"type": "Hostname", "address": "n1"}, {"type": "InternalIP", "address": "10.0.0.1"},
        ]}});
        let types = |list: &[&str]| list.iter().map(|one| (*one).to_owned()).collect::<Vec<_>>();
        assert_eq!(
            address(&node, &types(&["InternalIP", "Hostname"])).as_deref(),
            Some("10.0.0.1")
        );
        assert_eq!(
            address(&node, &types(&["ExternalIP", "Hostname"])).as_deref(),
            Some("n1")
        );
        assert_eq!(address(&node, &types(&["ExternalIP"])), None);
    }
}
