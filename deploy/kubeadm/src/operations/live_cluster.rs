//! Searches for signs that a cluster runs on other machines, for the status and the guard against a second cluster.
//!
//! A probe ends its TLS handshake at the server's certificate, so it also finds servers that are unready or expired.

use std::collections::BTreeSet;
use std::fmt;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::StreamExt;
use keelson_base::dial;
use keelson_base::tls::{self, ServerTrust};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::api;
use super::backup::Manifest;
use super::shared_keys::{self, SharedKeys};
use crate::certificates::chain;
use crate::host::health;
use crate::host::store_client::Probe;
use crate::io::{files, text};
use crate::model::servers::Servers;
use crate::model::settings::{Settings, is_assigned, split_endpoint};

const LOOKUP_LIMIT: Duration = Duration::from_secs(10);
const ANSWER_LIMIT: Duration = Duration::from_secs(3);
const ADDRESSES_PER_NAME_MAX: usize = 16;
const CONCURRENT_ENDPOINTS_MAX: usize = 16;
const STORE_PORT: u16 = 2379;

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Server {
    Api,
    Member,
    ExternalEtcd,
    /// It has no certificate, so any listener counts.
    PlainEtcd,
}

#[derive(Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct Endpoint {
    pub server: Server,
    /// `HOST:PORT`.
    pub address: String,
}

/// Evidence that the cluster runs on another machine.
#[derive(Debug, PartialEq)]
pub(crate) enum Sign {
    /// The store member at this URL has quorum.
    Quorum(String),
    /// The API server at this address is ready.
    Ready(String),
    /// Another machine has the virtual IP. An agent holds it only while it can write.
    Holder(Ipv4Addr),
    /// Enough other control nodes are running to form a quorum, once their members reach each other.
    Majority { running: usize, total: usize },
    /// A server presents a certificate of the cluster, whether it works or not.
    Answer(Endpoint),
}

impl Sign {
    /// The signs among the answers of the other nodes' members.
    pub(crate) fn of_members(others: &[Probe]) -> Vec<Self> {
        let with_quorum = others.iter().filter(|other| other.has_quorum());
        with_quorum
            .map(|other| Self::Quorum(other.endpoint.clone()))
            .collect()
    }

    /// Whether the other machines serve the cluster without this node, or could. A surviving minority only answers.
    pub(crate) fn shows_quorum(&self) -> bool {
        !matches!(self, Self::Answer(_))
    }
}

impl fmt::Display for Sign {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Quorum(url) => write!(f, "the member at {url} has quorum"),
            Self::Ready(address) => write!(f, "the API server at {} is ready", text::message(address)),
            Self::Holder(ip) => write!(f, "another host answers at the virtual IP {ip}"),
            Self::Majority { running, total } => {
                write!(
                    f,
                    "{running} of the {total} control nodes are running besides this one"
                )
            }
            Self::Answer(Endpoint { server, address }) => {
                let name = match server {
                    Server::Api => "an API server",
                    Server::Member => "a store member",
                    Server::ExternalEtcd | Server::PlainEtcd => "the etcd",
                };
                write!(f, "{name} of the cluster answers at {}", text::message(address))
            }
        }
    }
}

/// What is known about the cluster that is searched for.
pub(crate) struct Search<'a> {
    /// The settings with which this machine was a node, or those of the backed-up node.
    old: &'a Settings,
    /// This machine's settings from now on.
    new: &'a Settings,
    servers: Servers,
    /// At least the CAs' certificates.
    keys: SharedKeys,
}

impl<'a> Search<'a> {
    /// For the cluster whose keys and list of servers are on this machine.
    pub(crate) fn of_node(old: &'a Settings, new: &'a Settings) -> Self {
        let mut paths = shared_keys::paths(new);
        paths.retain(|(name, _)| name.ends_with("ca.crt"));
        let readable = paths
            .into_iter()
            .filter_map(|(name, path)| Some((name, files::read(&path).ok()?)));
        Self {
            old,
            new,
            servers: Servers::read(&old.layout.api_servers()).unwrap_or_default(),
            keys: readable.collect(),
        }
    }

    /// For the cluster that a backup was taken from.
    pub(crate) fn of_backup(manifest: &'a Manifest, new: &'a Settings) -> Self {
        Self {
            old: &manifest.settings,
            new,
            servers: manifest.servers.clone(),
            keys: manifest.keys.clone(),
        }
    }

    /// Probes every address. This machine's own servers are no sign.
    pub(crate) async fn signs(&self) -> Vec<Sign> {
        let own =
            ["apiserver.crt", "etcd/server.crt"].map(|name| files::read(&self.new.layout.pki_file(name)));
        let own = Vec::from_iter(own.into_iter().filter_map(|text| pem::parse(text.ok()?).ok()));
        let own = &own;
        let probes = self.endpoints().into_iter().map(|endpoint| async move {
            let ca = self.keys.get(endpoint.server.ca()).map_or("", String::as_str);
            let is_live = endpoint.answers(ca, own).await;
            is_live.then_some(endpoint)
        });
        let answers: Vec<Option<Endpoint>> = futures::stream::iter(probes)
            .buffered(CONCURRENT_ENDPOINTS_MAX)
            .collect()
            .await;
        let live = Vec::from_iter(answers.into_iter().flatten());
        let mut signs = Vec::new();
        for endpoint in live.iter().filter(|endpoint| endpoint.server == Server::Api) {
            if self.is_ready(&endpoint.address).await {
                signs.push(Sign::Ready(endpoint.address.clone()));
                break;
            }
        }
        if let Some(ip) = self.new.cluster.keelson.virtual_ip {
            let is_held = tokio::task::spawn_blocking(move || is_held_elsewhere(ip)).await;
            signs.extend(is_held.unwrap_or(false).then_some(Sign::Holder(ip)));
        }
        signs.extend(self.majority(&live).await);
        signs.extend(live.into_iter().map(Sign::Answer));
        signs
    }

    /// Every address at which the cluster served, and the one that this node will use.
    fn endpoints(&self) -> BTreeSet<Endpoint> {
        let old = self.old;
        let mut nodes = self.servers.control_nodes.clone();
        nodes.push(old.api_address());
        let virtual_ip = old.cluster.keelson.virtual_ip;
        let api = [old.endpoint(), self.servers.endpoint.clone(), self.new.endpoint()]
            .into_iter()
            .filter(|address| !address.is_empty())
            .chain(virtual_ip.map(|ip| format!("{ip}:{}", old.node.bind_port)))
            .chain(nodes.iter().map(SocketAddr::to_string));
        let mut all = BTreeSet::from_iter(api.map(|address| Server::Api.at(address)));
        match &old.cluster.config.etcd.external {
            Some(etcd) => all.extend(etcd.endpoints.iter().filter_map(|url| external_etcd(url))),
            None => all.extend(
                nodes
                    .iter()
                    .map(|node| Server::Member.at(member_of(*node).to_string())),
            ),
        }
        all
    }

    /// Asks without credentials, which this machine may lack, and with them, which the server may demand.
    async fn is_ready(&self, address: &str) -> bool {
        let anonymous = async {
            let reached = dial::connect(address).await.ok()?.peer_addr().ok()?;
            let endpoint = health::Endpoint {
                address: reached,
                tls: true,
                path: "/readyz",
            };
            let (status, _) = endpoint.get(endpoint.path).await.ok()?;
            Some(status.is_success())
        };
        let authenticated = async {
            let (conf, server) = (api::own_conf(&self.new.layout), format!("https://{address}"));
            let client = api::connect(&conf, Some(&server)).await.ok()?;
            api::get(&client, "/readyz").await.ok()
        };
        matches!(timeout(LOOKUP_LIMIT, anonymous).await, Ok(Some(true)))
            || matches!(timeout(LOOKUP_LIMIT, authenticated).await, Ok(Some(_)))
    }

    /// Counts the other nodes whose member answers, or may be running behind a firewall while their API server answers.
    async fn majority(&self, live: &[Endpoint]) -> Option<Sign> {
        let answers = |server: Server, address: SocketAddr| live.contains(&server.at(address.to_string()));
        let mut others = self.servers.control_nodes.clone();
        others.retain(|node| ![self.old.node.address, self.new.node.address].contains(&node.ip()));
        let (mut running, total) = (0, others.len() + 1);
        for node in others {
            let is_running = answers(Server::Member, member_of(node))
                || (answers(Server::Api, node) && is_filtered(member_of(node)).await);
            running += usize::from(is_running);
        }
        (running * 2 > total).then_some(Sign::Majority { running, total })
    }
}

fn member_of(node: SocketAddr) -> SocketAddr {
    SocketAddr::new(node.ip(), STORE_PORT)
}

/// Whether a port neither accepts nor refuses a connection.
async fn is_filtered(address: SocketAddr) -> bool {
    match timeout(ANSWER_LIMIT, dial::connect(address)).await {
        Ok(outcome) => outcome.is_err_and(|error| error.kind() != ErrorKind::ConnectionRefused),
        Err(_) => true,
    }
}

/// Whether another host answers at an address, also with a refusal.
pub(crate) fn is_held_elsewhere(ip: Ipv4Addr) -> bool {
    let answer = std::net::TcpStream::connect_timeout(&(ip, 6443).into(), Duration::from_secs(1));
    let answers = answer
        .err()
        .is_none_or(|error| error.kind() == ErrorKind::ConnectionRefused);
    answers && !is_assigned(ip.into())
}

fn external_etcd(url: &str) -> Option<Endpoint> {
    let url = url::Url::parse(url).ok()?;
    let server = if url.scheme() == "http" {
        Server::PlainEtcd
    } else {
        Server::ExternalEtcd
    };
    Some(server.at(format!("{}:{}", url.host_str()?, url.port_or_known_default()?)))
}

impl Server {
    pub(crate) fn at(self, address: String) -> Endpoint {
        Endpoint {
            server: self,
            address,
        }
    }

    /// Its CA's name among the shared keys.
    fn ca(self) -> &'static str {
        match self {
            Self::Api => "ca.crt",
            Self::Member => "etcd-ca.crt",
            Self::ExternalEtcd | Self::PlainEtcd => "external-etcd-ca.crt",
        }
    }
}

impl Endpoint {
    /// Whether any address of its name presents a certificate of `ca` that is not one of `own`.
    async fn answers(&self, ca: &str, own: &[pem::Pem]) -> bool {
        let Ok((host, _)) = split_endpoint(&self.address) else {
            return false;
        };
        let lookup = dial::lookup(self.address.as_str());
        let Ok(Ok(addresses)) = timeout(LOOKUP_LIMIT, lookup).await else {
            return false;
        };
        // The balancer asks for `kubernetes`, while a proxy in front of the servers may route by the host's name.
        let attempts = addresses
            .into_iter()
            .take(ADDRESSES_PER_NAME_MAX)
            .flat_map(|address| [(address, "kubernetes"), (address, host)]);
        let probes = attempts.map(|(address, name)| async move {
            let Ok(Ok(stream)) = timeout(ANSWER_LIMIT, dial::connect(address)).await else {
                return false;
            };
            if self.server == Server::PlainEtcd {
                return true;
            }
            let shown = presented_chain(stream, name).await.unwrap_or_default();
            let is_foreign = |leaf: &pem::Pem| own.iter().all(|own| own.contents() != leaf.contents());
            shown.first().is_some_and(is_foreign)
                && chain::is_signed_by(&pem::encode_many(&shown), ca) == Some(true)
        });
        futures::future::join_all(probes).await.contains(&true)
    }
}

/// Keeps a server's chain, and trusts none.
#[derive(Debug)]
struct Recorder(Arc<OnceLock<Vec<pem::Pem>>>);

impl ServerTrust for Recorder {
    fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: UnixTime,
    ) -> Result<(), rustls::Error> {
        let all = std::iter::once(leaf.to_vec()).chain(intermediates.iter().map(|der| der.to_vec()));
        _ = self
            .0
            .set(all.map(|der| pem::Pem::new("CERTIFICATE", der)).collect());
        Err(rustls::CertificateError::ApplicationVerificationFailure.into())
    }
}

async fn presented_chain(stream: TcpStream, name: &str) -> Option<Vec<pem::Pem>> {
    let shown = Arc::new(OnceLock::new());
    let config = tls::client_config_for(Recorder(Arc::clone(&shown)), None).ok()?;
    let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
    let name = ServerName::try_from(name.to_owned()).ok()?;
    _ = timeout(ANSWER_LIMIT, connector.connect(name, stream)).await;
    shown.get().cloned()
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tokio::net::TcpListener;

    use super::*;
    use crate::certificates::pki::{self, Leaf, Policy};
    use crate::testing::{control_node, sample};

    fn listed(old: &Settings, server: Server) -> Vec<String> {
        let manifest: Manifest = serde_json::from_value(json!({
            "format": 1, "settings": old, "keys": {},
            "servers": {"controlNodes": ["192.0.2.8:6443"], "endpoint": "former.test:443"},
        }))
        .unwrap();
        let mut new = sample();
        new.cluster.config.control_plane_endpoint = Some("new.test".to_owned());
        let all = Search::of_backup(&manifest, &new).endpoints().into_iter();
        all.filter(|one| one.server == server)
            .map(|one| one.address)
            .collect()
    }

    #[test]
    fn asks_at_every_address_of_the_backup_and_at_the_new_endpoint() {
        let mut old = sample();
        old.cluster.config.control_plane_endpoint = Some("api.test".to_owned());
        old.cluster.keelson.virtual_ip = Some([192, 0, 2, 100].into());
        let api = [
            "192.0.2.100:6443",
            "192.0.2.7:6443",
            "192.0.2.8:6443",
            "api.test:6443",
            "former.test:443",
            "new.test:6443",
        ];
        assert_eq!(listed(&old, Server::Api), api);
        assert_eq!(listed(&old, Server::Member), ["192.0.2.7:2379", "192.0.2.8:2379"]);

        let etcd = json!({"endpoints": ["https://[fd00::5]:2379", "http://etcd.test:2379"]});
        old.cluster.config.etcd.external = Some(serde_json::from_value(etcd).unwrap());
        assert_eq!(listed(&old, Server::ExternalEtcd), ["[fd00::5]:2379"]);
        assert_eq!(listed(&old, Server::PlainEtcd), ["etcd.test:2379"]);
        assert!(listed(&old, Server::Member).is_empty());
    }

    #[test]
    fn asks_at_the_recorded_addresses_of_a_node() {
        let (_dir, node) = control_node();
        let recorded = Servers {
            control_nodes: vec!["192.0.2.8:6443".parse().unwrap()],
            endpoint: "former.test:443".to_owned(),
        };
        recorded.write(&node.layout).unwrap();
        let search = Search::of_node(&node, &node);
        let addresses = Vec::from_iter(search.endpoints().into_iter().map(|one| one.address));
        let expected = [
            "192.0.2.7:6443",
            "192.0.2.8:6443",
            "former.test:443",
            "192.0.2.7:2379",
            "192.0.2.8:2379",
        ];
        assert_eq!(addresses, expected);
        assert!(
            [Server::Api, Server::Member]
                .iter()
                .all(|server| search.keys.contains_key(server.ca()))
        );
    }

    #[tokio::test]
    async fn other_members_are_a_sign_only_if_they_could_form_a_quorum() {
        let own = sample();
        let node = |host: u8| SocketAddr::from(([192, 0, 2, host], 6443));
        for (total, running, expected) in [
            (2_u8, 1_u8, false),
            (3, 1, false),
            (3, 2, true),
            (5, 2, false),
            (5, 3, true),
        ] {
            let mut search = Search::of_node(&own, &own);
            search.servers.control_nodes = (7..7 + total).map(node).collect();
            let members = (8..8 + running).map(|host| Server::Member.at(member_of(node(host)).to_string()));
            let sign = search.majority(&Vec::from_iter(members)).await;
            assert_eq!(sign.is_some(), expected, "{running} of {total}");
        }
    }

    #[tokio::test]
    async fn recognizes_the_ca_but_not_another_cluster_or_its_own_server() {
        let ((_dir, live), (_other_dir, other)) = (control_node(), control_node());
        let leaf = Leaf {
            server: true,
            sans: vec!["unrelated.test".to_owned()],
            ..Leaf::client("apiserver", "ca", pki::subject("kube-apiserver", &[]))
        };
        pki::ensure_leaf(&live.layout.pki(), &leaf, Policy::default()).unwrap();
        let served = tls::ServerTls {
            cert: live.layout.pki_file("apiserver.crt"),
            key: live.layout.pki_file("apiserver.key"),
            client_ca: None,
        };
        let acceptor = tokio_rustls::TlsAcceptor::from(served.config(&[]).unwrap());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = Server::Api.at(listener.local_addr().unwrap().to_string());
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                _ = acceptor.accept(stream).await;
            }
        });
        let ca = |settings: &Settings| files::read(&settings.layout.pki_file("ca.crt")).unwrap();
        let own = pem::parse(files::read(&served.cert).unwrap()).unwrap();

        assert!(endpoint.answers(&ca(&live), &[]).await);
        assert!(!endpoint.answers(&ca(&other), &[]).await);
        assert!(!endpoint.answers(&ca(&live), &[own]).await);
    }
}
