//! Opens what released versions stored. The scripts in `released` made the files; their keys are throwaway ones.

use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::ConfigMap;

use super::{Manifest, encrypted, unpack};
use crate::host::orders;
use crate::io::{files, process};
use crate::model::addons::optional::INGRESS;
use crate::model::firewall::Permission;
use crate::model::layout::Layout;
use crate::model::orders::Action;
use crate::model::settings::Settings;
use crate::operations::addons::placement;
use crate::operations::{encryption, shared_keys};

const RELEASES: [&str; 3] = ["0.2.0", "0.3.0", "0.4.0"];
/// Those with signed orders and encrypted backups.
const SINCE_0_3: &[&str] = RELEASES.as_slice().split_at(1).1;

fn recorded(release: &str, name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("released")
        .join(release)
        .join(name)
}

fn parse<T: serde::de::DeserializeOwned>(release: &str, name: &str) -> T {
    serde_json::from_str(&files::read(&recorded(release, name)).unwrap()).unwrap()
}

#[test]
fn opens_the_backup_and_encryption_keys() {
    for release in RELEASES {
        let dir = tempfile::tempdir().unwrap();
        let archive = dir.path().join("backup.tar.gz");
        std::fs::copy(recorded(release, "backup.tar.gz"), &archive).unwrap();
        process::output(std::process::Command::new("gunzip").arg(&archive)).unwrap();
        let manifest = unpack(&archive.with_extension(""), dir.path()).unwrap();
        let settings = Settings {
            layout: Layout::new(Some(dir.path().into()), None),
            ..manifest.settings
        };
        shared_keys::write(&settings, &manifest.keys).unwrap();
        shared_keys::require_present(&settings).unwrap();
        let published = encryption::unseal(&settings, &parse(release, "keelson-encryption.json")).unwrap();
        assert_eq!(published, manifest.keys["encryption.yaml"]);
        assert_eq!(encryption::providers(&published).unwrap().len(), 2);
    }
}

#[test]
fn reads_the_node_record_and_addon_state() {
    for release in RELEASES {
        let mut settings: Settings = parse(release, "keelson-node.json");
        assert!(settings.node.control_plane && settings.has_store() && settings.unfinished.is_none());
        settings.node.control_plane = false;
        let addons: ConfigMap = parse(release, "keelson-addons.json");
        assert_eq!(placement::enabled_here(Some(addons), &settings), [INGRESS]);
    }
}

#[test]
fn accepts_an_order_and_resumes_its_job() {
    for release in SINCE_0_3 {
        let read = |name| files::read(&recorded(release, name)).unwrap();
        let mut state: orders::State = parse(release, "order-state-before.json");
        let running: orders::State = parse(release, "order-state-during.json");
        state.consider(Some(&read("order.json")), "one", &read("order-ca.crt"), 0);
        assert_eq!(state.history, running.history);
        for job in [state.job, running.job] {
            let Action::Maintain(maintenance) = job.unwrap().action else {
                panic!("the order is for maintenance");
            };
            assert!(maintenance.hook.unwrap().ends_with("sleep 10\n"));
        }
    }
}

fn unpack_encrypted(release: &str, dir: &Path) -> Manifest {
    let key = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/age-key.txt");
    let identities = encrypted::read_identities(&key).unwrap();
    encrypted::unpack(&recorded(release, "backup.tar.gz.age"), &identities, dir).unwrap()
}

#[test]
fn opens_the_encrypted_backup() {
    for release in SINCE_0_3 {
        let manifest = unpack_encrypted(release, tempfile::tempdir().unwrap().path());
        assert_eq!(
            encryption::providers(&manifest.keys["encryption.yaml"])
                .unwrap()
                .len(),
            2
        );
    }
}

#[test]
fn restores_the_operators_files_from_a_backup_of_0_4() {
    let dir = tempfile::tempdir().unwrap();
    let manifest = unpack_encrypted("0.4.0", dir.path());
    let settings = Settings {
        layout: Layout::new(Some(dir.path().into()), None),
        ..manifest.settings.clone()
    };
    manifest
        .files
        .unwrap()
        .restore(&manifest.settings, &settings)
        .unwrap();
    let restored = files::read(&settings.layout.cluster_manifests().join("shop.prune.yaml")).unwrap();
    assert!(restored.contains("name: shop"), "{restored}");
}

#[test]
fn reads_the_firewall_permission_of_0_4() {
    let permission: Permission = parse("0.4.0", "keelson-firewall.json");
    assert_eq!(permission.node_networks, ["10.98.0.0/16"]);
}
