//! Roles and bindings compiled for lookup: bindings by subject, each with its role's rules at hand.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;

use keelson_machinery::ObjectReader;
use serde_json::Value;

use super::rule::Rule;
use super::{CLUSTER_ROLE_BINDINGS, CLUSTER_ROLES, ROLE_BINDINGS, ROLES};
use crate::user::{UserInfo, service_account_user};

/// The rules of a larger role are not repeated for each binding. Those of `admin` are smaller.
const SMALL_ROLE_BYTES_MAX: usize = 64 << 10;
/// Each subject of a binding has a copy of the error that names a missing role.
const SHOWN_NAME_BYTES_MAX: usize = 253;

/// What one binding gives one subject.
#[derive(Clone, Debug)]
pub struct Grant {
    /// Shown in the reason: `ClusterRoleBinding "x" of ClusterRole "y" to `.
    pub(super) binding: Arc<str>,
    /// `Group "z"`.
    subject: String,
    /// The role's rules, or why there are none.
    pub rules: Result<Arc<[Rule]>, String>,
    pub(super) is_large: bool,
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.binding, self.subject)
    }
}

/// Grants by the user name (service accounts by theirs) and by the group they are for.
#[derive(Debug, Default)]
struct Scope {
    users: HashMap<String, Vec<Grant>>,
    groups: HashMap<String, Vec<Grant>>,
}

impl Scope {
    fn visit<'a, T>(&'a self, user: &UserInfo, visit: &mut impl FnMut(&'a Grant) -> Option<T>) -> Option<T> {
        let by_name = self.users.get(&user.name).into_iter().flatten();
        let by_group = user
            .groups
            .iter()
            .filter_map(|group| self.groups.get(group))
            .flatten();
        by_name.chain(by_group).find_map(visit)
    }
}

/// All roles and bindings of one moment.
#[derive(Debug, Default)]
pub struct Snapshot {
    cluster: Scope,
    namespaces: HashMap<String, Scope>,
}

impl Snapshot {
    pub fn compile(reader: &dyn ObjectReader) -> Self {
        let bindings = [
            reader.list(&CLUSTER_ROLE_BINDINGS, None),
            reader.list(&ROLE_BINDINGS, None),
        ];
        Self::from_bindings(reader, &bindings[0], &bindings[1])
    }

    /// Only the bindings of one namespace, or only the cluster-wide ones if it is empty.
    pub(super) fn compile_scope(reader: &dyn ObjectReader, namespace: &str) -> Self {
        match namespace {
            "" => Self::from_bindings(reader, &reader.list(&CLUSTER_ROLE_BINDINGS, None), &[]),
            _ => Self::from_bindings(reader, &[], &reader.list(&ROLE_BINDINGS, Some(namespace))),
        }
    }

    fn from_bindings(reader: &dyn ObjectReader, cluster: &[Arc<Value>], namespaced: &[Arc<Value>]) -> Self {
        let mut roles = Roles {
            reader,
            compiled: HashMap::new(),
        };
        let mut snapshot = Self::default();
        for binding in cluster {
            snapshot.cluster.add(binding, "", &mut roles);
        }
        for binding in namespaced {
            let namespace = binding["metadata"]["namespace"].as_str().unwrap_or("");
            let scope = snapshot.namespaces.entry(namespace.to_owned()).or_default();
            scope.add(binding, namespace, &mut roles);
        }
        snapshot
    }

    pub(super) fn is_empty(&self) -> bool {
        self.namespaces.is_empty() && self.cluster.users.is_empty() && self.cluster.groups.is_empty()
    }

    /// Calls `visit` for what the user holds cluster-wide and in the namespace (where one is given) until it answers.
    pub fn visit<'a, T>(
        &'a self,
        user: &UserInfo,
        namespace: &str,
        mut visit: impl FnMut(&'a Grant) -> Option<T>,
    ) -> Option<T> {
        if let Some(answer) = self.cluster.visit(user, &mut visit) {
            return Some(answer);
        }
        if namespace.is_empty() {
            return None;
        }
        self.namespaces.get(namespace)?.visit(user, &mut visit)
    }
}

/// Compiles each referenced role once.
struct Roles<'a> {
    reader: &'a dyn ObjectReader,
    compiled: HashMap<(Option<String>, String), Role>,
}

/// A role's rules, and whether they are large.
type Role = (Arc<[Rule]>, bool);

impl Roles<'_> {
    fn find(&mut self, kind: &str, name: &str, namespace: &str) -> Result<Role, String> {
        let (resource, namespace) = match kind {
            "Role" => (ROLES, Some(namespace)),
            "ClusterRole" => (CLUSTER_ROLES, None),
            other => return Err(format!("unsupported role reference kind: {other:?}")),
        };
        let key = (namespace.map(str::to_owned), name.to_owned());
        if let Some(rules) = self.compiled.get(&key) {
            return Ok(rules.clone());
        }
        let role = self.reader.get(&resource, namespace, name);
        let role = role.ok_or_else(|| {
            format!(
                "{}.rbac.authorization.k8s.io {:?} not found",
                kind.to_lowercase(),
                &name[..name.floor_char_boundary(SHOWN_NAME_BYTES_MAX)]
            )
        })?;
        let rules: Arc<[Rule]> = Rule::list(&role["rules"]).into();
        let is_large = rules.iter().map(Rule::size).sum::<usize>() > SMALL_ROLE_BYTES_MAX;
        self.compiled.insert(key, (rules.clone(), is_large));
        Ok((rules, is_large))
    }
}

impl Scope {
    /// `namespace` is the binding's own; empty for cluster-wide bindings.
    fn add(&mut self, binding: &Value, namespace: &str, roles: &mut Roles<'_>) {
        let text = |value: &Value| value.as_str().unwrap_or("").to_owned();
        let reference = &binding["roleRef"];
        let (kind, role) = (text(&reference["kind"]), text(&reference["name"]));
        let found = roles.find(&kind, &role, namespace);
        let is_large = matches!(found, Ok((_, true)));
        let rules = found.map(|(rules, _)| rules);
        let name = text(&binding["metadata"]["name"]);
        let described: Arc<str> = match namespace.is_empty() {
            true => format!("ClusterRoleBinding {name:?} of {kind} {role:?} to ").into(),
            false => {
                let name = format!("{name}/{namespace}");
                format!("RoleBinding {name:?} of {kind} {role:?} to ").into()
            }
        };
        for subject in binding["subjects"].as_array().into_iter().flatten() {
            let (kind, name) = (text(&subject["kind"]), text(&subject["name"]));
            let (map, key, shown) = match kind.as_str() {
                "User" => (&mut self.users, name.clone(), name),
                "Group" => (&mut self.groups, name.clone(), name),
                "ServiceAccount" => {
                    let own = match subject["namespace"].as_str() {
                        Some(own) if !own.is_empty() => own,
                        _ if !namespace.is_empty() => namespace,
                        _ => continue,
                    };
                    let user = service_account_user(own, &name);
                    (&mut self.users, user, format!("{name}/{own}"))
                }
                _ => continue,
            };
            let grants = map.entry(key).or_default();
            if grants
                .last()
                .is_some_and(|last| Arc::ptr_eq(&last.binding, &described))
            {
                continue;
            }
            grants.push(Grant {
                binding: described.clone(),
                subject: format!("{kind} {shown:?}"),
                rules: rules.clone(),
                is_large,
            });
        }
    }
}
