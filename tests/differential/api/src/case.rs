//! What generators produce: requests, grouped into cases and suites.

use serde::{Deserialize, Serialize};

use crate::compare::Difference;

pub const JSON: &str = "application/json";
pub const YAML: &str = "application/yaml";
pub const JSON_PATCH: &str = "application/json-patch+json";
pub const MERGE_PATCH: &str = "application/merge-patch+json";
pub const STRATEGIC_PATCH: &str = "application/strategic-merge-patch+json";
pub const APPLY: &str = "application/apply-patch+yaml";
/// The method of a request that goes to the store. Its path is the key.
pub const STORE: &str = "STORE";
const TABLE: &str = "application/json;as=Table;v=v1;g=meta.k8s.io";

/// Cases that share stored objects. Suites run one after another.
#[derive(Default, Deserialize, Serialize)]
pub struct Suite {
    pub name: String,
    /// Sent first and compared. Upstream must accept each one.
    pub setup: Vec<Request>,
    /// Run concurrently, so they use dry runs or objects of their own.
    pub cases: Vec<Case>,
    /// Sent last and not compared.
    pub teardown: Vec<Request>,
}

/// Requests sent in order. A case ends at its first unexplained difference.
#[derive(Deserialize, Serialize)]
pub struct Case {
    pub name: String,
    pub requests: Vec<Request>,
    /// Filled in for the report.
    pub differences: Vec<Difference>,
}

impl Case {
    pub fn new(name: impl Into<String>, requests: Vec<Request>) -> Self {
        Self {
            name: name.into(),
            requests,
            differences: Vec::new(),
        }
    }
}

#[derive(Clone, Deserialize, Serialize)]
pub struct Request {
    pub method: String,
    pub path: String,
    pub content_type: String,
    pub accept: String,
    pub body: String,
    /// Repeated until it succeeds, and not compared.
    pub wait: bool,
}

impl Request {
    pub fn new(method: &str, path: &str, content_type: &str, body: impl ToString) -> Self {
        Self {
            method: method.to_owned(),
            path: path.to_owned(),
            content_type: content_type.to_owned(),
            accept: JSON.to_owned(),
            body: body.to_string(),
            wait: false,
        }
    }

    pub fn get(path: &str) -> Self {
        Self::new("GET", path, JSON, "")
    }

    /// Waits until a GET of `path` succeeds.
    pub fn wait_for(path: &str) -> Self {
        Self {
            wait: true,
            ..Self::get(path)
        }
    }

    /// Writes an object to the store as upstream's JSON encoder does, which ends with a line break.
    pub fn store(key: &str, object: &serde_json::Value) -> Self {
        Self {
            wait: true,
            ..Self::new(STORE, key, JSON, format!("{object}\n"))
        }
    }

    pub fn post(path: &str, body: impl ToString) -> Self {
        Self::new("POST", path, JSON, body)
    }

    pub fn patch(path: &str, content_type: &str, body: impl ToString) -> Self {
        Self::new("PATCH", path, content_type, body)
    }

    pub fn delete(path: &str) -> Self {
        Self::new("DELETE", path, JSON, "")
    }

    /// Adds `name=value` to the query.
    pub fn query(mut self, parameter: &str) -> Self {
        self.path.push(if self.path.contains('?') { '&' } else { '?' });
        self.path.push_str(parameter);
        self
    }

    pub fn dry_run(self) -> Self {
        self.query("dryRun=All")
    }

    /// Asks for the row that `kubectl get` would print.
    pub fn table(self) -> Self {
        Self {
            accept: TABLE.to_owned(),
            ..self
        }
        .query("includeObject=None")
    }
}
