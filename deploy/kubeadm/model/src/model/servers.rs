//! A node's local record of the API servers, and the address of its balancer.

use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::path::Path;

use anyhow::Context;
use serde::{Deserialize, Serialize};

use crate::io::files;
use crate::model::cluster::ControlNodes;
use crate::model::layout::Layout;
use crate::model::settings::Settings;
use crate::model::view::View;

pub const ADDRESS: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::LOCALHOST, 6444);

/// The API servers that a node knows. The agent keeps the file current.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Servers {
    pub control_nodes: Vec<SocketAddr>,
    /// The cluster's endpoint, which also leads to a control node restored at a new address.
    pub endpoint: String,
}

impl Servers {
    pub fn new(settings: &impl View<Settings>, listed: &ControlNodes) -> Self {
        let settings = &*settings.view();
        let own = settings.node.control_plane.then(|| settings.api_address());
        let all: std::collections::BTreeSet<_> = listed.values().copied().chain(own).collect();
        Self {
            control_nodes: all.into_iter().collect(),
            endpoint: settings.endpoint(),
        }
    }

    pub fn read(path: &Path) -> anyhow::Result<Self> {
        serde_json::from_str(&files::read(path)?).with_context(|| format!("parse {}", path.display()))
    }

    pub fn write(&self, layout: &Layout) -> anyhow::Result<()> {
        files::write_public(&layout.api_servers(), &serde_json::to_string_pretty(self)?)
    }

    /// The list together with the nodes' names, for a status without the API.
    #[doc(hidden)]
    pub fn render(settings: &Settings, listed: &ControlNodes) -> String {
        let mut record = serde_json::json!(Self::new(settings, listed));
        record["names"] = serde_json::json!(listed);
        format!("{record:#}")
    }

    /// Writes [`Self::render`], unless the file has that text.
    #[doc(hidden)]
    pub fn record(settings: &Settings, listed: &ControlNodes) -> anyhow::Result<()> {
        let (path, text) = (settings.layout.api_servers(), Self::render(settings, listed));
        match files::read(&path) {
            Ok(found) if found == text => Ok(()),
            _ => files::write_public(&path, &text),
        }
    }

    /// The control nodes as last seen by this node. One without a recorded name goes by its address.
    #[doc(hidden)]
    pub fn recorded_control_nodes(settings: &Settings) -> ControlNodes {
        #[derive(Default, Deserialize)]
        struct Record {
            names: ControlNodes,
        }
        let text = files::read(&settings.layout.api_servers()).unwrap_or_default();
        let mut nodes = serde_json::from_str::<Record>(&text).unwrap_or_default().names;
        for address in Self::other_control_nodes(settings) {
            if !nodes.values().any(|named| *named == address) {
                nodes.insert(address.ip().to_string(), address);
            }
        }
        nodes
    }

    /// The other control nodes, as last seen by this node.
    pub fn other_control_nodes(settings: &impl View<Settings>) -> Vec<SocketAddr> {
        let settings = &*settings.view();
        let mut nodes = Self::read(&settings.layout.api_servers())
            .unwrap_or_default()
            .control_nodes;
        nodes.retain(|node| node.ip() != settings.node.address);
        nodes
    }

    /// The address from which this machine reaches the other control nodes.
    #[doc(hidden)]
    pub fn source_address(settings: &Settings) -> Option<std::net::IpAddr> {
        let mut others = Self::other_control_nodes(settings).into_iter();
        others.find_map(|other| super::settings::source_towards(other.ip()))
    }
}
