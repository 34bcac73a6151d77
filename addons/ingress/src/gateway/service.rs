//! The Service of a Gateway. Quota and admission judge it, so a node opens a port only while the Service has it.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Service;
use keelson_machinery::names::is_dns1035_label;
use kube::ResourceExt;

use crate::credentials;
use crate::routing::proxy_ports::is_own;
use crate::routing::quota::Held;

pub fn service_name(gateway: &str) -> String {
    let name = format!("{gateway}-keelson");
    match is_dns1035_label(&name).is_empty() {
        true => name,
        false => format!("gateway-{:016x}-keelson", credentials::version([gateway]) as u64),
    }
}

/// The name, protocol and number of each port that the Gateways' Services of one namespace have.
#[derive(Default, PartialEq)]
pub struct ExposedPorts(BTreeSet<(String, String, i32)>);

impl ExposedPorts {
    pub(super) fn read(services: &Held<Service>) -> Self {
        let mut exposed = BTreeSet::new();
        for service in services.objects.iter().filter(|service| is_own(service.as_ref())) {
            let spec = service
                .spec
                .iter()
                .filter(|spec| spec.type_.as_deref() == Some("LoadBalancer"));
            for port in spec.flat_map(|spec| spec.ports.iter().flatten()) {
                exposed.insert((
                    service.name_any(),
                    port.protocol.clone().unwrap_or_default(),
                    port.port,
                ));
            }
        }
        Self(exposed)
    }

    pub(super) fn contains(&self, gateway: &str, protocol: &str, port: u16) -> bool {
        self.0
            .contains(&(service_name(gateway), protocol.to_owned(), port.into()))
    }
}
