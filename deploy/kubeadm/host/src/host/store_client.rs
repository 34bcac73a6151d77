//! Store membership and snapshots, through `kube-store` subcommands: kubeadm does not link the store's protocol.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};

use crate::io::process;
use crate::model::layout;
use crate::model::settings::Settings;
use crate::model::store::{access, access_flags, client_url, peer_url};
use crate::model::view::View;

/// The `kube-store` that belongs to this kubeadm.
pub fn command() -> anyhow::Result<Command> {
    Ok(Command::new(layout::bin_dir()?.join("kube-store")))
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Member {
    pub id: String,
    /// Empty until the member has started.
    pub name: String,
    #[serde(rename = "peerURLs")]
    pub peer_urls: Vec<String>,
    #[serde(rename = "clientURLs")]
    pub client_urls: Vec<String>,
    pub is_learner: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Added {
    pub member: Member,
    pub initial_cluster: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Health {
    pub endpoint: String,
    pub healthy: bool,
    pub is_leader: bool,
    pub is_learner: bool,
}

/// What the repairs need to know of an endpoint. One that does not answer has only its URL.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Probe {
    pub endpoint: String,
    pub cluster_id: String,
    pub leader: String,
    pub is_learner: bool,
    /// The last entry that the member knows to be committed.
    pub raft_index: u64,
}

impl Probe {
    pub fn has_quorum(&self) -> bool {
        !matches!(self.leader.as_str(), "" | "0")
    }
}

/// How to reach the store.
#[derive(Clone)]
pub struct Store {
    #[doc(hidden)]
    pub endpoints: Vec<String>,
    /// CA, certificate and key.
    #[doc(hidden)]
    pub tls: [PathBuf; 3],
}

impl Store {
    /// The store as this node's API server reaches it.
    pub fn of(settings: &impl View<Settings>) -> Self {
        let settings = &*settings.view();
        let (endpoints, tls) = access(settings);
        Self { endpoints, tls }
    }

    /// The members on the given control nodes.
    pub fn on<'a>(settings: &impl View<Settings>, nodes: impl IntoIterator<Item = &'a SocketAddr>) -> Self {
        Self {
            endpoints: nodes.into_iter().map(|node| client_url(node.ip())).collect(),
            ..Self::of(settings)
        }
    }

    /// Endpoints, CA, certificate and key under the given flag names.
    pub fn flags(&self, names: [&str; 4]) -> Vec<String> {
        access_flags(&self.endpoints, &self.tls, names)
    }

    fn call<T: DeserializeOwned>(&self, arguments: &[&str]) -> anyhow::Result<T> {
        let output = process::output(command()?.args(arguments).args(self.flags([
            "endpoints",
            "cacert",
            "cert",
            "key",
        ])))?;
        serde_json::from_str(&output).context("parse the output of kube-store")
    }

    pub fn members(&self) -> anyhow::Result<Vec<Member>> {
        #[derive(Deserialize)]
        struct List {
            members: Vec<Member>,
        }
        Ok(self.call::<List>(&["member", "list"])?.members)
    }

    /// Turns compression on unless it was set before, either way. Returns whether it did.
    #[doc(hidden)]
    pub fn compress_unless_chosen(&self) -> anyhow::Result<bool> {
        let is_unset = self.call::<serde_json::Value>(&["compression"])?["compression"] == "unset";
        if is_unset {
            self.call::<IgnoredAny>(&["compression", "on"])?;
        }
        Ok(is_unset)
    }

    /// Adds a learner, or returns the member that already has this address.
    pub fn add_learner(&self, name: &str, address: IpAddr) -> anyhow::Result<Added> {
        self.call(&[
            "member",
            "add",
            name,
            "--learner",
            "--peer-urls",
            &peer_url(address),
        ])
    }

    pub fn promote(&self, id: &str) -> anyhow::Result<()> {
        self.call::<IgnoredAny>(&["member", "promote", id]).map(drop)
    }

    /// Removes the member at an address, unless it is the only voter.
    pub fn remove(&self, address: IpAddr) -> anyhow::Result<()> {
        let (found, others): (Vec<_>, Vec<_>) = self
            .members()?
            .into_iter()
            .partition(|member| member.peer_urls.contains(&peer_url(address)));
        if let Some(member) = found.first()
            && others.iter().any(|other| !other.is_learner)
        {
            self.call::<IgnoredAny>(&["member", "remove", &member.id])?;
        }
        Ok(())
    }

    /// The member of a node: the one at its address or, after that has changed, the one with its name.
    fn find(&self, name: &str, address: IpAddr) -> anyhow::Result<Option<Member>> {
        let members = self.members()?;
        let at_address = members
            .iter()
            .find(|member| member.peer_urls.contains(&peer_url(address)));
        Ok(at_address
            .or(members.iter().find(|member| member.name == name))
            .cloned())
    }

    /// Removes a node's member if it has one.
    #[doc(hidden)]
    pub fn remove_node(&self, name: &str, address: IpAddr) -> anyhow::Result<()> {
        match self.find(name, address)? {
            Some(member) => self
                .call::<IgnoredAny>(&["member", "remove", &member.id])
                .map(drop),
            None => Ok(()),
        }
    }

    /// Gives a node's member the peer URL of its address.
    #[doc(hidden)]
    pub fn move_member(&self, name: &str, address: IpAddr) -> anyhow::Result<()> {
        let member = self.find(name, address)?;
        let id = member
            .with_context(|| format!("{name} has no store member: run 'kubeadm repair member'"))?
            .id;
        self.call::<IgnoredAny>(&["member", "update", &id, "--peer-urls", &peer_url(address)])
            .map(drop)
    }

    /// Asks each endpoint for its own view, which needs no quorum.
    #[doc(hidden)]
    pub fn probe(&self) -> anyhow::Result<Vec<Probe>> {
        if self.endpoints.is_empty() {
            return Ok(Vec::new());
        }
        self.call(&["status"])
    }

    /// The health of each endpoint.
    pub fn health(&self) -> anyhow::Result<Vec<Health>> {
        self.call(&["status"])
    }

    /// Fails unless every endpoint is healthy.
    pub fn require_healthy(&self) -> anyhow::Result<()> {
        for health in self.health()? {
            ensure!(
                health.healthy,
                "the store member at {} is not healthy",
                health.endpoint
            );
        }
        Ok(())
    }

    /// The same store, addressed through all of its voting members.
    pub fn voters(&self) -> anyhow::Result<Self> {
        let voters = self.members()?.into_iter().filter(|member| !member.is_learner);
        Ok(Self {
            endpoints: voters.flat_map(|member| member.client_urls).collect(),
            ..self.clone()
        })
    }

    /// The size of the largest member's data, which is about that of a snapshot.
    #[doc(hidden)]
    pub fn data_bytes(&self) -> anyhow::Result<u64> {
        let members = self.call::<Vec<serde_json::Value>>(&["status"])?;
        let sizes = members.iter().filter_map(|member| member["dbSizeInUse"].as_u64());
        sizes.max().context("no store member reports its size")
    }

    pub fn save_snapshot(&self, file: &Path) -> anyhow::Result<()> {
        self.call::<IgnoredAny>(&[
            "snapshot",
            "save",
            &file.to_string_lossy(),
            "--command-timeout=10m",
        ])
        .map(drop)
    }
}
