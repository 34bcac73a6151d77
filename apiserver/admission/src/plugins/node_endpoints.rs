//! NodeEndpointRestriction: a worker's DNS and ingress publish only addresses that their Node reports.
//!
//! An admission policy would need Nodes as its parameter, which every extension API server must then be able to watch.

use std::collections::HashSet;

use keelson_machinery::{GroupResource, ObjectReader, Status};
use serde_json::Value;

use crate::value::items;
use crate::{Admission, AdmissionAttributes, Operation};

pub(crate) const NAME: &str = "NodeEndpointRestriction";
const NODES: GroupResource = GroupResource::new("", "nodes");
/// What precedes the node's name in a worker's identity, and the program that has it.
const PUBLISHERS: [(&str, &str); 2] = [
    ("keelson:cluster-dns:", "cluster-dns"),
    ("keelson:ingress:", "keelson-ingress"),
];

pub(crate) struct NodeEndpointRestriction;

/// The program and the node of a worker's identity.
fn publisher(user: &str) -> Option<(&'static str, &str)> {
    PUBLISHERS
        .iter()
        .find_map(|(prefix, program)| Some((*program, user.strip_prefix(prefix)?)))
}

impl Admission for NodeEndpointRestriction {
    fn name(&self) -> &'static str {
        NAME
    }

    fn handles(&self, a: &AdmissionAttributes<'_>) -> bool {
        matches!(a.operation, Operation::Create | Operation::Update)
            && a.is("discovery.k8s.io", "endpointslices")
    }

    fn validate(
        &self,
        a: &AdmissionAttributes<'_>,
        slice: &Value,
        reader: &dyn ObjectReader,
    ) -> Result<(), Status> {
        let Some((program, node)) = publisher(&a.user.name) else {
            return Ok(());
        };
        let node = reader
            .get_members(&NODES, None, node, &[("status", "addresses")])
            .unwrap_or_default();
        let reported: HashSet<&Value> = items(&node["status"]["addresses"])
            .map(|own| &own["address"])
            .collect();
        let mut addresses = items(&slice["endpoints"]).flat_map(|endpoint| items(&endpoint["addresses"]));
        match addresses.all(|address| reported.contains(address)) {
            true => Ok(()),
            false => Err(a.forbidden(
                slice,
                &format!("{program} may only publish an address that its Node reports"),
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use keelson_auth::UserInfo;
    use serde_json::json;

    use super::*;
    use crate::testing::Case;

    #[test]
    fn confines_workers_to_the_addresses_of_their_node() {
        let node = |name: &str, address: &str| {
            let status = json!({"addresses": [{"address": address}]});
            json!({"kind": "nodes", "metadata": {"name": name}, "status": status})
        };
        let nodes = [node("one", "192.0.2.1"), node("two", "192.0.2.2")];
        for (user, addresses, is_admitted) in [
            ("keelson:cluster-dns:one", vec!["192.0.2.1"], true),
            ("keelson:cluster-dns:one", vec!["192.0.2.2"], false),
            ("keelson:ingress:one", vec!["192.0.2.1", "192.0.2.2"], false),
            ("keelson:ingress:gone", vec!["192.0.2.1"], false),
            ("keelson:ingress", vec!["192.0.2.2"], true),
        ] {
            let slice = json!({"metadata": {"name": "s"}, "endpoints": [{"addresses": addresses}]});
            let resource = ("discovery.k8s.io", "EndpointSlice", "endpointslices");
            let mut case = Case::new(Operation::Update, resource, slice);
            case.user = UserInfo::new(user, &[]);
            let done = case.run(&NodeEndpointRestriction, &nodes);
            assert_eq!(done.message().is_empty(), is_admitted, "{user} {addresses:?}");
        }
    }
}
