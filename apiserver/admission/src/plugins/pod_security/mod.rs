//! PodSecurity: applies the Pod Security Standards that a namespace's labels or the cluster defaults select.
//!
//! `enforce` rejects pods. `warn` and `audit` report violations, also for workloads with a pod template.

mod baseline;
mod checks;
mod names;
mod namespaces;
mod policy;
mod restricted;

use std::collections::{BTreeMap, BTreeSet};

use keelson_machinery::names::{is_dns1123_label, is_dns1123_subdomain};
use keelson_machinery::{FieldErrors, GroupResource, ObjectReader, Status};
use serde::Deserialize;
use serde_json::Value;

use crate::section::{Error, Format, require, versioned};
use crate::value::{items, str_of};
use crate::{Admission, AdmissionAttributes, Finding, Operation};
use policy::{Policy, Standard};

const NAMESPACES: GroupResource = GroupResource::new("", "namespaces");
/// The prefix of namespace labels and audit annotations.
const PREFIX: &str = "pod-security.kubernetes.io/";
const KIND: &str = "PodSecurityConfiguration";
const FORMATS: &[Format] = &[
    ("pod-security.admission.config.k8s.io/v1", KIND),
    ("pod-security.admission.config.k8s.io/v1beta1", KIND),
    ("pod-security.admission.config.k8s.io/v1alpha1", KIND),
];

#[derive(Clone)]
pub struct PodSecurity {
    defaults: Policy,
    exemptions: Exemptions,
}

/// The plugin without configuration: namespaces are privileged unless labelled, and nothing is exempt.
#[expect(
    non_upper_case_globals,
    reason = "used like the plugins that are unit structs"
)]
pub const PodSecurity: PodSecurity = PodSecurity {
    defaults: Policy::PRIVILEGED,
    exemptions: Exemptions {
        usernames: BTreeSet::new(),
        namespaces: BTreeSet::new(),
        runtime_classes: BTreeSet::new(),
    },
};

impl Default for PodSecurity {
    fn default() -> Self {
        PodSecurity
    }
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Section {
    defaults: BTreeMap<String, String>,
    exemptions: Exemptions,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Exemptions {
    usernames: BTreeSet<String>,
    namespaces: BTreeSet<String>,
    runtime_classes: BTreeSet<String>,
}

impl Exemptions {
    fn has_runtime_class_of(&self, pod: &Value) -> bool {
        self.runtime_classes
            .contains(str_of(&pod["spec"]["runtimeClassName"]))
    }
}

/// How a write of a pod or workload is treated.
enum Treatment<'a> {
    /// With the kind of exemption.
    Exempt(&'static str),
    Unaffected,
    /// The namespace is missing, and with it the policy.
    Unknown,
    Checked {
        pod: &'a Value,
        policy: Policy,
        label_errors: FieldErrors,
    },
}

impl PodSecurity {
    pub(crate) fn from_section(section: Value) -> Result<Self, Error> {
        let Section {
            defaults: given,
            exemptions,
        } = versioned(section, FORMATS)?;
        let mut defaults = Policy::PRIVILEGED;
        for (key, value) in given.iter().filter(|(_, value)| !value.is_empty()) {
            if let Some(problem) = defaults.set(key, value) {
                return Err(Error::Invalid {
                    field: format!("defaults.{key}"),
                    problem,
                });
            }
        }
        let all = |names: &BTreeSet<String>, rule: fn(&str) -> Vec<String>| {
            names.iter().all(|name| rule(name).is_empty())
        };
        require(
            all(&exemptions.namespaces, is_dns1123_label),
            "exemptions.namespaces",
            "must be namespace names",
        )?;
        require(
            all(&exemptions.runtime_classes, is_dns1123_subdomain),
            "exemptions.runtimeClasses",
            "must be RuntimeClass names",
        )?;
        require(
            !exemptions.usernames.contains(""),
            "exemptions.usernames",
            "must not be empty",
        )?;
        Ok(Self { defaults, exemptions })
    }

    fn treatment<'a>(
        &self,
        a: &AdmissionAttributes<'_>,
        object: &'a Value,
        reader: &dyn ObjectReader,
    ) -> Treatment<'a> {
        let pod = template(a, object).unwrap_or(object);
        if self.exemptions.namespaces.contains(a.namespace) {
            Treatment::Exempt("namespace")
        } else if self.exemptions.usernames.contains(&a.user.name) {
            Treatment::Exempt("user")
        } else if pod.is_null() || a.is_any("", "pods") && a.old.is_some_and(|old| !is_significant(pod, old))
        {
            Treatment::Unaffected
        } else if self.exemptions.has_runtime_class_of(pod) {
            Treatment::Exempt("runtimeClass")
        } else {
            let Some(namespace) = reader.get(&NAMESPACES, None, a.namespace) else {
                return Treatment::Unknown;
            };
            let (policy, label_errors) = self.defaults.with_labels(&namespace);
            Treatment::Checked {
                pod,
                policy,
                label_errors,
            }
        }
    }
}

fn lookup_failure(a: &AdmissionAttributes<'_>) -> String {
    format!("failed to lookup namespace {:?}", a.namespace)
}

/// The pod template of a workload: its metadata and spec.
fn template<'a>(a: &AdmissionAttributes<'_>, object: &'a Value) -> Option<&'a Value> {
    match (a.resource.group.as_ref(), a.resource.resource.as_ref()) {
        ("", "replicationcontrollers")
        | ("apps", "deployments" | "replicasets" | "statefulsets" | "daemonsets")
        | ("batch", "jobs") => Some(&object["spec"]["template"]),
        ("batch", "cronjobs") => Some(&object["spec"]["jobTemplate"]["spec"]["template"]),
        ("", "podtemplates") => Some(&object["template"]),
        _ => None,
    }
}

/// An existing pod is checked again only if it starts a new image or container.
fn is_significant(pod: &Value, old: &Value) -> bool {
    let images = |pod: &Value| -> Vec<Value> {
        let fields = ["containers", "initContainers", "ephemeralContainers"].into_iter();
        let containers = fields.flat_map(|field| items(&pod["spec"][field]));
        containers.map(|container| container["image"].clone()).collect()
    };
    images(pod) != images(old)
}

impl Admission for PodSecurity {
    fn name(&self) -> &'static str {
        "PodSecurity"
    }

    fn handles(&self, a: &AdmissionAttributes<'_>) -> bool {
        let write = matches!(a.operation, Operation::Create | Operation::Update);
        let pods = a.is_any("", "pods") && matches!(a.subresource, "" | "ephemeralcontainers");
        write
            && (pods
                || a.is("", "namespaces")
                || a.subresource.is_empty() && template(a, &Value::Null).is_some())
    }

    fn validate(
        &self,
        a: &AdmissionAttributes<'_>,
        object: &Value,
        reader: &dyn ObjectReader,
    ) -> Result<(), Status> {
        if a.is("", "namespaces") {
            return self.validate_namespace(a, object);
        }
        if !a.is_any("", "pods") {
            return Ok(());
        }
        match self.treatment(a, object, reader) {
            Treatment::Unknown => Err(Status::internal(lookup_failure(a))),
            Treatment::Checked { pod, policy, .. } => match checks::report(policy.enforce, pod) {
                Some(report) => Err(a.forbidden(pod, &format!("violates {report}"))),
                None => Ok(()),
            },
            Treatment::Exempt(_) | Treatment::Unaffected => Ok(()),
        }
    }

    /// `audit` and `warn` are reported only for violations.
    fn findings(
        &self,
        a: &AdmissionAttributes<'_>,
        object: &Value,
        reader: &dyn ObjectReader,
        is_allowed: bool,
    ) -> Vec<Finding> {
        if a.is("", "namespaces") {
            return Vec::new();
        }
        let (pod, policy, label_errors) = match self.treatment(a, object, reader) {
            Treatment::Unaffected | Treatment::Unknown => return Vec::new(),
            Treatment::Exempt(_) => return vec![Finding::Exempt],
            Treatment::Checked {
                pod,
                policy,
                label_errors,
            } => (pod, policy, label_errors),
        };
        let is_pod = a.is_any("", "pods");
        let violates = |standard: Standard| match is_pod && standard == policy.enforce {
            true => !is_allowed,
            false => !checks::violations(standard, pod).is_empty(),
        };
        let candidates = [
            (!label_errors.is_empty()).then_some(Finding::InvalidLabels),
            is_pod.then(|| policy.enforce.finding("enforce", is_allowed)),
            violates(policy.audit).then(|| policy.audit.finding("audit", false)),
            (is_allowed && violates(policy.warn)).then(|| policy.warn.finding("warn", false)),
        ];
        candidates.into_iter().flatten().collect()
    }

    fn warnings(
        &self,
        a: &AdmissionAttributes<'_>,
        object: &Value,
        reader: &dyn ObjectReader,
    ) -> Vec<String> {
        if a.is("", "namespaces") {
            return self.namespace_warnings(object, a.old, reader);
        }
        let Treatment::Checked { pod, policy, .. } = self.treatment(a, object, reader) else {
            return Vec::new();
        };
        Vec::from_iter(checks::report(policy.warn, pod).map(|report| format!("would violate {report}")))
    }

    fn audit_annotations(
        &self,
        a: &AdmissionAttributes<'_>,
        object: &Value,
        reader: &dyn ObjectReader,
    ) -> Vec<(String, String)> {
        if a.is("", "namespaces") {
            return Vec::new();
        }
        let candidates = match self.treatment(a, object, reader) {
            Treatment::Unaffected => Vec::new(),
            Treatment::Unknown => vec![("error", Some(lookup_failure(a)))],
            Treatment::Exempt(kind) => vec![("exempt", Some(kind.to_owned()))],
            Treatment::Checked {
                pod,
                policy,
                label_errors,
            } => vec![
                (
                    "enforce-policy",
                    a.is_any("", "pods").then(|| policy.enforce.to_string()),
                ),
                (
                    "audit-violations",
                    checks::report(policy.audit, pod).map(|report| format!("would violate {report}")),
                ),
                (
                    "error",
                    (!label_errors.is_empty()).then(|| format!("Failed to parse policy: {label_errors}")),
                ),
            ],
        };
        candidates
            .into_iter()
            .filter_map(|(key, value)| Some((format!("{PREFIX}{key}"), value?)))
            .collect()
    }
}

#[cfg(test)]
mod tests;
