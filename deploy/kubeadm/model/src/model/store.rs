//! The addresses, identity and client credentials of store members.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use crate::model::layout::Layout;
use crate::model::patches;
use crate::model::settings::Settings;

/// The environment variable that names [`id_file`] to the store and the API server.
pub const ID_FILE_VARIABLE: &str = "KEELSON_STORE_ID_FILE";

/// The API server's flags for the files of [`access`].
pub const TLS_FLAGS: [&str; 3] = ["etcd-cafile", "etcd-certfile", "etcd-keyfile"];

/// What to do about a store without quorum.
pub const QUORUM_ADVICE: &str =
    "start the other control nodes, or if they are lost for good run 'kubeadm repair quorum'";

/// The file that records which store cluster this node belongs to. It lives with the keys: it must survive the loss of
/// the data directory, and every release's `reset` removes it from there.
pub fn id_file(layout: &Layout) -> PathBuf {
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

/// The store's endpoints for this node's API server, and the CA, certificate and key that it uses there.
pub fn access(settings: &Settings) -> (Vec<String>, [PathBuf; 3]) {
    let Some(etcd) = settings.cluster.config.etcd.external.clone() else {
        let files = [
            "etcd/ca.crt",
            "apiserver-etcd-client.crt",
            "apiserver-etcd-client.key",
        ];
        let tls = files.map(|name| settings.layout.pki_file(name));
        return (vec!["https://127.0.0.1:2379".to_owned()], tls);
    };
    let mut tls = [etcd.ca_file, etcd.cert_file, etcd.key_file];
    // Each node may have a certificate of its own.
    for (file, flag) in tls.iter_mut().zip(TLS_FLAGS) {
        if let Some(own) = patches::flag(&settings.node.patches, "kube-apiserver", flag) {
            *file = own.into();
        }
    }
    (etcd.endpoints, tls)
}

/// Endpoints, CA, certificate and key under the given flag names.
pub fn access_flags(endpoints: &[String], tls: &[PathBuf; 3], [first, rest @ ..]: [&str; 4]) -> Vec<String> {
    let mut flags = vec![format!("--{first}={}", endpoints.join(","))];
    let files = rest.iter().zip(tls).filter(|(_, path)| path.is_absolute());
    flags.extend(files.map(|(flag, path)| format!("--{flag}={}", path.display())));
    flags
}
