//! Reads the record of host owners from the ConfigMaps in the add-on's namespace.
//!
//! Each namespace has a ConfigMap of its own, so none can fill another's. It maps each host to the time at which the last
//! Ingress stopped naming it, or to nothing while one does. The summary maps hosts to namespaces, as far as they fit. It is
//! the only record that release 0.2 reads and writes, so after a rollback it is the newer one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::ConfigMap;
use kube::ResourceExt;

pub const SUMMARY: &str = "host-owners";
/// Followed by a namespace.
pub const NAME_PREFIX: &str = "hosts.";
/// On the summary: the namespaces that served unlisted hosts before that was restricted.
pub const HOSTLESS_ANNOTATION: &str = "ingress.keelson.io/hostless-namespaces";

#[derive(Default)]
pub struct Record {
    pub summary: Option<Arc<ConfigMap>>,
    pub by_namespace: BTreeMap<String, Arc<ConfigMap>>,
}

/// The key of a host. ConfigMap keys cannot contain `*`, and hosts cannot contain `_`.
pub fn key(host: &str) -> String {
    host.replace('*', "_")
}

pub(crate) fn host(key: &str) -> String {
    key.replace('_', "*")
}

impl Record {
    pub fn read(config_maps: Vec<Arc<ConfigMap>>) -> Self {
        let mut record = Self::default();
        for map in config_maps {
            let name = map.name_any();
            if let Some(namespace) = name.strip_prefix(NAME_PREFIX) {
                record.by_namespace.insert(namespace.to_owned(), map);
            } else if name == SUMMARY {
                record.summary = Some(map);
            }
        }
        record
    }

    /// `None` until a controller of this release has written the summary.
    pub fn hostless_namespaces(&self) -> Option<BTreeSet<String>> {
        let list = self.summary.as_ref()?.annotations().get(HOSTLESS_ANNOTATION)?;
        Some(list.split_terminator(',').map(str::to_owned).collect())
    }
}
