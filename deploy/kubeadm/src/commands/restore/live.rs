//! Keeps a restore away from the cluster that the backup was taken from, while that still runs.
//!
//! The restored node has the same keys, so the live cluster would accept its kubelet and its `admin.conf`.
//! A probe ends its TLS handshake at the server's certificate, so it also finds servers that are unready or expired.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::StreamExt;
use keelson_base::tls::{self, ServerTrust, Verifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::certificates::chain;
use crate::io::{files, text};
use crate::model::settings::{Settings, split_endpoint};
use crate::operations::backup::Manifest;
use crate::phase::preflight::{self, Failure};

const LOOKUP_LIMIT: Duration = Duration::from_secs(10);
const ANSWER_LIMIT: Duration = Duration::from_secs(3);
const ADDRESSES_PER_NAME_MAX: usize = 16;
const CONCURRENT_ENDPOINTS_MAX: usize = 16;
const STORE_PORT: u16 = 2379;

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Server {
    Api,
    Member,
    ExternalEtcd,
    /// It has no certificate, so any listener counts.
    PlainEtcd,
}

#[derive(Debug, Eq, Ord, PartialEq, PartialOrd)]
struct Endpoint {
    server: Server,
    /// `HOST:PORT`.
    address: String,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "{0} leads to the running cluster, so this node would register there: point it at this machine, or pass \
     another --control-plane-endpoint"
)]
struct WouldJoin(String);

/// Fails while a server of the backed-up cluster answers. `new` is the node that is being restored.
pub(super) async fn refuse(manifest: &Manifest, new: &Settings, ignored: &[String]) -> anyhow::Result<()> {
    // An interrupted restore has left its own servers running.
    let own = ["apiserver.crt", "etcd/server.crt"].map(|name| files::read(&new.layout.pki_file(name)));
    let own = Vec::from_iter(own.into_iter().filter_map(|text| pem::parse(text.ok()?).ok()));
    let own = &own;
    let probes = endpoints(manifest, new).into_iter().map(|endpoint| async move {
        let ca = manifest.keys.get(endpoint.server.ca()).map_or("", String::as_str);
        let is_live = endpoint.answers(ca, own).await;
        is_live.then_some(endpoint)
    });
    let answers: Vec<Option<Endpoint>> = futures::stream::iter(probes)
        .buffered(CONCURRENT_ENDPOINTS_MAX)
        .collect()
        .await;
    judge(&Vec::from_iter(answers.into_iter().flatten()), new, ignored)
}

/// Scripts pass `all` out of habit, so only a check's own name waives it.
fn judge(live: &[Endpoint], new: &Settings, ignored: &[String]) -> anyhow::Result<()> {
    let mut named = ignored.to_vec();
    named.retain(|name| !name.eq_ignore_ascii_case("all"));
    preflight::report(live.iter().map(Endpoint::failure).collect(), &named)?;
    let used = new.endpoint();
    if live.iter().any(|endpoint| endpoint.address == used) {
        return Err(WouldJoin(used).into());
    }
    Ok(())
}

/// Every address at which the backed-up cluster served, and the one that the restored node will use.
fn endpoints(manifest: &Manifest, new: &Settings) -> BTreeSet<Endpoint> {
    let old = &manifest.settings;
    let mut nodes = manifest.servers.control_nodes.clone();
    nodes.push(old.api_address());
    let virtual_ip = old.cluster.keelson.virtual_ip;
    let api = [old.endpoint(), manifest.servers.endpoint.clone(), new.endpoint()]
        .into_iter()
        .chain(virtual_ip.map(|ip| format!("{ip}:{}", old.node.bind_port)))
        .chain(nodes.iter().map(SocketAddr::to_string));
    let mut all = BTreeSet::from_iter(api.map(|address| Server::Api.at(address)));
    match &old.cluster.config.etcd.external {
        Some(etcd) => all.extend(etcd.endpoints.iter().filter_map(|url| external_etcd(url))),
        None => {
            let members = nodes.iter().map(|node| SocketAddr::new(node.ip(), STORE_PORT));
            all.extend(members.map(|member| Server::Member.at(member.to_string())));
        }
    }
    all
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
    fn at(self, address: String) -> Endpoint {
        Endpoint {
            server: self,
            address,
        }
    }

    /// Its CA's name among the backup's keys.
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
        let lookup = tokio::net::lookup_host(self.address.as_str());
        let Ok(Ok(addresses)) = timeout(LOOKUP_LIMIT, lookup).await else {
            return false;
        };
        // The balancer asks for `kubernetes`, while a proxy in front of the servers may route by the host's name.
        let attempts = addresses
            .take(ADDRESSES_PER_NAME_MAX)
            .flat_map(|address| [(address, "kubernetes"), (address, host)]);
        let probes = attempts.map(|(address, name)| async move {
            let Ok(Ok(stream)) = timeout(ANSWER_LIMIT, TcpStream::connect(address)).await else {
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

    fn failure(&self) -> Failure {
        let address = text::message(&self.address);
        match self.server {
            Server::Api => Failure::new(
                "LiveCluster",
                format!(
                    "an API server of the backed-up cluster answers at {address}: power off or reset its control \
                     nodes, or test the backup with --rehearse"
                ),
            ),
            Server::Member => Failure::new(
                "LiveStore",
                format!(
                    "a store member of the backed-up cluster answers at {address}, and may have newer data: repair \
                     that node instead, or power it off"
                ),
            ),
            Server::ExternalEtcd | Server::PlainEtcd => Failure::new(
                "LiveStore",
                format!(
                    "the backed-up cluster's etcd answers at {address}, and may have newer data: stop it, or ignore \
                     this check by its name to continue without that etcd"
                ),
            ),
        }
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
    let config = rustls::ClientConfig::builder_with_provider(tls::provider())
        .with_safe_default_protocol_versions()
        .ok()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Verifier::new(Recorder(Arc::clone(&shown)))))
        .with_no_client_auth();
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
        let all = endpoints(&manifest, &new).into_iter();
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
    fn only_its_name_waives_the_check_and_never_for_the_endpoint_in_use() {
        let passes = |address: &str, ignored: &str| {
            judge(
                &[Server::Api.at(address.to_owned())],
                &sample(),
                &[ignored.to_owned()],
            )
            .is_ok()
        };
        assert!(passes("192.0.2.8:6443", "LiveCluster"));
        assert!(!passes("192.0.2.8:6443", "all"));
        assert!(!passes("192.0.2.8:6443", "LiveStore"));
        assert!(!passes(&sample().endpoint(), "LiveCluster"));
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
