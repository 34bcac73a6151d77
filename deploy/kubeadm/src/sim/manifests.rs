//! One pass of the agent over its manifests directory. The product's `Record` decides what is pruned.

use std::collections::BTreeSet;

use super::world::World;
use crate::io::files;
use crate::model::layout::Layout;
use crate::model::manifests::{Applied, parse};
use crate::render::units;

impl World {
    pub fn apply_manifests(&mut self, node: usize) {
        let (layout, machine) = (Layout::default(), &self.machines[node]);
        let (Ok(store), true) = (self.api(node), machine.running.contains_key(units::AGENT)) else {
            return;
        };
        let (name, directory) = (machine.name.clone(), machine.manifests_id.to_string());
        let stored = self.stores[&store]
            .manifests
            .get(&name)
            .cloned()
            .unwrap_or_default();
        let mut record = stored.clone();
        if machine.read(&layout.manifests_checksum()) != Some(&serde_json::to_string(&record).unwrap()) {
            record.distrust();
        }
        let (mut present, mut created) = (BTreeSet::new(), Vec::new());
        for path in machine.below(&layout.cluster_manifests()) {
            let (file, text) = (files::name(&path), machine.read(&path).unwrap());
            present.insert(file.to_owned());
            let objects = || parse::objects(text.as_bytes()).unwrap();
            match record.files.get_mut(file).filter(|old| old.sha256 == text) {
                Some(old) if old.is_from(Some(&directory)) => {}
                Some(old) => old.confirm(Some(&directory), &objects()),
                None => {
                    let applied = Vec::from_iter(objects().into_iter().map(|object| Applied {
                        uid: object.key.name.clone(),
                        key: object.key,
                        seen_in: Some(directory.clone()),
                    }));
                    created.extend(applied.iter().map(|object| object.uid.clone()));
                    record.update(file, Some(text.to_owned()), applied);
                }
            }
        }
        record.settle(&present, &[directory.as_str()].into());
        let pruned = std::mem::take(&mut record.removed);
        if record == stored {
            return;
        }
        self.outcomes
            .extend(pruned.iter().map(|_| "manifest: pruned".to_owned()));
        self.machines[node].write(
            &layout.manifests_checksum(),
            &serde_json::to_string(&record).unwrap(),
            0o600,
        );
        self.expected.objects.extend(created.clone());
        self.commit(store, |data| {
            data.objects.extend(created);
            data.objects
                .retain(|name| pruned.iter().all(|object| object.uid != *name));
            data.manifests.insert(name, record);
        });
    }
}
