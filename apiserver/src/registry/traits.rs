//! The ways in which built-in resources differ in storage and caching. Generic code asks here and names no resource.

use keelson_schema::resources::ResourceInfo;

/// Resources whose parsed objects the server itself reads again and again, and which are few. Nodes are not: there can be
/// thousands, and each list of images takes tens of kilobytes when parsed.
const KEPT_PARSED: &[&str] = &[
    "namespaces",
    "serviceaccounts",
    "roles",
    "rolebindings",
    "clusterroles",
    "clusterrolebindings",
    "limitranges",
    "resourcequotas",
    "priorityclasses",
    "storageclasses",
    "ingressclasses",
    "runtimeclasses",
    "servicecidrs",
    "ipaddresses",
    "flowschemas",
    "prioritylevelconfigurations",
    "mutatingwebhookconfigurations",
    "validatingwebhookconfigurations",
    "validatingadmissionpolicies",
    "validatingadmissionpolicybindings",
    "mutatingadmissionpolicies",
    "mutatingadmissionpolicybindings",
    "apiservices",
    "volumeattributesclasses",
    "csidrivers",
    "deviceclasses",
];

/// Resources whose DELETE answers with the object instead of a `Status`.
const SHOW_DELETED: &[&str] = &[
    "persistentvolumeclaims",
    "persistentvolumes",
    "pods",
    "podtemplates",
    "resourcequotas",
    "serviceaccounts",
    "services",
];

/// Whether the cache keeps the parsed object beside its bytes.
pub fn is_kept_parsed(info: &ResourceInfo) -> bool {
    KEPT_PARSED.contains(&&*info.resource)
}

/// Whether the cache keeps an [outline](super::outline) of each object, and the rest compressed.
pub(crate) fn is_outlined(info: &ResourceInfo) -> bool {
    info.storage_prefix == crate::storage::keys::CRD_PREFIX
}

/// Whether DELETE returns the object instead of a `Status`.
pub fn returns_deleted_object(info: &ResourceInfo) -> bool {
    match &*info.group {
        "" => SHOW_DELETED.contains(&&*info.resource),
        "storage.k8s.io" => info.resource != "csistoragecapacities",
        group => group == "resource.k8s.io",
    }
}

/// Whether objects are stored with a lease of `--event-ttl`.
pub fn expires(info: &ResourceInfo) -> bool {
    info.storage_prefix == "events"
}

/// Whether a write waits for the cache before it returns. No admission or authorization decision reads Events or Leases.
pub fn waits_for_cache(info: &ResourceInfo) -> bool {
    !matches!(&*info.storage_prefix, "events" | "leases")
}

/// Whether lists and watches by `spec.nodeName` use an index.
pub fn is_indexed_by_node(info: &ResourceInfo) -> bool {
    info.storage_prefix == "pods"
}

/// Whether this version validates more strictly than the cached one.
pub fn has_stricter_rules(info: &ResourceInfo) -> bool {
    info.group == "events.k8s.io"
}

/// Whether validation compiles CEL expressions.
pub fn has_expressions(info: &ResourceInfo) -> bool {
    matches!(
        &*info.group,
        "admissionregistration.k8s.io" | "apiextensions.k8s.io"
    ) || (info.group == "resource.k8s.io" && info.kind != "ResourceSlice")
}

/// Whether the garbage collector watches the resource. If not, its finalizers would never be removed.
pub fn is_garbage_collected(info: &ResourceInfo) -> bool {
    !expires(info)
}

/// The warning for a DELETE that names no propagation policy.
pub fn orphan_warning(info: &ResourceInfo) -> Option<&'static str> {
    (info.storage_prefix == "jobs").then_some("child pods are preserved by default when jobs are deleted; \
         set propagationPolicy=Background to remove them or set propagationPolicy=Orphan to suppress this warning")
}
