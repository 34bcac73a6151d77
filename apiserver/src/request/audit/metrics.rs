//! Counters of generated and lost audit events.

use keelson_base::metrics::Registry;
use keelson_base::series::Family;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;

use crate::request::audit::policy::Level;

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct LevelLabels {
    level: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct PluginLabels {
    plugin: &'static str,
}

/// Events of the audit log; clones share them.
#[derive(Clone, Debug, Default)]
pub struct Audits {
    events: Counter,
    levels: Family<LevelLabels, Counter>,
    errors: Family<PluginLabels, Counter>,
}

impl Audits {
    pub fn new(registry: &Registry) -> Self {
        let audits = Self::default();
        registry.register(
            "apiserver_audit_event",
            "Counter of audit events generated and sent to the audit backend.",
            audits.events.clone(),
        );
        registry.register(
            "apiserver_audit_level",
            "Counter of policy levels for audit events (1 per request).",
            audits.levels.clone(),
        );
        registry.register(
            "apiserver_audit_error",
            "Counter of audit events that failed to be audited properly. Plugin identifies the plugin \
             affected by the error.",
            audits.errors.clone(),
        );
        audits
    }

    /// An event is on its way.
    pub fn logged(&self) {
        self.events.inc();
    }

    /// The policy has decided on a request.
    pub fn decided(&self, level: Level) {
        let level = match level {
            Level::None => "None",
            Level::Metadata => "Metadata",
            Level::Request => "Request",
            Level::RequestResponse => "RequestResponse",
        };
        self.levels.get_or_create(&LevelLabels { level }).inc();
    }

    /// Counts events that a backend has lost.
    pub fn lost(&self, plugin: &'static str) -> Counter {
        self.errors.get_or_create(&PluginLabels { plugin })
    }
}
