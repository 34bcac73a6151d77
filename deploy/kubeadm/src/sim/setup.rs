//! Starting clusters and restored ones. Their settings and units are the product's; their keys are empty files.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::rc::Rc;

use serde_json::json;

use super::host::{Fault, SimHost};
use super::invariants::leaves;
use super::machine::Machine;
use super::membership::start;
use super::rotation::Keys;
use super::store::Data;
use super::world::World;
use crate::certificates::{kubeconfig, pki};
use crate::engine::Host;
use crate::model::adoption::Adoption;
use crate::model::cluster::Cluster;
use crate::model::layout::Layout;
use crate::model::servers::Servers;
use crate::model::service_manager::ServiceManager;
use crate::model::settings::Settings;
use crate::model::{encryption, hardening};
use crate::render::{objects, units};

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum Kind {
    Plain,
    VirtualIp,
    Hardened,
    Adopted,
    ExternalEtcd,
    OtherNetwork,
}

/// Builds each starting cluster once.
#[derive(Default)]
pub(super) struct Starts(BTreeMap<(Kind, u8), World>);

pub(super) struct Backup {
    pub settings: Settings,
    pub servers: Servers,
    pub keys: Keys,
    pub data: Rc<Data>,
    pub manifests: Vec<(PathBuf, String)>,
    pub holds: Vec<&'static str>,
}

impl Starts {
    pub fn get(&mut self, kind: Kind, control_nodes: u8) -> World {
        self.0
            .entry((kind, control_nodes))
            .or_insert_with(|| {
                let mut world = create(kind, control_nodes, Fault::None);
                world.follow_firewalls();
                world.log.clear();
                world
            })
            .clone()
    }
}

pub(super) fn address(number: u8) -> IpAddr {
    [192, 0, 2, number].into()
}

pub(super) fn founder(kind: Kind) -> Settings {
    let mut settings = crate::testing::sample();
    (settings.layout, settings.manager) = (Layout::default(), ServiceManager::Systemd);
    settings.bin_dir = settings.layout.releases().join("first");
    settings.node.address = address(1);
    match kind {
        Kind::Plain => {}
        Kind::VirtualIp => settings.cluster.keelson.virtual_ip = Some([192, 0, 2, 200].into()),
        Kind::Hardened => hardening::enable(&mut settings).unwrap(),
        Kind::Adopted | Kind::OtherNetwork => settings.cluster.keelson.network.disabled = true,
        Kind::ExternalEtcd => {
            let file = |name| settings.layout.pki_file(name);
            settings.cluster.config.etcd.external = serde_json::from_value(json!({
                "endpoints": ["https://etcd.example:2379"], "caFile": file("etcd/ca.crt"),
                "certFile": file("external.crt"), "keyFile": file("external.key"),
            }))
            .unwrap();
        }
    }
    settings
}

/// The control nodes and one worker. The fault strikes each `init` and `join`.
pub(super) fn create(kind: Kind, control_nodes: u8, fault: Fault) -> World {
    let mut world = World {
        has_external_etcd: kind == Kind::ExternalEtcd,
        release: "first".into(),
        ..World::default()
    };
    let (mut settings, mut uploaded) = (founder(kind), Data::default());
    uploaded.upload(&settings);
    let stored = uploaded.cluster().unwrap();
    world.expected.settings = Rc::new([&settings.cluster, &stored].map(leaves));
    world.commit(0, |_| ());
    for number in 0..=control_nodes {
        let node = world.add_machine(number < control_nodes);
        world.machines[node].identify(&mut settings);
        if kind == Kind::Adopted {
            world.adopt(node, &settings);
            settings.cluster = stored.clone();
            settings.node.initial_cluster = Some("peers".to_owned());
        } else if node == 0 {
            world.init(settings.clone(), fault);
        } else {
            world.join(node, fault);
        }
    }
    world.run_agents();
    (world.script, world.outcomes, world.log) = Default::default();
    world
}

pub(super) fn adoption(settings: &Settings) -> Adoption {
    serde_json::from_value(json!({
        "stage": "Adopted", "settings": settings, "shared": {"cluster": settings.cluster, "controlNodes": []},
        "kubeletServer": "", "manifests": {}, "dropInMasks": [], "replaced": {},
    }))
    .unwrap()
}

pub(super) fn write_credentials(machine: &mut Machine, settings: &Settings, public_key_mode: u32) {
    let layout = &settings.layout;
    let leaves = pki::leaves(settings).unwrap();
    let names = leaves.iter().map(|leaf| leaf.file);
    for name in names.chain(["ca", "front-proxy-ca", "etcd/ca", "external"]) {
        machine.write(&layout.pki_file(&format!("{name}.crt")), "", 0o644);
        machine.write(&layout.pki_file(&format!("{name}.key")), "", 0o600);
    }
    for (name, mode) in [
        ("sa.pub", public_key_mode),
        ("sa.key", 0o600),
        (encryption::FILE, 0o600),
    ] {
        machine.write(&layout.pki_file(name), "", mode);
    }
    for (_, path, _) in hardening::files(layout) {
        machine.write(&path, "", 0o600);
    }
    for identity in kubeconfig::identities(settings) {
        machine.write(
            &layout.conf(identity.file),
            &kubeconfig::server_for(settings, identity.file),
            0o600,
        );
    }
}

impl Data {
    pub fn upload(&mut self, settings: &Settings) {
        self.admins.upload();
        let info = objects::cluster_info(settings, "");
        self.cluster_info = info["data"]["kubeconfig"].as_str().unwrap().to_owned();
        self.apply_config_map(&settings.cluster.config_map(&settings.endpoint()));
        self.apply_config_map(&objects::kubelet_config_map(
            &objects::kubelet_configuration(settings).unwrap(),
        ));
    }

    pub fn apply_config_map(&mut self, config_map: &serde_json::Value) {
        let documents: BTreeMap<String, String> = serde_json::from_value(config_map["data"].clone()).unwrap();
        Rc::make_mut(&mut self.documents).extend(documents);
    }

    pub fn cluster(&self) -> anyhow::Result<Cluster> {
        thread_local!(static PARSED: std::cell::RefCell<BTreeMap<Vec<String>, Cluster>> = Default::default());
        let documents = Vec::from_iter(self.documents.values().cloned());
        PARSED.with_borrow_mut(|parsed| {
            if !parsed.contains_key(&documents) {
                parsed.insert(documents.clone(), Cluster::from_uploaded(&documents)?);
            }
            Ok(parsed[&documents].clone())
        })
    }
}

impl World {
    /// Machine N is named cN or wN after its role, and has the address N.
    pub fn add_machine(&mut self, is_control: bool) -> usize {
        let (node, id) = (self.machines.len(), self.next_id());
        let number = u8::try_from(node + 1).unwrap();
        let name = format!("{}{number}", if is_control { 'c' } else { 'w' });
        self.machines
            .push(Machine::blank(name, address(number), is_control, id));
        self.note("blank_machine", node, address(number));
        node
    }

    /// The result of an adoption: upstream's files, then the interim units, then the final ones.
    fn adopt(&mut self, node: usize, settings: &Settings) {
        self.commit(0, |data| data.upload(settings));
        if settings.has_store() {
            let id = self.add_member(0, node, false);
            self.write_data(node, id);
        }
        // Upstream's kubeadm keeps sa.pub private.
        write_credentials(&mut self.machines[node], settings, 0o600);
        let host = SimHost::new(self, node, Fault::None);
        start(&host, &adoption(settings).interim_settings(), units::ALL).unwrap();
        start(&host, settings, units::ALL).unwrap();
        host.save_settings(settings).unwrap();
        host.save_servers(&settings.layout, &Servers::new(settings, &Default::default()))
            .unwrap();
        if settings.node.control_plane {
            host.set_listed(&settings.node.name, Some(settings.api_address()))
                .unwrap();
        }
    }

    /// Takes a backup. Those of 0.3.0 have no manifests or holds.
    pub fn back_up(&mut self, node: usize, with_manifests: bool) -> anyhow::Result<(PathBuf, Backup)> {
        let (data, id) = (self.stores[&self.api(node)?].clone(), self.next_id());
        let holds = if with_manifests {
            self.held_on(node)
        } else {
            Vec::new()
        };
        let machine = &mut self.machines[node];
        let settings = machine.settings();
        let path = settings.backup_dir().join(format!("backup-{id}.tar"));
        machine.write(&path, "", 0o600);
        self.expected.backups.push((node, path.display().to_string()));
        let files = machine
            .below(&settings.layout.cluster_manifests())
            .into_iter()
            .filter(|_| with_manifests);
        let backup = Backup {
            holds,
            keys: machine.keys.clone(),
            manifests: files
                .map(|path| (path.clone(), machine.read(&path).unwrap().to_owned()))
                .collect(),
            servers: serde_json::from_str(machine.read(&settings.layout.api_servers()).unwrap())?,
            settings,
            data,
        };
        Ok((path, backup))
    }

    /// Restores a backup under the name of the node that took it, and loses the other control nodes. The machine is
    /// a blank one, or that node after a reset if `reuses` is set and it is still there.
    pub fn restore(&mut self, backup: &Rc<Backup>, reuses: bool, fault: Fault) {
        let is_reusable = |node: &usize| {
            let machine = &self.machines[*node];
            reuses && machine.is_on && machine.address == backup.settings.node.address
        };
        let (reused, lost): (Vec<_>, Vec<_>) = self.control_nodes().into_iter().partition(is_reusable);
        self.lose(&lost);
        // Nothing is left of the state before.
        self.script.is_predictable = true;
        let settings = &backup.settings;
        let (node, id) = (
            reused.first().copied().unwrap_or(self.machines.len()),
            self.next_id(),
        );
        if reused.is_empty() {
            self.machines.push(Machine::blank(
                settings.node.name.clone(),
                settings.node.address,
                true,
                id,
            ));
            self.note("blank_machine", node, settings.node.address);
        } else {
            self.reset(node, fault);
        }
        self.run_restore(node, backup, fault);
        self.note_command("restore", node, fault, true, "");
        for &name in &backup.holds {
            self.expect_hold(node, name);
        }
        // The operator restores a backup to get its objects back, including those whose manifests are gone.
        self.expected.released.clear();
        for worker in self.nodes() {
            if !self.machines[worker].keys.works_with(&self.machines[node].keys) {
                self.rejoin(worker, Fault::None, Fault::None);
            }
        }
    }

    pub fn lose(&mut self, nodes: &[usize]) {
        self.allow_new_endpoint();
        for node in nodes {
            self.note("lose", *node, "");
            self.machines[*node].switch_off();
            self.machines[*node].is_lost = true;
        }
    }

    /// An endpoint that is a node's address has to follow the nodes.
    pub fn allow_new_endpoint(&mut self) {
        if !self.expected.settings[0].contains_key("/keelson/virtualIP") {
            self.allow_change("/config/controlPlaneEndpoint");
        }
    }
}
