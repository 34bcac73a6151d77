//! Tries a new endpoint or virtual IP from this control node, before the cluster's ConfigMaps name it.

use anyhow::Context;

use super::Gate;
use crate::io::output::say;
use crate::model::servers::Servers;
use crate::model::settings::Settings;
use crate::operations::api;

/// The Lease whose holder has the virtual IP.
const VIRTUAL_IP_LEASE: &str = "keelson-virtual-ip";

/// The addresses, with their ports, at which only the new settings promise the API.
pub(super) fn new_addresses(old: &Settings, new: &Settings) -> Vec<String> {
    let of = |settings: &Settings| {
        let port = settings.node.bind_port;
        let virtual_ip = settings.cluster.keelson.virtual_ip;
        let virtual_ip = virtual_ip.map(|address| format!("{address}:{port}"));
        Vec::from_iter(virtual_ip.into_iter().chain([settings.endpoint()]))
    };
    let (earlier, mut added) = (of(old), of(new));
    added.retain(|address| new.node.control_plane && !earlier.contains(address));
    added.dedup();
    added
}

impl Gate<'_> {
    /// Waits until each new address leads to an API server of this cluster.
    pub(super) async fn confirm_addresses(&self) -> anyhow::Result<()> {
        for address in &self.new_addresses {
            say(self.phase, format!("Trying the API at {address}"));
            // A node with the old settings may hold the Lease, and with it the old virtual IP.
            if self.replaces_virtual_ip && reach(self.settings, address).await.is_err() {
                Box::pin(self.take_lead(VIRTUAL_IP_LEASE)).await?;
            }
            let reached = api::retry(self.limit, async || reach(self.settings, address).await).await;
            reached.with_context(|| {
                format!("the API does not answer at {address}; check controlPlaneEndpoint and virtualIP")
            })?;
        }
        Ok(())
    }
}

async fn reach(settings: &Settings, address: &str) -> anyhow::Result<()> {
    // The address may lead to another control node, whose certificate gets the new name only in its own turn.
    let gets_name_later = !settings.node.external_ca && !Servers::other_control_nodes(settings).is_empty();
    let client = if gets_name_later {
        api::probe_client(address, &settings.layout.pki_file("ca.crt"))?
    } else {
        let server = format!("https://{address}");
        api::connect(&api::own_conf(&settings.layout), Some(&server)).await?
    };
    api::probe(&client).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tries_each_new_address_once_and_only_on_a_control_node() {
        let (_dir, old) = crate::testing::control_node();
        let (mut new, port) = (old.clone(), old.node.bind_port);
        assert!(new_addresses(&old, &new).is_empty());
        new.cluster.config.control_plane_endpoint = Some("api.example.test:443".to_owned());
        assert_eq!(new_addresses(&old, &new), ["api.example.test:443"]);
        new.cluster.keelson.virtual_ip = Some([192, 0, 2, 200].into());
        assert_eq!(new_addresses(&old, &new).len(), 2);
        new.cluster.config.control_plane_endpoint = None;
        assert_eq!(new_addresses(&old, &new), [format!("192.0.2.200:{port}")]);
        new.node.control_plane = false;
        assert!(new_addresses(&old, &new).is_empty());
    }
}
