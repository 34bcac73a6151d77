//! Fixtures for the tests of kubeadm's crates.
#![expect(clippy::unwrap_used, reason = "only tests use this module")]

use serde_json::{Value, json};

use crate::certificates::pki::{self, Policy};
use crate::certificates::signed_order::encrypt;
use crate::io::age;
use crate::model::backup_target::Target;
use crate::model::cluster::Cluster;
use crate::model::configuration::{self, KEELSON_API_VERSION, KeyAlgorithm};
use crate::model::layout::Layout;
use crate::model::orders::{Action, Order};
use crate::model::registries::Registries;
use crate::model::service_manager::ServiceManager;
use crate::model::settings::{Node, Settings};

/// A control node whose files do not exist.
pub fn sample() -> Settings {
    Settings {
        layout: Layout::new(Some("/x".into()), None),
        bin_dir: "/b".into(),
        manager: ServiceManager::None,
        node: Node {
            name: "one".into(),
            address: "192.0.2.7".parse().unwrap(),
            control_plane: true,
            cri_socket: "unix:///x/run/containerd/containerd.sock".into(),
            ..Node::default()
        },
        cluster: Cluster::default(),
        unfinished: None,
    }
}

/// A node with its CAs and service account key.
pub fn control_node() -> (tempfile::TempDir, Settings) {
    let dir = tempfile::tempdir().unwrap();
    let mut settings = sample();
    settings.layout = Layout::new(Some(dir.path().into()), None);
    settings.cluster.config.encryption_algorithm = KeyAlgorithm::P384;
    let (keys, policy) = (settings.layout.pki(), Policy::of(&settings.cluster));
    pki::ensure_service_account_key(&keys, policy).unwrap();
    for (file, name) in pki::CAS {
        pki::ensure_ca(&keys, file, name, policy).unwrap();
    }
    (dir, settings)
}

pub fn parse_registries(body: &str) -> anyhow::Result<Registries> {
    let text = format!("apiVersion: {KEELSON_API_VERSION}\nkind: RegistryConfiguration\n{body}");
    Registries::parse(text.as_bytes(), None)
}

pub fn order_for(ticket: age::Recipient) -> Order {
    let action = encrypt(&Action::Upgrade(Default::default()), ticket).unwrap();
    Order {
        node: "one".into(),
        ticket,
        expires_s: i64::MAX,
        package: None,
        action,
    }
}

pub fn target_with(fields: &Value) -> anyhow::Result<Target> {
    let mut document = json!({
        "apiVersion": KEELSON_API_VERSION, "kind": "BackupTarget", "endpoint": "https://s3.example",
        "bucket": "b", "accessKeyID": "id", "secretAccessKey": "s3cret",
    });
    configuration::overlay(&mut document, fields);
    Target::parse(document.to_string().as_bytes(), None)
}
