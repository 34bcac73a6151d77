//! Metrics of the cluster IP and node port repair loops.

use keelson_base::metrics::Registry;
use keelson_base::series::Family;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ErrorLabels {
    r#type: &'static str,
}

/// What is repaired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Repaired {
    /// Cluster IPs.
    Addresses,
    /// Node ports.
    Ports,
}

/// Findings and failures of one repair.
#[derive(Default)]
struct Counts {
    errors: Family<ErrorLabels, Counter>,
    failures: Counter,
}

/// Both repairs.
pub struct Repairs {
    addresses: Counts,
    ports: Counts,
}

impl Repairs {
    pub fn new(registry: &Registry) -> Self {
        let repairs = Self {
            addresses: Counts::default(),
            ports: Counts::default(),
        };
        registry.register(
            "apiserver_clusterip_repair_ip_errors",
            "Number of errors detected on clusterips by the repair loop broken down by type of error: leak, \
             repair, full, outOfRange, duplicate, unknown, invalid",
            repairs.addresses.errors.clone(),
        );
        registry.register(
            "apiserver_clusterip_repair_reconcile_errors",
            "Number of reconciliation failures on the clusterip repair reconcile loop",
            repairs.addresses.failures.clone(),
        );
        registry.register(
            "apiserver_nodeport_repair_port_errors",
            "Number of errors detected on ports by the repair loop broken down by type of error: leak, \
             repair, full, outOfRange, duplicate, unknown",
            repairs.ports.errors.clone(),
        );
        registry.register(
            "apiserver_nodeport_repair_reconcile_errors",
            "Number of reconciliation failures on the nodeport repair reconcile loop",
            repairs.ports.failures.clone(),
        );
        repairs
    }

    fn of(&self, what: Repaired) -> &Counts {
        match what {
            Repaired::Addresses => &self.addresses,
            Repaired::Ports => &self.ports,
        }
    }

    /// Something was wrong; `error` as upstream names it.
    pub fn found(&self, what: Repaired, error: &'static str) {
        let labels = ErrorLabels { r#type: error };
        self.of(what).errors.get_or_create(&labels).inc();
    }

    /// A pass could not be finished.
    pub fn failed(&self, what: Repaired) {
        self.of(what).failures.inc();
    }
}
