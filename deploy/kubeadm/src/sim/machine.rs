//! One simulated machine: files with owners and modes, and units.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use super::rotation::Keys;
use super::service::Service;
use crate::model::layout::Layout;
use crate::model::settings::Settings;
use crate::render::units;

type Record = (Settings, Vec<&'static str>);

#[derive(Clone)]
pub(super) struct File {
    pub text: Rc<str>,
    pub owner: Rc<str>,
    pub mode: u32,
}

#[derive(Clone)]
pub(super) struct Machine {
    pub name: String,
    pub address: IpAddr,
    pub is_control: bool,
    pub is_on: bool,
    /// It never boots again.
    pub is_lost: bool,
    /// A directory has an entry only if it is not open to everyone.
    pub files: BTreeMap<String, File>,
    pub enabled: BTreeSet<String>,
    /// Units that systemd keeps trying to start.
    pub starting: BTreeSet<String>,
    pub running: BTreeMap<String, u32>,
    /// The store member that its running kube-store serves.
    pub member: Option<u32>,
    /// The identity of the manifests directory.
    pub manifests_id: u32,
    pub keys: Keys,
}

pub(super) fn key(path: &Path) -> &str {
    path.to_str().unwrap()
}

impl Machine {
    pub fn blank(name: String, address: IpAddr, is_control: bool, manifests_id: u32) -> Self {
        Self {
            name,
            address,
            is_control,
            is_on: true,
            is_lost: false,
            files: BTreeMap::new(),
            enabled: BTreeSet::new(),
            starting: BTreeSet::new(),
            running: BTreeMap::new(),
            member: None,
            manifests_id,
            keys: Keys::default(),
        }
    }

    pub fn read(&self, path: &Path) -> Option<&str> {
        self.files.get(key(path)).map(|file| &*file.text)
    }

    pub fn write(&mut self, path: &Path, text: &str, mode: u32) {
        let owner = self
            .files
            .get(key(path))
            .map_or("root".into(), |old| old.owner.clone());
        self.files.insert(
            key(path).to_owned(),
            File {
                text: text.into(),
                owner,
                mode,
            },
        );
    }

    /// The files at any depth of a directory.
    pub fn below(&self, dir: &Path) -> Vec<PathBuf> {
        // '0' follows '/'.
        let range = format!("{}/", key(dir))..format!("{}0", key(dir));
        self.files.range(range).map(|(path, _)| path.into()).collect()
    }

    pub fn remove_dir(&mut self, dir: &Path) {
        for path in self.below(dir) {
            self.files.remove(key(&path));
        }
    }

    pub fn settings(&self) -> Settings {
        self.record().0.clone()
    }

    /// The units that its settings call for.
    pub fn units(&self) -> Vec<&'static str> {
        self.record().1.clone()
    }

    fn record(&self) -> Rc<Record> {
        thread_local!(static PARSED: RefCell<BTreeMap<Rc<str>, Rc<Record>>> = RefCell::default());
        let text = &self.files[key(&Layout::default().record())].text;
        let parse = || {
            let settings = serde_json::from_str(text).unwrap();
            let names = units::of(&settings)
                .unwrap()
                .iter()
                .map(|unit| unit.name)
                .collect();
            Rc::new((settings, names))
        };
        PARSED.with_borrow_mut(|parsed| parsed.entry(text.clone()).or_insert_with(parse).clone())
    }

    /// Gives settings this machine's name, address and role.
    pub fn identify(&self, settings: &mut Settings) {
        let node = &mut settings.node;
        (node.name, node.address, node.control_plane) = (self.name.clone(), self.address, self.is_control);
    }

    pub fn service(&self, unit: &str) -> Option<Rc<Service>> {
        let file = self.files.get(&format!("/etc/systemd/system/{unit}.service"))?;
        Some(Service::of(&file.text))
    }

    /// The first existing file that a unit could not read if it started now.
    pub fn unreadable<'a>(&self, service: &'a Service) -> Option<&'a String> {
        let permits = |path: &str, bit: u32| {
            self.files.get(path).is_none_or(|file| {
                let is_owner = *file.owner == service.user || service.chowned.iter().any(|own| own == path);
                file.mode & (if is_owner { bit << 6 } else { bit }) != 0
            })
        };
        service.reads.iter().find(|path| {
            let is_open = service.ignores_modes
                || service.granted.contains(path)
                || permits(path, 4) && path.match_indices('/').all(|(end, _)| permits(&path[..end], 1));
            (!is_open || service.hidden.contains(path)) && self.files.contains_key(*path)
        })
    }

    pub fn stop(&mut self, unit: &str) {
        self.running.remove(unit);
        self.starting.remove(unit);
        self.member.take_if(|_| unit == "kube-store");
    }

    pub fn switch_off(&mut self) {
        (self.is_on, self.member) = (false, None);
        self.running.clear();
        self.starting.clear();
    }

    pub fn boot(&mut self) {
        self.switch_off();
        if !self.is_lost {
            (self.is_on, self.starting) = (true, self.enabled.clone());
        }
    }
}
