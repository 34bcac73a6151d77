//! LimitPodHardAntiAffinityTopology (off by default): required anti-affinity may keep other pods off one node only.

use keelson_machinery::{ObjectReader, Status};
use serde_json::Value;

use crate::value::{items, str_of};
use crate::{Admission, AdmissionAttributes, Operation};

const HOSTNAME: &str = "kubernetes.io/hostname";

pub struct LimitPodHardAntiAffinityTopology;

impl Admission for LimitPodHardAntiAffinityTopology {
    fn name(&self) -> &'static str {
        "LimitPodHardAntiAffinityTopology"
    }

    fn handles(&self, a: &AdmissionAttributes<'_>) -> bool {
        matches!(a.operation, Operation::Create | Operation::Update) && a.is("", "pods")
    }

    fn validate(&self, a: &AdmissionAttributes<'_>, pod: &Value, _: &dyn ObjectReader) -> Result<(), Status> {
        let terms = items(
            &pod["spec"]["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"],
        );
        let Some(key) = terms
            .map(|term| str_of(&term["topologyKey"]))
            .find(|key| *key != HOSTNAME)
        else {
            return Ok(());
        };
        let field = "affinity.PodAntiAffinity.RequiredDuringScheduling";
        Err(a.forbidden(
            pod,
            &format!("{field} has TopologyKey {key} but only key {HOSTNAME} is allowed"),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Case;
    use serde_json::json;

    #[test]
    fn allows_only_the_hostname_key() {
        for key in [HOSTNAME, "zone"] {
            let terms = json!({"requiredDuringSchedulingIgnoredDuringExecution": [{"topologyKey": key}]});
            let case = Case::pod(
                Operation::Create,
                json!({"spec": {"affinity": {"podAntiAffinity": terms}}}),
            );
            assert_eq!(
                case.run(&LimitPodHardAntiAffinityTopology, &[])
                    .message()
                    .is_empty(),
                key == HOSTNAME
            );
        }
    }
}
