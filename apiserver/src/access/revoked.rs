//! The identities of expelled nodes. Their certificates cannot be revoked, so their requests are denied instead.
//!
//! They are the users in ClusterRoleBindings of the ClusterRole [`ROLE`], which upstream's server can store and ignore.

use std::collections::HashSet;

use keelson_auth::authz::rbac::CLUSTER_ROLE_BINDINGS;
use keelson_machinery::ObjectReader;
use parking_lot::RwLock;

const ROLE: &str = "keelson:revoked";
/// Only kubelets and add-ons can be revoked, so that a mistake cannot lock administrators out.
const PREFIXES: [&str; 2] = ["system:node:", "keelson:"];

pub(super) const REASON: &str = "this node was expelled from the cluster";

/// The revoked users, and the generation of the bindings that they were read from.
#[derive(Default)]
pub(super) struct RevokedUsers(RwLock<(Option<u64>, HashSet<String>)>);

impl RevokedUsers {
    pub(super) fn contains(&self, reader: &dyn ObjectReader, user: &str) -> bool {
        if !PREFIXES.iter().any(|prefix| user.starts_with(prefix)) {
            return false;
        }
        let generation = Some(reader.generation(&CLUSTER_ROLE_BINDINGS));
        if let (read_at, users) = &*self.0.read()
            && *read_at == generation
        {
            return users.contains(user);
        }
        let users: HashSet<String> = reader
            .list(&CLUSTER_ROLE_BINDINGS, None)
            .iter()
            .filter(|binding| binding["roleRef"]["name"] == ROLE)
            .flat_map(|binding| binding["subjects"].as_array().into_iter().flatten())
            .filter(|subject| subject["kind"] == "User")
            .filter_map(|subject| subject["name"].as_str().map(str::to_owned))
            .collect();
        let is_revoked = users.contains(user);
        *self.0.write() = (generation, users);
        is_revoked
    }
}
