//! The table of all plugins, in upstream's order.
//!
//! Rows without a constructor call the network or evaluate CEL. The server runs those between the stages of the
//! [`Chain`](crate::Chain).

pub mod always;
pub mod anti_affinity;
pub mod certificates;
pub mod default_toleration_seconds;
pub mod event_rate_limit;
pub mod external_ips;
pub mod image_policy;
pub mod limit_ranger;
pub mod namespace_auto_provision;
pub mod namespace_exists;
pub mod namespace_lifecycle;
mod node_endpoints;
pub mod node_restriction;
pub mod node_taint;
pub mod owner_references;
pub mod pod_node_selector;
pub mod pod_resize;
pub mod pod_security;
pub mod pod_topology_labels;
pub mod priority;
pub mod resource_quota;
pub mod runtime_class;
pub mod service_account;
pub mod storage;
pub mod tolerations;

use crate::{Admission, Config};

/// The phases in which a plugin runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// Before policies and webhooks.
    Early,
    /// Policies and webhooks.
    Dynamic,
    /// After them: what must see the final object, or count only what will be stored.
    Late,
}

/// Makes a plugin as the flags say.
type Make = fn(&Config) -> Box<dyn Admission>;

/// One row of the table.
pub struct Plugin {
    pub name: &'static str,
    pub default_on: bool,
    pub stage: Stage,
    /// `None`: the server runs it.
    pub make: Option<Make>,
}

const fn on(name: &'static str, make: Make) -> Plugin {
    Plugin {
        name,
        default_on: true,
        stage: Stage::Early,
        make: Some(make),
    }
}

const fn dynamic(name: &'static str) -> Plugin {
    Plugin {
        name,
        default_on: true,
        stage: Stage::Dynamic,
        make: None,
    }
}

const fn off(name: &'static str, make: Make) -> Plugin {
    Plugin {
        name,
        default_on: false,
        stage: Stage::Early,
        make: Some(make),
    }
}

const fn late(plugin: Plugin) -> Plugin {
    Plugin {
        stage: Stage::Late,
        ..plugin
    }
}

pub const IMAGE_POLICY_WEBHOOK: &str = "ImagePolicyWebhook";
pub const MUTATING_POLICY: &str = "MutatingAdmissionPolicy";
pub const MUTATING_WEBHOOK: &str = "MutatingAdmissionWebhook";
pub const VALIDATING_POLICY: &str = "ValidatingAdmissionPolicy";
pub const VALIDATING_WEBHOOK: &str = "ValidatingAdmissionWebhook";

/// Every built-in plugin, in upstream's order.
pub const PLUGINS: &[Plugin] = &[
    off("AlwaysAdmit", |_| Box::new(always::AlwaysAdmit)),
    off("NamespaceAutoProvision", |_| {
        Box::new(namespace_auto_provision::NamespaceAutoProvision)
    }),
    on("NamespaceLifecycle", |_| {
        Box::new(namespace_lifecycle::NamespaceLifecycle)
    }),
    off("NamespaceExists", |_| Box::new(namespace_exists::NamespaceExists)),
    off("LimitPodHardAntiAffinityTopology", |_| {
        Box::new(anti_affinity::LimitPodHardAntiAffinityTopology)
    }),
    on("LimitRanger", |_| Box::new(limit_ranger::LimitRanger)),
    on("ServiceAccount", |_| Box::new(service_account::ServiceAccount)),
    off("NodeRestriction", |_| Box::new(node_restriction::NodeRestriction)),
    on("TaintNodesByCondition", |_| {
        Box::new(node_taint::TaintNodesByCondition)
    }),
    off("AlwaysPullImages", |_| Box::new(always::AlwaysPullImages)),
    on("PodSecurity", |config| {
        Box::new(config.settings.pod_security.clone())
    }),
    off("PodNodeSelector", |config| {
        Box::new(config.settings.pod_node_selector.clone())
    }),
    on("Priority", |_| Box::new(priority::Priority)),
    on("DefaultTolerationSeconds", |config| {
        Box::new(config.settings.default_toleration_seconds.clone())
    }),
    off("PodTolerationRestriction", |config| {
        Box::new(config.settings.pod_toleration_restriction.clone())
    }),
    off("EventRateLimit", |config| {
        Box::new(
            event_rate_limit::EventRateLimit::new(config.event_rate_limits.clone())
                .with(&config.settings.event_rate_limits),
        )
    }),
    off("ExtendedResourceToleration", |_| {
        Box::new(tolerations::ExtendedResourceToleration)
    }),
    on("DefaultStorageClass", |_| Box::new(storage::DefaultStorageClass)),
    on("StorageObjectInUseProtection", |_| {
        Box::new(storage::StorageObjectInUseProtection)
    }),
    off("OwnerReferencesPermissionEnforcement", |config| {
        Box::new(owner_references::OwnerReferencesPermissionEnforcement {
            resource_of: config.resource_of.clone(),
        })
    }),
    on("PersistentVolumeClaimResize", |_| {
        Box::new(storage::PersistentVolumeClaimResize)
    }),
    on("RuntimeClass", |_| Box::new(runtime_class::RuntimeClass)),
    on("CertificateApproval", |_| {
        Box::new(certificates::CertificateApproval)
    }),
    on("CertificateSigning", |_| {
        Box::new(certificates::CertificateSigning)
    }),
    on("ClusterTrustBundleAttest", |_| {
        Box::new(certificates::ClusterTrustBundleAttest)
    }),
    on("CertificateSubjectRestriction", |_| {
        Box::new(certificates::CertificateSubjectRestriction)
    }),
    on("DefaultIngressClass", |_| Box::new(storage::DefaultIngressClass)),
    off("DenyServiceExternalIPs", |_| {
        Box::new(external_ips::DenyServiceExternalIPs)
    }),
    on("PodTopologyLabels", |_| {
        Box::new(pod_topology_labels::PodTopologyLabels)
    }),
    on("NodeDeclaredFeatureValidator", |_| {
        Box::new(pod_resize::NodeDeclaredFeatureValidator)
    }),
    on("PodResizeValidator", |_| Box::new(pod_resize::PodResizeValidator)),
    Plugin {
        default_on: false,
        ..dynamic(IMAGE_POLICY_WEBHOOK)
    },
    dynamic(MUTATING_POLICY),
    dynamic(MUTATING_WEBHOOK),
    dynamic(VALIDATING_POLICY),
    dynamic(VALIDATING_WEBHOOK),
    // Not one of upstream's.
    late(on(node_endpoints::NAME, |_| {
        Box::new(node_endpoints::NodeEndpointRestriction)
    })),
    late(on("ResourceQuota", |config| {
        Box::new(config.settings.resource_quota.clone())
    })),
    late(off("AlwaysDeny", |_| Box::new(always::AlwaysDeny))),
];

/// Plugins that decide the same for a pod without the large fields of its spec, as long as the write leaves the spec unchanged.
/// The server abridges no pod while any other plugin is enabled. `AlwaysAdmit` is left out, and so turns that off.
pub(crate) const ACCEPT_ABRIDGED_PODS: &[&str] = &[
    "AlwaysPullImages",
    "CertificateApproval",
    "CertificateSigning",
    "CertificateSubjectRestriction",
    "ClusterTrustBundleAttest",
    "DefaultIngressClass",
    "DefaultStorageClass",
    "DefaultTolerationSeconds",
    "DenyServiceExternalIPs",
    "EventRateLimit",
    "ExtendedResourceToleration",
    "LimitPodHardAntiAffinityTopology",
    "LimitRanger",
    "NamespaceAutoProvision",
    "NamespaceExists",
    "NamespaceLifecycle",
    "NodeDeclaredFeatureValidator",
    "NodeRestriction",
    "OwnerReferencesPermissionEnforcement",
    "PersistentVolumeClaimResize",
    "PodNodeSelector",
    "PodResizeValidator",
    "PodSecurity",
    "PodTolerationRestriction",
    "PodTopologyLabels",
    "Priority",
    "ResourceQuota",
    "RuntimeClass",
    "ServiceAccount",
    "StorageObjectInUseProtection",
    "TaintNodesByCondition",
    IMAGE_POLICY_WEBHOOK,
    node_endpoints::NAME,
    // These are shown the whole spec.
    MUTATING_POLICY,
    MUTATING_WEBHOOK,
    VALIDATING_POLICY,
    VALIDATING_WEBHOOK,
];

/// Plugins that only guard APIs this server does not serve. Their names are accepted on the command line.
pub const ELSEWHERE: &[&str] = &[];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_row_makes_the_plugin_it_names() {
        let config = Config::default();
        for plugin in PLUGINS {
            if let Some(make) = plugin.make {
                assert_eq!(make(&config).name(), plugin.name);
            }
            assert!(!ELSEWHERE.contains(&plugin.name), "{}", plugin.name);
        }
    }
}
