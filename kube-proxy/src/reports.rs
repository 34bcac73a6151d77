//! Logs problems, and reports them in Events about the Node or a Service.

use std::collections::BTreeMap;
use std::net::IpAddr;

use k8s_openapi::api::core::v1::ObjectReference;
use keelson_client::{EventType, Recorder};
use keelson_rules::node_balancer::{Port, REFUSAL_REASON};
use tokio::time::Instant;

use crate::host_ports::Holder;
use crate::limits::{
    ADDRESSES_MAX, NAMESPACE_ENTRIES_MAX, NAMESPACE_SLICE_BYTES_MAX, REPORT_INTERVAL, SERVICE_ENTRIES_MAX,
    SLICE_BYTES_MAX,
};
use crate::model::ServiceName;
use crate::shares::Size;

pub(crate) struct Reports {
    recorder: Recorder,
    node: String,
    /// When each lasting problem was last reported, by its reason and its Service.
    reported: BTreeMap<(&'static str, Option<ServiceName>), Instant>,
}

impl Reports {
    pub(crate) fn new(recorder: Recorder, node: String) -> Self {
        Self {
            recorder,
            node,
            reported: BTreeMap::new(),
        }
    }

    pub(crate) fn restoring_rules(&self) {
        let message = "Restoring the rules of Services, which another program removed or changed";
        self.on_node("ServiceRulesRestored", message.to_owned());
    }

    /// For a failure of the node that is tried again and again.
    pub(crate) fn failure(&mut self, reason: &'static str, error: &anyhow::Error) {
        if self.is_due(reason, None) {
            tracing::warn!("{error:#}");
            self.on_node(reason, format!("{error:#}"));
        }
    }

    /// Like [`Self::failure`], without an Event.
    pub(crate) fn log(&mut self, kind: &'static str, error: &anyhow::Error) {
        if self.is_due(kind, None) {
            tracing::warn!("{error:#}");
        }
    }

    pub(crate) fn closed_port(&mut self, name: &ServiceName, uid: Option<&String>, error: &anyhow::Error) {
        const REASON: &str = "FailedToStartServiceHealthcheck";
        if self.is_due(REASON, Some(name)) {
            let message = format!(
                "node {} failed to start healthcheck \"{name}\": {error:#}",
                self.node
            );
            self.on_service(name, uid, REASON, message);
        }
    }

    pub(crate) fn denied(&self, name: &ServiceName, uid: Option<&String>, ip: IpAddr) {
        let message = format!(
            "Address {ip} is ignored: it is a cluster IP, or the load balancer address of another namespace"
        );
        self.on_service(name, uid, "AddressConflict", message);
    }

    /// The service controller reads the ports in this Event, and leaves the node out of the Service's status.
    pub(crate) fn refused_ports(
        &self,
        name: &ServiceName,
        uid: Option<&String>,
        ports: &BTreeMap<Port, Holder>,
    ) {
        let ports = Vec::from_iter(ports.iter().map(|(port, holder)| format!("{port} ({holder})")));
        let message = format!("Node {} does not serve {}", self.node, ports.join(", "));
        self.on_service(name, uid, REFUSAL_REASON, message);
    }

    pub(crate) fn reduced(&mut self, name: &ServiceName, uid: Option<&String>, size: Size) {
        const REASON: &str = "ServiceLimitExceeded";
        if self.is_due(REASON, Some(name)) {
            let message = format!(
                "Only {} ports, {} external addresses and {} endpoints of each port are served: the limits are \
                 {ADDRESSES_MAX} addresses and {SERVICE_ENTRIES_MAX} entries in a node's rules for a Service, and \
                 {NAMESPACE_ENTRIES_MAX} entries for a namespace",
                size.ports, size.addresses, size.endpoints
            );
            self.on_service(name, uid, REASON, message);
        }
    }

    pub(crate) fn cut(&mut self, name: &ServiceName, uid: &String) {
        const REASON: &str = "EndpointSliceLimitExceeded";
        if self.is_due(REASON, Some(name)) {
            let message = format!(
                "Some endpoints are not served: a node keeps {} MiB for an EndpointSlice, and {} MiB for \
                 those of a namespace",
                SLICE_BYTES_MAX >> 20,
                NAMESPACE_SLICE_BYTES_MAX >> 20
            );
            self.on_service(name, Some(uid), REASON, message);
        }
    }

    fn is_due(&mut self, reason: &'static str, service: Option<&ServiceName>) -> bool {
        self.reported.retain(|_, at| at.elapsed() < REPORT_INTERVAL);
        let key = (reason, service.cloned());
        !self.reported.contains_key(&key) && self.reported.insert(key, Instant::now()).is_none()
    }

    fn on_node(&self, reason: &str, message: String) {
        // As for the kubelet's events, the name stands in for the UID.
        let node = ObjectReference {
            uid: Some(self.node.clone()),
            ..reference("Node", &self.node)
        };
        self.recorder.event_on(node, EventType::Warning, reason, message);
    }

    fn on_service(&self, name: &ServiceName, uid: Option<&String>, reason: &str, message: String) {
        tracing::warn!(service = %name, "{message}");
        let service = ObjectReference {
            namespace: Some(name.namespace.clone()),
            uid: uid.cloned(),
            ..reference("Service", &name.name)
        };
        self.recorder
            .event_on(service, EventType::Warning, reason, message);
    }
}

fn reference(kind: &str, name: &str) -> ObjectReference {
    ObjectReference {
        api_version: Some("v1".to_owned()),
        kind: Some(kind.to_owned()),
        name: Some(name.to_owned()),
        ..ObjectReference::default()
    }
}
