//! Parses resource requests. Authorization and the handler use the same result.

use std::borrow::Cow;

use http::Uri;
use keelson_machinery::{GroupResource, Status, fields, labels};
use keelson_serving::Attributes;
use kube::api::ObjectMeta;

pub const GROUP: &str = "metrics.k8s.io";
/// The preferred version first. They have the same fields.
pub const VERSIONS: [&str; 2] = ["v1", "v1beta1"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource {
    Nodes,
    Pods,
}

impl Resource {
    pub fn name(self) -> &'static str {
        match self {
            Self::Nodes => "nodes",
            Self::Pods => "pods",
        }
    }

    pub fn kind(self) -> &'static str {
        match self {
            Self::Nodes => "NodeMetrics",
            Self::Pods => "PodMetrics",
        }
    }

    pub fn qualified(self) -> GroupResource {
        GroupResource::new(GROUP, self.name())
    }
}

#[derive(Debug)]
pub struct Route<'a> {
    pub version: &'static str,
    pub resource: Resource,
    pub namespace: Option<&'a str>,
    pub name: Option<&'a str>,
    query: &'a str,
}

impl<'a> Route<'a> {
    pub fn parse(uri: &'a Uri) -> Option<Self> {
        let segments: Vec<&str> = uri.path().trim_matches('/').split('/').collect();
        let (version, rest) = segments.strip_prefix(&["apis", GROUP])?.split_first()?;
        let version = VERSIONS.into_iter().find(|served| served == version)?;
        let (resource, namespace, name) = match *rest {
            ["nodes"] => (Resource::Nodes, None, None),
            ["nodes", name] => (Resource::Nodes, None, Some(name)),
            ["pods"] => (Resource::Pods, None, None),
            ["namespaces", namespace, "pods"] => (Resource::Pods, Some(namespace), None),
            ["namespaces", namespace, "pods", name] => (Resource::Pods, Some(namespace), Some(name)),
            _ => return None,
        };
        Some(Self {
            version,
            resource,
            namespace,
            name,
            query: uri.query().unwrap_or_default(),
        })
    }

    /// A query parameter; empty if it is absent.
    pub fn parameter(&self, name: &str) -> Cow<'a, str> {
        let found = form_urlencoded::parse(self.query.as_bytes()).find(|(key, _)| key == name);
        found.unwrap_or_default().1
    }

    /// What the caller must be authorized for. Only reads are served, whatever the request's method.
    pub fn attributes(&self) -> Attributes {
        let selector = fields::Selector::parse(&self.parameter("fieldSelector")).unwrap_or_default();
        let name = self.name.or(selector.requires_exact_match("metadata.name"));
        Attributes {
            verb: if self.name.is_some() { "get" } else { "list" }.into(),
            group: GROUP.into(),
            version: self.version.into(),
            resource: self.resource.name().into(),
            namespace: self.namespace.unwrap_or_default().to_owned(),
            name: name.unwrap_or_default().to_owned(),
            is_resource: true,
            ..Attributes::default()
        }
    }

    pub fn selection(&self) -> Result<Selection<'a>, Status> {
        let labels =
            labels::Selector::parse(&self.parameter("labelSelector")).map_err(Status::bad_request)?;
        let fields =
            fields::Selector::parse(&self.parameter("fieldSelector")).map_err(Status::bad_request)?;
        let mut named = fields
            .requirements()
            .iter()
            .map(|requirement| requirement.field.as_str());
        if let Some(field) = named.find(|field| !matches!(*field, "metadata.name" | "metadata.namespace")) {
            return Err(Status::bad_request(format!(
                r#"{field:?} is not a known field selector: only "metadata.name", "metadata.namespace""#
            )));
        }
        let name = self.name;
        Ok(Selection { name, labels, fields })
    }
}

/// A request's name, label selector and field selector.
pub struct Selection<'a> {
    name: Option<&'a str>,
    labels: labels::Selector,
    fields: fields::Selector,
}

impl Selection<'_> {
    pub fn matches<'a>(&self, namespace: &str, name: &str, label: impl Fn(&str) -> Option<&'a str>) -> bool {
        self.name.is_none_or(|wanted| wanted == name)
            && self.labels.matches_by(label)
            && self
                .fields
                .matches(|field| Some(if field == "metadata.name" { name } else { namespace }))
    }

    pub fn matches_object(&self, meta: &ObjectMeta) -> bool {
        let (namespace, name) = (meta.namespace.as_deref(), meta.name.as_deref());
        self.matches(namespace.unwrap_or_default(), name.unwrap_or_default(), |key| {
            meta.labels.as_ref()?.get(key).map(String::as_str)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn authorizes_the_namespace_and_name_that_it_serves() {
        let asked = |path: &str| {
            let uri = format!("/apis/{GROUP}/v1beta1/{path}").parse().unwrap();
            let asked = Route::parse(&uri)?.attributes();
            Some(format!(
                "{} {} {}/{}",
                asked.verb, asked.resource, asked.namespace, asked.name
            ))
        };
        assert_eq!(asked("pods").unwrap(), "list pods /");
        assert_eq!(asked("namespaces/a/pods/b").unwrap(), "get pods a/b");
        assert_eq!(
            asked("nodes?fieldSelector=metadata.name%3Db").unwrap(),
            "list nodes /b"
        );
        for unknown in ["pods/b", "namespaces/a/nodes", "nodes/b/status"] {
            assert_eq!(asked(unknown), None);
        }
    }
}
