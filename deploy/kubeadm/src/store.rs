//! Store membership and snapshots, through `kube-store` subcommands: kubeadm does not link the store's protocol.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};

use crate::settings::Settings;
use crate::{layout, process};

pub fn client_url(address: IpAddr) -> String {
    format!("https://{}", SocketAddr::new(address, 2379))
}

pub fn peer_url(address: IpAddr) -> String {
    format!("https://{}", SocketAddr::new(address, 2380))
}

/// The flags that identify this node's member.
pub fn member_flags(settings: &Settings) -> Vec<String> {
    let (node, peer) = (&settings.node, peer_url(settings.node.address));
    let alone = format!("{}={peer}", node.name);
    let mut flags = vec![
        format!("--name={}", node.name),
        format!("--data-dir={}", settings.store_dir().display()),
        format!("--initial-advertise-peer-urls={peer}"),
        format!(
            "--initial-cluster={}",
            node.initial_cluster.as_ref().unwrap_or(&alone)
        ),
    ];
    flags.extend(
        node.initial_cluster
            .is_some()
            .then(|| "--initial-cluster-state=existing".to_owned()),
    );
    flags
}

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

/// How to reach the store.
#[derive(Clone)]
pub struct Store {
    endpoints: Vec<String>,
    /// CA, certificate and key.
    tls: [PathBuf; 3],
}

impl Store {
    /// The store as this node's API server reaches it.
    pub fn of(settings: &Settings) -> Self {
        match settings.cluster.config.etcd.external.clone() {
            Some(etcd) => Self {
                endpoints: etcd.endpoints,
                tls: [etcd.ca_file, etcd.cert_file, etcd.key_file],
            },
            None => Self {
                endpoints: vec!["https://127.0.0.1:2379".to_owned()],
                tls: [
                    "etcd/ca.crt",
                    "apiserver-etcd-client.crt",
                    "apiserver-etcd-client.key",
                ]
                .map(|name| settings.layout.pki_file(name)),
            },
        }
    }

    /// The members on the given control nodes.
    pub fn on<'a>(settings: &Settings, nodes: impl IntoIterator<Item = &'a SocketAddr>) -> Self {
        Self {
            endpoints: nodes.into_iter().map(|node| client_url(node.ip())).collect(),
            ..Self::of(settings)
        }
    }

    /// Endpoints, CA, certificate and key under the given flag names.
    pub fn flags(&self, [endpoints, tls @ ..]: [&str; 4]) -> Vec<String> {
        let mut flags = vec![format!("--{endpoints}={}", self.endpoints.join(","))];
        let files = tls.iter().zip(&self.tls).filter(|(_, path)| path.is_absolute());
        flags.extend(files.map(|(flag, path)| format!("--{flag}={}", path.display())));
        flags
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
