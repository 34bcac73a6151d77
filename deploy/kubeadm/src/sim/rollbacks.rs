//! A change that is rolled back must leave the ConfigMaps and every node as they were.

use std::collections::BTreeMap;
use std::rc::Rc;

use anyhow::Result;
use futures::FutureExt;

use super::command::{Command, EDITS, Edit};
use super::host::{Fault, SimHost};
use super::machine::key;
use super::setup::{Kind, Starts};
use super::world::World;
use crate::certificates::kubeconfig;
use crate::commands::upgrade::target::Scope;
use crate::host::services::unit_file;
use crate::model::layout::Layout;
use crate::model::local_settings;
use crate::model::settings::Settings;
use crate::operations::upload_undo::{self, CLUSTER_INFO_KEY, DocumentHost, Documents, PROXY_KEY};
use crate::render::units;

/// The simulated gate finds no API at a name that ends like this.
pub(super) const UNRESOLVED_SUFFIX: &str = ".invalid:6443";

/// Everything that a change of settings writes.
pub(super) struct Configured {
    documents: Documents,
    /// By machine and path.
    files: BTreeMap<(usize, String), Rc<str>>,
}

impl World {
    fn documents(&self, store: u32) -> Documents {
        let data = &self.stores[&store];
        let mut all = Documents::clone(&data.documents);
        all.insert(CLUSTER_INFO_KEY.to_owned(), data.cluster_info.clone());
        all
    }

    pub fn configured(&self) -> Configured {
        let layout = Layout::default();
        let mut paths = vec![
            layout.record(),
            layout.kubelet_config(),
            layout.proxy_config(),
            local_settings::path(&layout),
        ];
        paths.extend(units::ALL.iter().map(|name| unit_file(&layout, name)));
        let identities = kubeconfig::identities(&crate::testing::sample());
        paths.extend(identities.iter().map(|identity| layout.conf(identity.file)));
        let mut files = BTreeMap::new();
        for (node, machine) in self.machines.iter().enumerate() {
            for path in paths.iter().map(|path| key(path)) {
                if let Some(file) = machine.files.get(path) {
                    files.insert((node, path.to_owned()), file.text.clone());
                }
            }
        }
        Configured {
            documents: self.documents(self.store_id),
            files,
        }
    }

    /// Compares with the state before an upgrade that `node` has rolled back.
    pub fn check_rolled_back(&mut self, node: usize, before: &Configured) {
        let now = self.configured();
        let mut places = before.files.keys().chain(now.files.keys());
        if let Some((machine, path)) = places.find(|place| before.files.get(*place) != now.files.get(*place))
        {
            self.violate(format!(
                "the rollback has left {path} changed on machine {machine}"
            ));
        }
        // The agent then finishes the rollback.
        if self.machines[node]
            .read(&upload_undo::path(&Layout::default()))
            .is_some()
        {
            return;
        }
        // A document that was lost before may have returned.
        let mut names = before.documents.keys().map(String::as_str).chain([PROXY_KEY]);
        if let Some(name) = names.find(|name| before.documents.get(*name) != now.documents.get(*name)) {
            self.violate(format!(
                "the rollback has left the stored document {name} changed"
            ));
        }
    }

    /// The agent's duty. It is repeated if it fails.
    pub fn finish_upload_undo(&mut self, node: usize) {
        let host = SimHost::new(self, node, Fault::None);
        _ = upload_undo::finish(&host, &Layout::default()).now_or_never();
    }
}

impl DocumentHost for SimHost<'_> {
    async fn read_documents(&self, _: &Settings) -> Result<Documents> {
        let world = self.world.borrow();
        Ok(world.documents(world.any_api()?))
    }

    async fn write_document(&self, _: &Settings, name: &str, text: Option<&str>) -> Result<()> {
        self.change(|world| {
            let store = world.any_api()?;
            world.commit(store, |data| match text {
                _ if name == CLUSTER_INFO_KEY => text.unwrap_or_default().clone_into(&mut data.cluster_info),
                Some(text) => _ = Rc::make_mut(&mut data.documents).insert(name.to_owned(), text.to_owned()),
                None => _ = Rc::make_mut(&mut data.documents).remove(name),
            });
            Ok(())
        })
    }

    async fn update_addon_objects(&self, _: &Settings) -> Result<()> {
        self.change(|world| world.any_api().map(drop))
    }
}

const ENDPOINT: Edit = [
    "ClusterConfiguration",
    "controlPlaneEndpoint: 'api.example.test:6443'",
    "/config/controlPlaneEndpoint",
];

fn start_with(edit: Edit, control_nodes: u8) -> (World, Command) {
    let mut world = Starts::default().get(Kind::Plain, control_nodes);
    world.write_edit(0, edit);
    (world, Command::Upgrade(Scope::Cluster, Some(edit)))
}

#[test]
fn upgrade_is_whole_or_undone_after_any_fault() {
    for edit in [ENDPOINT, EDITS[5]] {
        let (start, command) = start_with(edit, 1);
        let (before, mut done) = (start.configured(), start.clone());
        let (result, changes) = done.attempt(0, command, Fault::None, false);
        result.unwrap();
        let (done, mut undone_uploads) = (done.configured(), 0);
        for fault in (0..changes).flat_map(|at| Fault::KINDS.map(|kind| kind(at))) {
            let mut world = start.clone();
            _ = world.attempt(0, command, fault, false);
            let has_uploaded = world.configured().documents != before.documents;
            _ = world.attempt(0, Command::Rollback, Fault::None, false);
            let now = world.configured();
            let expected = if now.files == done.files { &done } else { &before };
            assert!(
                now.files == expected.files && now.documents == expected.documents,
                "{}",
                world.log.join("\n")
            );
            assert_eq!(world.violation, None, "{fault:?}");
            undone_uploads += u32::from(has_uploaded && now.files == before.files);
        }
        assert!(
            undone_uploads > 0,
            "no fault struck between the upload and the commit"
        );
    }
}

#[test]
fn endpoint_that_does_not_resolve_changes_nothing() {
    let typo = [
        ENDPOINT[0],
        "controlPlaneEndpoint: 'api.invalid:6443'",
        ENDPOINT[2],
    ];
    for control_nodes in [1, 3] {
        let (mut world, command) = start_with(typo, control_nodes);
        let before = world.configured();
        let error = world.attempt(0, command, Fault::None, false).0.unwrap_err();
        assert!(format!("{error:#}").contains("does not answer at"), "{error:#}");
        assert_eq!(world.configured().documents, before.documents);
        assert_eq!((world.problem(0), &world.violation), (None, &None));
    }
}

#[test]
fn agent_finishes_a_rollback_that_was_cut_short() {
    let (start, command) = start_with(ENDPOINT, 1);
    let before = start.configured();
    let (_, changes) = start.clone().attempt(0, command, Fault::None, false);
    let kill_at = |at| {
        let mut world = start.clone();
        _ = world.attempt(0, command, Fault::Kill(at), false);
        world
    };
    let mut killed = (0..changes).map(kill_at);
    let uploaded = killed.find(|world| world.configured().documents != before.documents);
    let uploaded = uploaded.unwrap();
    let (_, changes) = uploaded.clone().attempt(0, Command::Rollback, Fault::None, false);
    for at in 0..changes {
        let mut world = uploaded.clone();
        _ = world.attempt(0, Command::Rollback, Fault::PowerCut(at), false);
        if world.machines[0].read(&Layout::default().rollback()).is_none() {
            assert_eq!(world.configured().documents, before.documents, "at change {at}");
        }
    }
}
