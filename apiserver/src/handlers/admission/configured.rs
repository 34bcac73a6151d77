//! Compiled webhook configurations and policies, rebuilt on first use after a change. Those from files come first.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::Context as _;
use keelson_admission::AdmissionAttributes;
use keelson_admission::dynamic::policy::{self, Policy};
use keelson_admission::dynamic::webhook::{self, Webhook};
use keelson_admission::dynamic::{is_exempt, is_exempt_from_policies, is_review};
use keelson_admission::plugins::{MUTATING_POLICY, MUTATING_WEBHOOK, VALIDATING_POLICY, VALIDATING_WEBHOOK};
use keelson_admission::settings::ManifestDirectories;
use keelson_machinery::{GroupResource, ObjectReader, Value, meta};
use parking_lot::Mutex;

use super::manifests::Directory;

const GROUP: &str = "admissionregistration.k8s.io";
const MUTATING_WEBHOOKS: GroupResource = GroupResource::new(GROUP, "mutatingwebhookconfigurations");
const VALIDATING_WEBHOOKS: GroupResource = GroupResource::new(GROUP, "validatingwebhookconfigurations");
const MUTATING_POLICIES: GroupResource = GroupResource::new(GROUP, "mutatingadmissionpolicies");
const MUTATING_BINDINGS: GroupResource = GroupResource::new(GROUP, "mutatingadmissionpolicybindings");
const VALIDATING_POLICIES: GroupResource = GroupResource::new(GROUP, "validatingadmissionpolicies");
const VALIDATING_BINDINGS: GroupResource = GroupResource::new(GROUP, "validatingadmissionpolicybindings");

/// A compiled configuration and the generations of the cache and of the files that it was built from.
struct Compiled<T> {
    generations: [u64; 3],
    of: Arc<Vec<T>>,
}

/// Guards one list and the generations it is of; held while it is compiled, so that one request does it for all.
struct Kept<T>(Mutex<Option<Compiled<T>>>);

impl<T> Default for Kept<T> {
    fn default() -> Self {
        Self(Mutex::new(None))
    }
}

impl<T> Kept<T> {
    fn get(&self, generations: [u64; 3], compile: impl FnOnce() -> Vec<T>) -> Arc<Vec<T>> {
        let mut kept = self.0.lock();
        if let Some(kept) = kept.as_ref().filter(|kept| kept.generations == generations) {
            return kept.of.clone();
        }
        let of = Arc::new(compile());
        *kept = Some(Compiled {
            generations,
            of: of.clone(),
        });
        of
    }
}

/// All webhooks and policies there are.
#[derive(Default)]
pub struct Configured {
    mutating_webhooks: Kept<Webhook>,
    validating_webhooks: Kept<Webhook>,
    mutating_policies: Kept<Policy>,
    validating_policies: Kept<Policy>,
    /// By plugin.
    directories: Arc<BTreeMap<String, Directory>>,
    ignores_api: bool,
    /// Those from files alone, if there are directories.
    from_files: Option<Box<Self>>,
}

impl Configured {
    /// # Errors
    /// A directory is unreadable or holds an invalid manifest.
    pub(crate) fn with_manifests(paths: &ManifestDirectories) -> anyhow::Result<Self> {
        let mut directories = BTreeMap::new();
        for (plugin, path) in paths {
            let directory = Directory::open(plugin, path)
                .with_context(|| format!("{plugin}: staticManifestsDir {}", path.display()))?;
            directories.insert(plugin.clone(), directory);
        }
        let directories = Arc::new(directories);
        let from_files = Self {
            directories: directories.clone(),
            ignores_api: true,
            ..Self::default()
        };
        Ok(Self {
            from_files: (!paths.is_empty()).then(|| Box::new(from_files)),
            directories,
            ..Self::default()
        })
    }

    /// The sources of the policies and of the webhooks that may see a request: none for reviews, and only files for the
    /// kinds that are exempt.
    pub(super) fn for_request(&self, attributes: &AdmissionAttributes<'_>) -> [Option<&Self>; 2] {
        [is_exempt_from_policies(attributes), is_exempt(attributes)].map(|is_exempt| match is_exempt {
            true => self.from_files.as_deref(),
            false => (!is_review(attributes)).then_some(self),
        })
    }

    pub fn mutating_webhooks(&self, reader: &dyn ObjectReader) -> Arc<Vec<Webhook>> {
        self.compiled(
            &self.mutating_webhooks,
            MUTATING_WEBHOOK,
            &[MUTATING_WEBHOOKS],
            reader,
            webhooks,
        )
    }

    pub fn validating_webhooks(&self, reader: &dyn ObjectReader) -> Arc<Vec<Webhook>> {
        self.compiled(
            &self.validating_webhooks,
            VALIDATING_WEBHOOK,
            &[VALIDATING_WEBHOOKS],
            reader,
            webhooks,
        )
    }

    pub fn mutating_policies(&self, reader: &dyn ObjectReader) -> Arc<Vec<Policy>> {
        let resources = [MUTATING_POLICIES, MUTATING_BINDINGS];
        self.compiled(
            &self.mutating_policies,
            MUTATING_POLICY,
            &resources,
            reader,
            policies,
        )
    }

    pub fn validating_policies(&self, reader: &dyn ObjectReader) -> Arc<Vec<Policy>> {
        let resources = [VALIDATING_POLICIES, VALIDATING_BINDINGS];
        self.compiled(
            &self.validating_policies,
            VALIDATING_POLICY,
            &resources,
            reader,
            policies,
        )
    }

    fn compiled<T>(
        &self,
        kept: &Kept<T>,
        plugin: &str,
        resources: &[GroupResource],
        reader: &dyn ObjectReader,
        compile: fn(Vec<Arc<Value>>) -> Vec<T>,
    ) -> Arc<Vec<T>> {
        let files = self.directories.get(plugin).map(Directory::current);
        let resources = if self.ignores_api { &[][..] } else { resources };
        let generation = |index: usize| {
            resources
                .get(index)
                .map_or(0, |resource| reader.generation(resource))
        };
        let generations = [
            generation(0),
            generation(1),
            files.as_ref().map_or(0, |files| files.generation),
        ];
        kept.get(generations, || {
            let mut all = files.map_or_else(Vec::new, |files| compile(files.objects.clone()));
            let stored = resources.iter().flat_map(|resource| reader.list(resource, None));
            all.extend(compile(stored.collect()));
            all
        })
    }
}

fn webhooks(configurations: Vec<Arc<Value>>) -> Vec<Webhook> {
    webhook::webhooks(&configurations)
}

fn policies(objects: Vec<Arc<Value>>) -> Vec<Policy> {
    let (bindings, policies): (Vec<_>, Vec<_>) = objects
        .into_iter()
        .partition(|object| meta::kind(object).ends_with("Binding"));
    policy::policies(&policies, &bindings)
}
