//! Decides whether DNS pods serve the `kube-dns` Service. While they do, this node withdraws its endpoint, because
//! another pod network's policies admit only the pods.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};
use kube::ResourceExt;

const MANAGED_BY: &str = "endpointslice.kubernetes.io/managed-by";
const CONTROLLER: &str = "endpointslice-controller.k8s.io";

#[derive(Default)]
pub(crate) struct Standby {
    /// Without one, nothing keeps the controller's slices current.
    has_selector: bool,
    /// The controller's slices that have a ready endpoint.
    ready: BTreeSet<String>,
}

impl Standby {
    pub(crate) fn is_active(&self) -> bool {
        self.has_selector && !self.ready.is_empty()
    }

    /// Returns whether [`Self::is_active`] has changed.
    pub(crate) fn set_service(&mut self, service: Option<&Service>) -> bool {
        let before = self.is_active();
        let selector = service.and_then(|service| service.spec.as_ref()?.selector.as_ref());
        self.has_selector = selector.is_some_and(|labels| !labels.is_empty());
        self.is_active() != before
    }

    /// Returns whether [`Self::is_active`] has changed.
    pub(crate) fn set_slice(&mut self, name: &str, slice: Option<&EndpointSlice>) -> bool {
        let before = self.is_active();
        if slice.is_some_and(has_ready_pod) {
            self.ready.insert(name.to_owned());
        } else {
            self.ready.remove(name);
        }
        self.is_active() != before
    }
}

fn has_ready_pod(slice: &EndpointSlice) -> bool {
    let mut endpoints = slice.endpoints.iter().flatten();
    slice
        .labels()
        .get(MANAGED_BY)
        .is_some_and(|manager| manager == CONTROLLER)
        && endpoints.any(|endpoint| is_ready(endpoint) && !is_unit_pod(endpoint))
}

fn is_ready(endpoint: &Endpoint) -> bool {
    endpoint.conditions.as_ref().and_then(|state| state.ready) != Some(false)
}

/// The pod that shows a node's own server. A new selector matches it until its kubelet deletes it.
fn is_unit_pod(endpoint: &Endpoint) -> bool {
    let pod = endpoint.target_ref.as_ref().and_then(|pod| pod.name.as_deref());
    let node = pod.and_then(|name| name.strip_prefix("coredns-"));
    node.is_some() && node == endpoint.node_name.as_deref()
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    fn slice(manager: &str, ready: bool) -> EndpointSlice {
        let endpoint = json!({"addresses": ["10.244.0.2"], "conditions": {"ready": ready}});
        let metadata = json!({"labels": {MANAGED_BY: manager}});
        from_value(json!({"metadata": metadata, "addressType": "IPv4", "endpoints": [endpoint]})).unwrap()
    }

    #[test]
    fn stands_by_only_while_the_service_selects_a_ready_pod() {
        let service: Service = from_value(json!({"spec": {"selector": {"k8s-app": "kube-dns"}}})).unwrap();
        let mut standby = Standby::default();
        standby.set_service(Some(&service));
        standby.set_slice("node", Some(&slice("cluster-dns.keelson", true)));
        standby.set_slice("pods", Some(&slice(CONTROLLER, false)));
        assert!(!standby.is_active());
        assert!(standby.set_slice("pods", Some(&slice(CONTROLLER, true))) && standby.is_active());
        assert!(standby.set_service(Some(&Service::default())) && !standby.is_active());
        assert!(standby.set_service(Some(&service)));
        assert!(standby.set_slice("pods", None) && !standby.is_active());
    }

    #[test]
    fn the_pod_of_a_nodes_own_server_does_not_count() {
        for (pod, expected) in [("coredns-one", false), ("coredns-5d78c9869d-x7k2p", true)] {
            let mut found = json!(slice(CONTROLLER, true));
            found["endpoints"][0]["nodeName"] = "one".into();
            found["endpoints"][0]["targetRef"] = json!({"kind": "Pod", "name": pod});
            assert_eq!(has_ready_pod(&from_value(found).unwrap()), expected, "{pod}");
        }
    }
}
