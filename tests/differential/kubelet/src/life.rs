//! The life of one pod: its objects, how its containers behave, and what happens to it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "camelCase")]
pub enum Runtime {
    Scripted,
    Containerd,
}

/// Each life has its own namespace.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct Life {
    pub number: u16,
    pub features: Vec<String>,
    pub pod: Value,
    /// Created before the pod.
    pub objects: Vec<Value>,
    /// Shell commands that prepare the life's directory on the host.
    pub prepare: Vec<String>,
    /// Whether some container cannot start, at least until the objects in `late` exist.
    pub blocked: bool,
    /// Created in the first step.
    pub late: Vec<Value>,
    pub behaviours: BTreeMap<String, Behaviour>,
    /// Calls that fail the first time, such as `RunPodSandbox` or `CreateContainer app`.
    pub faults: Vec<String>,
    /// The name of the TLS setup of the pod's ports; without one they speak plain HTTP only.
    pub tls: Option<String>,
    pub steps: Vec<Action>,
    /// Query strings of log requests.
    pub log_queries: Vec<String>,
    /// The DeleteOptions that end the life.
    pub deletion: Value,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub struct Behaviour {
    /// The exit codes of the first instances, which end by themselves.
    pub exits: Vec<i32>,
    /// The exit code after SIGTERM; 137 if the signal is ignored.
    pub on_term: i32,
    /// Written to the termination message file.
    pub message: String,
    /// Written to the mount `/files` before an exit.
    pub files: BTreeMap<String, String>,
    /// Hooks that fail in the first instance.
    pub failing: Vec<Handler>,
    /// Raw HTTP responses by handler. `{pad N}` stands for N letters.
    pub replies: BTreeMap<Handler, String>,
    /// Log records without their time, for the scripted runtime.
    pub log: Vec<String>,
}

/// A probe or a hook.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Handler {
    Readiness,
    Liveness,
    Startup,
    PostStart,
    PreStop,
}

pub const HANDLERS: [Handler; 5] = [
    Handler::Readiness,
    Handler::Liveness,
    Handler::Startup,
    Handler::PostStart,
    Handler::PreStop,
];

/// The names that containers can have. The position determines their ports.
pub const CONTAINERS: [&str; 6] = ["app", "second", "sidecar", "proxy", "init", "setup"];

/// Whether this is an init container that must exit before the next one starts.
pub(crate) fn is_plain_init(name: &str) -> bool {
    matches!(name, "init" | "setup")
}

pub fn port(container: usize, handler: Handler) -> u16 {
    8000 + 10 * container as u16 + handler as u16
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "camelCase", deny_unknown_fields)]
pub enum Action {
    Nothing,
    Exit {
        container: String,
        code: i32,
    },
    /// Makes a probe of the running instance fail, or pass again.
    Toggle {
        container: String,
        probe: Handler,
    },
    KillSandbox,
    /// A strategic merge patch of the pod.
    Patch {
        #[serde(default)]
        subresource: String,
        body: Value,
    },
    /// A merge patch of another object, or its deletion.
    Edit {
        path: String,
        body: Option<Value>,
    },
    CreateLate,
}

impl Life {
    pub fn namespace(&self) -> String {
        format!("life-{}", self.number)
    }

    pub fn pod_path(&self) -> String {
        let name = self.pod["metadata"]["name"].as_str().unwrap_or_default();
        format!("/api/v1/namespaces/{}/pods/{name}", self.namespace())
    }

    pub fn behaviour(&self, container: &str) -> Behaviour {
        self.behaviours.get(container).cloned().unwrap_or_default()
    }
}

/// The life that a namespace, or a name that starts with it, belongs to.
pub fn number_in(text: &str) -> Option<u16> {
    let rest = text.split_once("life-")?.1;
    rest.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
}

/// A local address of the test host, whose last two bytes name the life.
pub fn address(number: u16, sandbox_attempt: u32) -> String {
    let [high, low] = (number + 1).to_be_bytes();
    format!("10.{}.{high}.{low}", 80 + sandbox_attempt.min(15))
}

/// Replaces each `{pad N}` by N letters.
pub fn padded(text: &str) -> String {
    let mut parts = text.split("{pad ");
    let mut out = parts.next().unwrap_or_default().to_owned();
    for (count, rest) in parts.filter_map(|part| part.split_once('}')) {
        out += &"x".repeat(count.parse().unwrap_or(0));
        out += rest;
    }
    out
}

/// The items of a JSON array; none for any other value.
pub fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// The text of a JSON string; empty for any other value.
pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
