//! Opens what released versions stored. The scripts in `released` made the files; their keys are throwaway ones.

use std::path::Path;

use k8s_openapi::api::core::v1::ConfigMap;
use serde_json::Value;

use super::{Manifest, encrypted, unpack};
use crate::host::{orders, unit_holds};
use crate::io::{files, process};
use crate::model::addons::optional::INGRESS;
use crate::model::firewall::Permission;
use crate::model::holds;
use crate::model::layout::Layout;
use crate::model::local_settings::LocalSettings;
use crate::model::orders::Action;
use crate::model::settings::Settings;
use crate::operations::addons::placement;
use crate::operations::{encryption, shared_keys};
use crate::render::rbac;
use crate::render::withdrawals::{self, Write};
use crate::testing::{recorded, releases_since};

fn parse<T: serde::de::DeserializeOwned>(release: &str, name: &str) -> T {
    serde_json::from_str(&files::read(&recorded(release, name)).unwrap()).unwrap()
}

#[test]
fn opens_the_backup_and_encryption_keys() {
    for release in releases_since("0.2.0") {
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
    for release in releases_since("0.2.0") {
        let mut settings: Settings = parse(release, "keelson-node.json");
        assert!(settings.node.control_plane && settings.has_store() && settings.unfinished.is_none());
        settings.node.control_plane = false;
        let addons: ConfigMap = parse(release, "keelson-addons.json");
        assert_eq!(placement::enabled_here(Some(addons), &settings), [INGRESS]);
    }
}

#[test]
fn accepts_an_order_and_resumes_its_job() {
    for release in releases_since("0.3.0") {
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
    for release in releases_since("0.3.0") {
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
fn restores_the_operators_files_from_a_backup() {
    for release in releases_since("0.4.0") {
        let dir = tempfile::tempdir().unwrap();
        let manifest = unpack_encrypted(release, dir.path());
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
}

#[test]
fn reads_the_firewall_permission() {
    for release in releases_since("0.4.0") {
        let permission: Permission = parse(release, "keelson-firewall.json");
        assert_eq!(permission.node_networks, ["10.98.0.0/16"]);
    }
}

#[test]
fn obeys_holds_and_disabled_units() {
    for release in releases_since("0.5.0") {
        let layout = Layout::new(Some(recorded(release, "edits")), None);
        let obeyed = holds::ALL
            .iter()
            .filter(|(name, _)| holds::is_held(&layout, name));
        let stored = std::fs::read_dir(recorded(release, "edits/holds")).unwrap();
        assert_eq!(obeyed.count(), stored.count());
        assert!(unit_holds::facts(&layout, "kube-proxy").is_held());
    }
}

#[test]
fn keeps_withdrawn_rights_withdrawn() {
    let wanted = |name: &str| {
        let mut rules = rbac::bootstrap_rules().into_iter();
        rules
            .find(|rule| rule["kind"] == "ClusterRoleBinding" && rule["metadata"]["name"] == name)
            .unwrap()
    };
    for release in releases_since("0.5.0") {
        let record: ConfigMap = parse(release, "edits/never-restored.json");
        assert_eq!(record.metadata.name.unwrap(), withdrawals::CONFIG_MAP);
        let keys = record.data.unwrap().into_keys().collect();
        let deleted = wanted("kubeadm:node-autoapprove-bootstrap");
        assert_eq!(withdrawals::plan(&deleted, None, &keys), Write::Nothing);

        let edited: Value = parse(release, "edits/edited-binding.json");
        let Write::Patch(patch) = withdrawals::plan(&wanted("kubeadm:get-nodes"), Some(&edited), &keys)
        else {
            panic!("the binding exists");
        };
        assert_eq!(edited["subjects"][0]["name"], "installers");
        assert_eq!(patch["subjects"], edited["subjects"]);
        assert_eq!(
            patch["metadata"]["annotations"],
            edited["metadata"]["annotations"]
        );
    }
}

#[test]
fn keeps_local_settings_apart_from_the_clusters() {
    for release in releases_since("0.5.0") {
        let settings = Settings {
            layout: Layout::new(Some(recorded(release, "edits")), None),
            ..parse(release, "edits/keelson-node.json")
        };
        let local = LocalSettings::load(&settings).unwrap();
        assert_eq!(local.names(), ["scheduler.extraArgs[v]"]);
        let shared = local.remove_from(&settings.cluster).unwrap();
        assert_eq!(LocalSettings::between(&shared, &settings.cluster), local);
    }
}
