//! The serving certificate under `serverTLSBootstrap`, requested again before it expires or when the node's addresses change.
//!
//! The control plane does not approve these requests by itself. Until one is approved, TLS handshakes fail.

use super::{Life, Purpose, Remaining, common_name, wait_until};
use crate::resources::metrics::BareCounter;
use anyhow::{Context, ensure};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, NodeAddress};
use keelson_base::clock::sleep_on_both_clocks;
use keelson_base::error::chain;
use keelson_base::metrics::Registry;
use keelson_base::tls;
use keelson_client::Informer;
use parking_lot::RwLock;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer, X509Certificate};

const SERVING: Purpose = Purpose {
    signer: "kubernetes.io/kubelet-serving",
    usage: "server auth",
    files: "kubelet-server",
};
/// Pauses after a request that gave no certificate.
const RETRY_MIN: Duration = Duration::from_secs(2);
const RETRY_MAX: Duration = Duration::from_secs(32);

/// The names that a certificate is valid for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Names {
    hosts: BTreeSet<String>,
    ips: BTreeSet<IpAddr>,
}

impl Names {
    /// Those of a node. A host name may be an address; an address that is none counts for nothing.
    fn of_node(addresses: &[NodeAddress]) -> Self {
        let mut names = Self::default();
        for NodeAddress { address, type_ } in addresses {
            match (type_.as_str(), address.parse()) {
                ("Hostname" | "InternalIP" | "ExternalIP", Ok(ip)) => {
                    names.ips.insert(ip);
                }
                ("Hostname" | "InternalDNS" | "ExternalDNS", _) if !address.is_empty() => {
                    names.hosts.insert(address.clone());
                }
                _ => {}
            }
        }
        names
    }

    fn of_certificate(cert: &X509Certificate<'_>) -> Self {
        let mut names = Self::default();
        let found = cert.subject_alternative_name().ok().flatten();
        for name in found.iter().flat_map(|found| &found.value.general_names) {
            match name {
                GeneralName::DNSName(host) => {
                    names.hosts.insert((*host).to_owned());
                }
                GeneralName::IPAddress(bytes) => {
                    let v4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
                    let ip = v4.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from));
                    names.ips.extend(ip);
                }
                _ => {}
            }
        }
        names
    }

    fn cover(&self, others: &Self) -> bool {
        self.hosts.is_superset(&others.hosts) && self.ips.is_superset(&others.ips)
    }

    fn texts(&self) -> Vec<String> {
        let ips = self.ips.iter().map(IpAddr::to_string);
        self.hosts.iter().cloned().chain(ips).collect()
    }
}

/// A certificate with its key, and what is known of it.
struct Held {
    pair: Arc<CertifiedKey>,
    node: String,
    names: Names,
    life: Life,
}

impl Held {
    fn read(cert: &Path, key: &Path) -> anyhow::Result<Self> {
        let (certs, key) = (tls::load_certs(cert)?, tls::load_key(key)?);
        let first = certs.first().context("no certificate")?.clone();
        let life = Life::of(&first).context("no valid certificate found")?;
        let (_, parsed) = X509Certificate::from_der(&first)?;
        let subject = keelson_identity::certificates::Subject::of_certificate(&first)?;
        Ok(Self {
            pair: Arc::new(CertifiedKey::from_der(certs, key, &tls::provider())?),
            node: subject.common_name().to_owned(),
            names: Names::of_certificate(&parsed),
            life,
        })
    }
}

/// When to ask for a certificate with these names: at once if what is held does not do, never while the node has no IP
/// address.
fn ask_at(held: Option<&Held>, node: &str, wanted: &Names, now: Timestamp) -> Option<Timestamp> {
    if wanted.ips.is_empty() {
        return None;
    }
    let fit = held.filter(|held| held.node == common_name(node) && held.names.cover(wanted));
    Some(fit.map_or(now, |held| held.life.renewal_due()))
}

/// The certificate in use, if there is one yet; what the server's handshakes ask.
pub struct Serving {
    dir: PathBuf,
    node: String,
    held: Arc<RwLock<Option<Held>>>,
    failures: BareCounter,
}

impl std::fmt::Debug for Serving {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Serving({})", self.dir.display())
    }
}

impl Serving {
    /// Starts with what was signed before, or else with the files of the configuration.
    pub fn new(dir: &Path, node: &str, configured: Option<&(PathBuf, PathBuf)>, registry: &Registry) -> Self {
        let current = SERVING.current(dir);
        let before = Held::read(&current, &current);
        let held = before.or_else(|why| match configured {
            Some((cert, key)) => Held::read(cert, key),
            None => Err(why),
        });
        if let Err(why) = &held {
            tracing::info!(why = %chain(why.as_ref()),
                "no serving certificate yet: TLS handshakes fail until one is signed");
        }
        let serving = Self {
            dir: dir.to_owned(),
            node: node.to_owned(),
            held: Arc::new(RwLock::new(held.ok())),
            failures: BareCounter::default(),
        };
        let held = serving.held.clone();
        registry.register(
            "kubelet_certificate_manager_server_ttl_seconds",
            "Seconds until the serving certificate expires, negative if expired, +Inf without one",
            Remaining(Box::new(move || held.read().as_ref().map(|held| held.life.until))),
        );
        registry.register(
            "kubelet_server_expiration_renew_errors",
            "Failed serving certificate requests",
            serving.failures.clone(),
        );
        serving
    }

    /// The certificate to show now; none before the first and after the end of the last.
    pub fn current(&self) -> Option<Arc<CertifiedKey>> {
        let held = self.held.read();
        let good = held.as_ref().filter(|held| Timestamp::now() < held.life.until);
        good.map(|held| held.pair.clone())
    }

    /// Keeps the certificate valid for the node's addresses.
    pub async fn keep(self: Arc<Self>, client: kube::Client, node: &Informer<Node>) {
        let wanted = watch::Sender::new(Names::default());
        let mut changes = wanted.subscribe();
        node.on(move |event| {
            let status = event.object().status.as_ref();
            let addresses = status.and_then(|status| status.addresses.as_deref());
            let names = Names::of_node(addresses.unwrap_or_default());
            wanted.send_if_modified(|old| {
                let changed = *old != names;
                *old = names;
                changed
            });
        });
        self.follow(client, &mut changes).await;
    }

    async fn follow(&self, client: kube::Client, wanted: &mut watch::Receiver<Names>) {
        let mut pause = RETRY_MIN;
        loop {
            let names = wanted.borrow_and_update().clone();
            let changed = tokio::select! {
                made = self.obtain(&client, &names) => {
                    match made {
                        Ok(()) => {
                            tracing::info!(names = ?names.texts(), "serving certificate signed");
                            pause = RETRY_MIN;
                        }
                        Err(error) => {
                            self.failures.0.inc();
                            tracing::warn!(error = %chain(error.as_ref()),
                                "failed to obtain a serving certificate; retrying");
                            tokio::time::sleep(pause).await;
                            pause = (pause * 2).min(RETRY_MAX);
                        }
                    }
                    Ok(())
                }
                changed = wanted.changed() => changed,
            };
            if changed.is_err() {
                return;
            }
        }
    }

    /// Waits until a certificate with these names is due, asks for it and takes it into use.
    async fn obtain(&self, client: &kube::Client, names: &Names) -> anyhow::Result<()> {
        let now = Timestamp::now();
        let Some(at) = ask_at(self.held.read().as_ref(), &self.node, names, now) else {
            return std::future::pending().await;
        };
        sleep_on_both_clocks(wait_until(at, now)).await;
        let pem = SERVING.request(client, &self.node, names.texts()).await?;
        let current = SERVING.store(&self.dir, &pem, Timestamp::now())?;
        let held = Held::read(&current, &current)?;
        let now = Timestamp::now();
        let is_due = ask_at(Some(&held), &self.node, names, now).is_some_and(|at| at <= now);
        *self.held.write() = Some(held);
        // Asking again at once would give the same.
        ensure!(
            !is_due,
            "the signed certificate does not match {:?} or is about to expire: check the signer",
            names.texts()
        );
        Ok(())
    }
}

impl ResolvesServerCert for Serving {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.current()
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{SECOND, Signer};
    use super::*;
    use crate::server::handshake::Handshake;
    use rustls::pki_types::ServerName;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};

    fn names(addresses: &[(&str, &str)]) -> Names {
        let address = |&(type_, address): &(&str, &str)| NodeAddress {
            type_: type_.into(),
            address: address.into(),
        };
        Names::of_node(&addresses.iter().map(address).collect::<Vec<_>>())
    }

    #[test]
    fn names_are_those_of_the_nodes_addresses() {
        let found = names(&[
            ("InternalIP", "10.0.0.1"),
            ("ExternalIP", "2001:db8::1"),
            ("Hostname", "n1"),
            ("Hostname", "10.0.0.2"),
            ("InternalDNS", "n1.internal"),
            ("InternalDNS", "n1"),
            ("InternalIP", "nonsense"),
            ("ExternalDNS", ""),
        ]);
        assert_eq!(
            found.texts(),
            ["n1", "n1.internal", "10.0.0.1", "10.0.0.2", "2001:db8::1"]
        );
    }

    /// A certificate for `names`, as the kubelet would find it on its disk.
    fn held(dir: &Path, names: &Names) -> Held {
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let mut params = rcgen::CertificateParams::new(names.texts()).unwrap();
        params
            .distinguished_name
            .push(rcgen::DnType::CommonName, "system:node:n1");
        let pem = params.self_signed(&key).unwrap().pem() + &key.serialize_pem();
        let path = SERVING.store(dir, &pem, Timestamp::now()).unwrap();
        Held::read(&path, &path).unwrap()
    }

    #[test]
    fn requests_a_certificate_when_none_is_valid() {
        let dir = tempfile::tempdir().unwrap();
        let now = Timestamp::now();
        let one = names(&[("InternalIP", "10.0.0.1"), ("Hostname", "n1")]);
        let more = names(&[
            ("InternalIP", "10.0.0.1"),
            ("InternalIP", "fd00::1"),
            ("Hostname", "n1"),
        ]);
        let nameless = names(&[("Hostname", "n1")]);
        let (small, large) = (held(dir.path(), &one), held(dir.path(), &more));
        let due = |held: &Held| Some(held.life.renewal_due());
        assert_eq!(ask_at(None, "n1", &one, now), Some(now));
        assert_eq!(ask_at(None, "n1", &nameless, now), None);
        assert_eq!(ask_at(Some(&small), "n1", &one, now), due(&small));
        assert_eq!(ask_at(Some(&small), "n1", &more, now), Some(now));
        assert_eq!(ask_at(Some(&large), "n1", &one, now), due(&large));
        assert_eq!(ask_at(Some(&large), "n2", &one, now), Some(now));
    }

    /// Connects to the server under a name, trusting the test CA.
    async fn answer(
        server: &TcpListener,
        handshake: &Handshake,
        root: &Signer,
        ip: &str,
    ) -> anyhow::Result<u8> {
        let roots = tls::ServerRoots::new(vec![root.root.clone()]).unwrap();
        let client = tls::client_config_for(roots, None).unwrap();
        let connector = tokio_rustls::TlsConnector::from(Arc::new(client));
        let name = ServerName::try_from(ip.to_owned()).unwrap();
        let address = server.local_addr().unwrap();
        let serve = async {
            let (stream, _) = server.accept().await.unwrap();
            if let Ok(mut stream) = handshake.accept(stream).await {
                stream.write_all(&[7]).await.unwrap();
                stream.shutdown().await.unwrap();
            }
        };
        let ask = async {
            let stream = TcpStream::connect(address).await.unwrap();
            let mut stream = connector.connect(name, stream).await?;
            stream.read_u8().await.map_err(Into::into)
        };
        tokio::join!(serve, ask).1
    }

    #[tokio::test]
    async fn a_certificate_that_is_over_when_it_comes_is_a_failure() {
        let dir = tempfile::tempdir().unwrap();
        let serving = Serving::new(dir.path(), "n1", None, &Registry::default());
        let wanted = names(&[("InternalIP", "10.0.0.1")]);
        let signer = Signer::new(Duration::ZERO, false);
        let failed = serving
            .obtain(&signer.client(), &wanted)
            .await
            .unwrap_err()
            .to_string();
        assert!(failed.to_string().contains("about to expire"), "{failed}");
    }

    #[tokio::test]
    async fn the_server_shows_what_is_signed_and_follows_the_nodes_addresses() {
        let dir = tempfile::tempdir().unwrap();
        let signer = Signer::new(Duration::from_secs(3600), false);
        let registry = Registry::default();
        let serving = Arc::new(Serving::new(dir.path(), "n1", None, &registry));
        let verifier = tls::client_verifier(None).unwrap();
        let config = tls::server_config(serving.clone(), verifier, &[], &tls::Offer::default()).unwrap();
        let handshake = Handshake::new(config, Some(serving.clone()));
        let server = TcpListener::bind("127.0.0.1:0").await.unwrap();

        let refused = answer(&server, &handshake, &signer, "10.0.0.1")
            .await
            .unwrap_err()
            .to_string();
        assert!(refused.contains("InternalError"), "{refused}");
        assert!(registry.render_registered().contains("ttl_seconds inf"));

        let wanted = watch::Sender::new(names(&[("Hostname", "n1")]));
        let mut changes = wanted.subscribe();
        let (follower, client) = (serving.clone(), signer.client());
        let following = tokio::spawn(async move { follower.follow(client, &mut changes).await });
        for (count, ip) in ["10.0.0.1", "10.0.0.2"].into_iter().enumerate() {
            wanted.send_replace(names(&[("Hostname", "n1"), ("InternalIP", ip)]));
            let signed = async {
                while answer(&server, &handshake, &signer, ip).await.ok() != Some(7) {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
            };
            tokio::time::timeout(60 * SECOND, signed).await.unwrap();
            let requests = signer.requests.lock();
            assert_eq!(requests.len(), count + 1);
            assert_eq!(requests[count].1["spec"]["signerName"], SERVING.signer);
        }
        following.abort();
        // A restarted kubelet loads it from disk.
        let again = Serving::new(dir.path(), "n1", None, &Registry::default());
        assert!(again.current().is_some());
    }
}
