//! Evaluations, exemptions and errors of Pod Security admission.

use keelson_admission::{AdmissionAttributes, Finding, Operation};
use keelson_base::metrics::Registry;
use keelson_base::series::Family;
use keelson_base::version::MINOR;
use prometheus_client::metrics::counter::Counter;

type Labels = Vec<(&'static str, String)>;

/// Clones share their series.
#[derive(Clone, Default)]
pub(super) struct PodSecurity {
    evaluations: Family<Labels, Counter>,
    exemptions: Family<Labels, Counter>,
    errors: Family<Labels, Counter>,
}

impl PodSecurity {
    pub fn new(registry: &Registry) -> Self {
        let metrics = Self::default();
        registry.register(
            "pod_security_evaluations",
            "Policy evaluations, without ignored and exempt requests",
            metrics.evaluations.clone(),
        );
        registry.register(
            "pod_security_exemptions",
            "Exempt requests",
            metrics.exemptions.clone(),
        );
        registry.register(
            "pod_security_errors",
            "Requests in a namespace with invalid Pod Security labels",
            metrics.errors.clone(),
        );
        // The usual series exist from the start, so that their first increase shows in a rate.
        let privileged = Finding::Evaluated {
            mode: "enforce",
            level: "privileged",
            minor: None,
            is_allowed: true,
        };
        for operation in [Operation::Create, Operation::Update] {
            metrics.counter(privileged, operation, "pod", "");
            for resource in ["pod", "controller"] {
                metrics.counter(Finding::Exempt, operation, resource, "");
            }
        }
        metrics
    }

    pub fn record(&self, a: &AdmissionAttributes<'_>, finding: Finding) {
        let resource = if a.is_any("", "pods") { "pod" } else { "controller" };
        self.counter(finding, a.operation, resource, a.subresource).inc();
    }

    fn counter(&self, finding: Finding, operation: Operation, resource: &str, subresource: &str) -> Counter {
        let (family, mut labels) = match finding {
            Finding::Exempt => (&self.exemptions, Vec::new()),
            Finding::InvalidLabels => (&self.errors, vec![("fatal", "false".to_owned())]),
            Finding::Evaluated {
                mode,
                level,
                minor,
                is_allowed,
            } => {
                let decision = if is_allowed { "allow" } else { "deny" };
                let labels = vec![
                    ("decision", decision.to_owned()),
                    ("mode", mode.to_owned()),
                    ("policy_level", level.to_owned()),
                    ("policy_version", version(minor)),
                ];
                (&self.evaluations, labels)
            }
        };
        labels.extend([
            ("request_operation", operation.as_str().to_lowercase()),
            ("resource", resource.to_owned()),
            ("subresource", subresource.to_owned()),
        ]);
        family.get_or_create(&labels)
    }
}

/// Later versions share one value, since namespace labels can name any number.
fn version(minor: Option<u32>) -> String {
    match minor {
        None => "latest".to_owned(),
        Some(minor) if minor > MINOR => "future".to_owned(),
        Some(minor) => format!("v1.{minor}"),
    }
}
