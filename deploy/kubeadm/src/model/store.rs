//! The addresses, identity and client credentials of store members.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use crate::model::layout::Layout;
use crate::model::patches;
use crate::model::settings::Settings;

/// The environment variable that names [`id_file`] to the store and the API server.
pub(crate) const ID_FILE_VARIABLE: &str = "KEELSON_STORE_ID_FILE";

/// The API server's flags for [`Store::tls`].
pub(crate) const TLS_FLAGS: [&str; 3] = ["etcd-cafile", "etcd-certfile", "etcd-keyfile"];

/// What to do about a store without quorum.
pub(crate) const QUORUM_ADVICE: &str =
    "start the other control nodes, or if they are lost for good run 'kubeadm repair quorum'";

/// The file that records which store cluster this node belongs to. It lives with the keys: it must survive the loss of
/// the data directory, and every release's `reset` removes it from there.
pub(crate) fn id_file(layout: &Layout) -> PathBuf {
    layout.pki_file("store/cluster-id")
}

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

/// How to reach the store.
#[derive(Clone)]
pub struct Store {
    pub(crate) endpoints: Vec<String>,
    /// CA, certificate and key.
    pub(crate) tls: [PathBuf; 3],
}

impl Store {
    /// The store as this node's API server reaches it.
    pub fn of(settings: &Settings) -> Self {
        match settings.cluster.config.etcd.external.clone() {
            Some(etcd) => {
                let mut tls = [etcd.ca_file, etcd.cert_file, etcd.key_file];
                // Each node may have a certificate of its own.
                for (file, flag) in tls.iter_mut().zip(TLS_FLAGS) {
                    if let Some(own) = patches::flag(&settings.node.patches, "kube-apiserver", flag) {
                        *file = own.into();
                    }
                }
                Self {
                    endpoints: etcd.endpoints,
                    tls,
                }
            }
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
}
