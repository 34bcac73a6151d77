//! Constrained impersonation (KEP-5284): permission to impersonate, limited to certain requests.
//!
//! The requester needs `impersonate-on:MODE:VERB` on the request and `impersonate:MODE` on the identity.

use std::sync::Arc;

use keelson_machinery::{Status, names};

use super::{AUTHENTICATION_GROUP, checks, require};
use crate::authz::{Attributes, Authorizer};
use crate::user::{EXTRA_NODE_NAME, MASTERS, NODE_USER_PREFIX, NODES, UserInfo};

/// Number of groups or extra values from which one wildcard check is tried first.
const WILDCARD_THRESHOLD: usize = 4;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// A service account impersonates the node that its pod runs on.
    AssociatedNode,
    ArbitraryNode,
    ServiceAccount,
    /// Any identity that is neither a node nor a service account.
    UserInfo,
}

fn node_name(user: &UserInfo) -> Option<&str> {
    user.name
        .strip_prefix(NODE_USER_PREFIX)
        .filter(|name| names::is_dns1123_subdomain(name).is_empty())
}

impl Mode {
    /// The modes in which `requester` could become `wanted`, narrowest first.
    pub fn applicable(requester: &UserInfo, wanted: &UserInfo) -> &'static [Self] {
        let is_name_only = wanted.uid.is_empty() && wanted.groups.is_empty() && wanted.extra.is_empty();
        let runs_on = |node: &str| {
            requester.service_account().is_some()
                && requester
                    .extra
                    .get(EXTRA_NODE_NAME)
                    .is_some_and(|names| *names == [node])
        };
        match (node_name(wanted), wanted.service_account()) {
            (None, None) => &[Self::UserInfo],
            _ if !is_name_only => &[],
            (Some(node), _) if runs_on(node) => &[Self::AssociatedNode, Self::ArbitraryNode],
            (Some(_), _) => &[Self::ArbitraryNode],
            (None, Some(_)) => &[Self::ServiceAccount],
        }
    }

    pub fn verb(self) -> &'static str {
        match self {
            Self::AssociatedNode => "impersonate:associated-node",
            Self::ArbitraryNode => "impersonate:arbitrary-node",
            Self::ServiceAccount => "impersonate:serviceaccount",
            Self::UserInfo => "impersonate:user-info",
        }
    }

    /// The user to act as, if this mode permits `request`.
    pub fn authorize(
        self,
        request: &Attributes,
        wanted: &UserInfo,
        authorizer: &dyn Authorizer,
    ) -> Result<UserInfo, Status> {
        let mut request = request.clone();
        if self == Self::AssociatedNode {
            // Without the pod's and node's names, one cached webhook decision serves a whole DaemonSet.
            let extra = &mut Arc::make_mut(&mut request.user).extra;
            let keys = std::mem::take(extra).into_keys().collect();
            extra.insert(
                "authentication.kubernetes.io/associated-node-keys".to_owned(),
                keys,
            );
        }
        request.verb = format!("{}:{}", self.verb().replacen(':', "-on:", 1), request.verb).into();
        require(&request, authorizer)?;
        let mut user = wanted.clone();
        let mut checks = checks(wanted, &request.user);
        for check in &mut checks {
            (check.verb, check.group) = (self.verb().into(), AUTHENTICATION_GROUP.into());
            if let Some(node) = node_name(wanted) {
                check.resource = "nodes".into();
                check.name = if self == Self::AssociatedNode { "*" } else { node }.to_owned();
                user.groups = vec![NODES.to_owned()];
            }
        }
        for same_resource in checks.chunk_by(|a, b| a.resource == b.resource) {
            require_all(same_resource, authorizer)?;
        }
        Ok(user)
    }
}

fn require_all(checks: &[Attributes], authorizer: &dyn Authorizer) -> Result<(), Status> {
    for check in checks {
        if let Some(what) = never_allowed(check) {
            return Err(check.forbidden(&format!("impersonating {what} is not allowed")));
        }
    }
    if checks.len() >= WILDCARD_THRESHOLD {
        let mut wildcard = Attributes {
            name: "*".to_owned(),
            ..checks[0].clone()
        };
        if !wildcard.subresource.is_empty() {
            wildcard.subresource = "*".into();
        }
        if require(&wildcard, authorizer).is_ok() {
            return Ok(());
        }
    }
    checks.iter().try_for_each(|check| require(check, authorizer))
}

fn never_allowed(check: &Attributes) -> Option<&'static str> {
    let key = check.subresource.as_ref();
    match (check.resource.as_ref(), check.name.as_str()) {
        ("groups", "") => Some("the empty string group"),
        ("groups", MASTERS) => Some("the system:masters group"),
        ("userextras", _) if names::is_domain_prefixed_path(key).is_err() => Some("an invalid key in extra"),
        ("userextras", _) if key != key.to_lowercase() => Some("a non-lowercase key in extra"),
        ("userextras", "") => Some("the empty string value in extra"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Decision;

    /// Allows the listed `VERB RESOURCE` pairs.
    struct Allow<'a>(&'a [&'a str]);

    impl Authorizer for Allow<'_> {
        fn authorize(&self, request: &Attributes) -> (Decision, String) {
            let is_listed = self
                .0
                .contains(&format!("{} {}", request.verb, request.resource).as_str());
            (
                if is_listed {
                    Decision::Allow
                } else {
                    Decision::NoOpinion
                },
                String::new(),
            )
        }
    }

    #[test]
    fn needs_permission_for_both_the_request_and_the_identity() {
        let mut agent = UserInfo::new("system:serviceaccount:a:agent", &[]);
        agent
            .extra
            .insert(EXTRA_NODE_NAME.to_owned(), vec!["n1".to_owned()]);
        let request = Attributes {
            user: agent.into(),
            verb: "list".into(),
            resource: "pods".into(),
            is_resource: true,
            ..Attributes::default()
        };
        let users = [
            "impersonate-on:user-info:list pods",
            "impersonate:user-info users",
            "impersonate:user-info groups",
        ];
        let own_node = [
            "impersonate-on:associated-node:list pods",
            "impersonate:associated-node nodes",
        ];
        let accounts = [
            "impersonate-on:serviceaccount:list pods",
            "impersonate:serviceaccount serviceaccounts",
        ];
        for (granted, name, groups, first_group) in [
            (&users[..], "bob", &["dev"][..], Some("dev")),
            (&users[1..], "bob", &[], None),
            (&users[..1], "bob", &[], None),
            (&users[..2], "bob", &["dev"], None),
            (&users, "bob", &["a", "b", "c", MASTERS], None),
            (&users, "system:node:n1", &[NODES], None),
            (&users, "system:serviceaccount:a:b", &[], None),
            (&own_node, "system:node:n1", &[], Some(NODES)),
            (&own_node, "system:node:n2", &[], None),
            (&own_node, "system:node:n1", &["dev"], None),
            (
                &accounts,
                "system:serviceaccount:a:b",
                &[],
                Some("system:serviceaccounts"),
            ),
            (
                &["impersonate users"],
                "system:node:n1",
                &[],
                Some("system:authenticated"),
            ),
        ] {
            let outcome =
                crate::impersonation::authorize(&request, &UserInfo::new(name, groups), &Allow(granted));
            let group = outcome.ok().map(|granted| granted.user.groups[0].clone());
            assert_eq!(group.as_deref(), first_group, "{granted:?} {name} {groups:?}");
        }
    }
}
