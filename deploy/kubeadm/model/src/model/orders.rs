//! Orders: what an administrator of a control node asks one node to do, and the node's receipt.
//!
//! A node publishes a ticket, which is a public key for one use. An order names the ticket, is encrypted for it and is
//! signed with the CA's key. Accepting it replaces the ticket, so no order can be replayed.
//! Different releases exchange these types: add only optional fields.

use std::net::SocketAddr;
use std::time::Duration;

use k8s_openapi::ByteString;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::io::age::Recipient;
use crate::io::text::{printable, word};
use crate::model::configuration::Period;
use crate::model::rotation::{Phase, Progress, Rotation};

/// The Node annotation that holds a signed order.
pub const ANNOTATION: &str = "keelson.io/order";
/// Where a control node's agent serves packages while it has any.
pub const PORT: u16 = 10268;
/// How long the order for a node that is down stays valid, and its package available.
pub const CATCH_UP_LIFETIME: Duration = Duration::from_secs(30 * 24 * 3600);
const ERROR_BYTES_MAX: usize = 600;

#[derive(Clone, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Order {
    pub node: String,
    pub ticket: Recipient,
    /// In Unix time.
    pub expires_s: i64,
    pub package: Option<Package>,
    /// An [`Action`], encrypted for the ticket.
    pub action: ByteString,
}

#[derive(Clone, Deserialize, Serialize)]
pub enum Action {
    Upgrade(Upgrade),
    Maintain(Maintenance),
    Rotate(RotationStep),
    Adopt(crate::model::adoption::Step),
}

#[derive(Clone, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct RotationStep {
    pub public: Rotation,
    /// The whole rotation, for control nodes. It is sealed, because tickets come from the API and may be false.
    pub sealed: Option<ByteString>,
    /// The node that runs the command keeps the old keys until all others have finished.
    pub is_coordinator: bool,
}

#[derive(Clone, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Maintenance {
    /// The text of a script.
    pub hook: Option<String>,
    pub hook_timeout: Period,
    pub reboot: bool,
    /// Set for the node that runs the command, which its reboot ends.
    pub uncordon: bool,
}

/// Settings stay untyped, because the package may know fields that this release does not.
#[derive(Clone, Default, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Upgrade {
    /// The cluster's settings, which replace those in the API.
    pub cluster: Value,
    /// Set for the first node, which applies these documents and updates the cluster-wide objects.
    pub documents: Option<Vec<Value>>,
    pub health_timeout: Option<Period>,
}

#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub struct Package {
    pub sha256: String,
    pub bytes: u64,
    pub platform: Platform,
    pub server: SocketAddr,
}

/// The kind of package that fits a node.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize)]
pub struct Platform {
    /// ELF's number for the architecture.
    pub machine: u16,
    pub format: Format,
}

#[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize)]
pub enum Format {
    Deb,
    Tarball,
    Rpm,
}

impl std::fmt::Display for Platform {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let format = match self.format {
            Format::Deb => "Debian package",
            Format::Tarball => "tarball",
            Format::Rpm => "package in RPM format",
        };
        match self.machine {
            62 => write!(f, "{format} for amd64"),
            183 => write!(f, "{format} for arm64"),
            other => write!(f, "{format} for ELF machine {other}"),
        }
    }
}

/// The part of a node's report that concerns orders.
#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub struct Receipt {
    pub ticket: Recipient,
    pub platform: Platform,
    #[serde(flatten)]
    pub history: History,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct History {
    /// The ID of the order that was accepted last.
    pub accepted: Option<String>,
    pub running: bool,
    /// Why that order failed.
    pub error: Option<String>,
    /// The ID of a later order that was refused, and the reason.
    pub refused: Option<(String, String)>,
    /// The last phase of a key rotation that the node has completed.
    pub rotation: Option<Progress>,
}

impl Receipt {
    /// Escapes and shortens the texts, which the node chooses.
    pub fn sanitized(mut self) -> Self {
        let history = &mut self.history;
        history.accepted = history.accepted.as_deref().map(word);
        history.error = history
            .error
            .as_ref()
            .map(|error| printable(error, ERROR_BYTES_MAX));
        history.refused = history
            .refused
            .as_ref()
            .map(|(id, reason)| (word(id), printable(reason, ERROR_BYTES_MAX)));
        self
    }
}

impl History {
    pub fn has_accepted(&self, id: &str) -> bool {
        self.accepted.as_deref() == Some(id)
    }

    pub fn has_answered(&self, id: &str) -> bool {
        self.has_accepted(id) || self.refusal_of(id).is_some()
    }

    pub fn refusal_of(&self, id: &str) -> Option<&str> {
        self.refused
            .as_ref()
            .filter(|(refused, _)| refused == id)
            .map(|(_, reason)| reason.as_str())
    }

    /// What `kubeadm status` says about the node's orders.
    pub fn notice(&self) -> Option<String> {
        let mut parts = Vec::from_iter(self.running.then(|| "a rollout is changing this node".to_owned()));
        parts.extend(
            self.refused
                .iter()
                .map(|(_, reason)| format!("it refused an order: {reason}")),
        );
        parts.extend(
            self.error
                .iter()
                .map(|error| format!("its last rollout failed: {error}")),
        );
        if let Some(Progress { phase, .. }) = self.rotation.filter(|done| done.phase != Phase::Distrust) {
            parts.push(format!(
                "'kubeadm certs rotate-ca' is unfinished after the phase {phase}"
            ));
        }
        (!parts.is_empty()).then(|| parts.join("; "))
    }
}
