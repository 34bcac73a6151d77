//! Certificates that a kubelet may request: for a pod on its node, from a signer that the pod names.

use std::sync::Arc;

use keelson_auth::pod_references::is_mirror;
use keelson_auth::{Attributes, Decision};
use keelson_machinery::{GroupResource, Status, meta};
use serde_json::Value;

use super::{Refusal, Request, Verdict, ensure, on_node};
use crate::Operation;
use crate::value::{items, str_of};

/// Verbs that let a node use a signer that the pod does not name. Upstream's source has the first, its release notes the second.
const SIGNER_VERBS: [&str; 2] = [
    "request-serviceaccounts-podcertificate-signer",
    "request-podcertificate-signer",
];

pub(super) fn check(request: &Request<'_>) -> Verdict {
    let (a, own, spec) = (request.a, request.own, &request.object["spec"]);
    ensure(a.operation == Operation::Create, || {
        format!("unexpected operation {}", a.operation.as_str())
    })?;
    let node = str_of(&spec["nodeName"]);
    ensure(node == own, || {
        format!("PodCertificateRequest.Spec.NodeName={node:?}, which is not the requesting node {own:?}")
    })?;
    named(request, "nodes", None, "node")?;
    let pod = named(request, "pods", Some(a.namespace), "pod")?;
    let name = format!("{}/{}", a.namespace, meta::name(&pod));
    ensure(on_node(&pod, own), || {
        format!("pod {name:?} is not running on node {own:?} named in the PodCertificateRequest")
    })?;
    ensure(!is_mirror(&pod), || format!("pod {name:?} is a mirror pod"))?;
    let (account, actual) = (
        str_of(&spec["serviceAccountName"]),
        str_of(&pod["spec"]["serviceAccountName"]),
    );
    ensure(account == actual, || {
        format!(
            "PodCertificateRequest for pod {name:?} contains serviceAccountName ({account:?}) that differs \
             from running pod ({actual:?})"
        )
    })?;
    named(request, "serviceaccounts", Some(a.namespace), "serviceAccount")?;
    let signer = str_of(&spec["signerName"]);
    let mut sources =
        items(&pod["spec"]["volumes"]).flat_map(|volume| items(&volume["projected"]["sources"]));
    let is_mounted = sources.any(|source| source["podCertificate"]["signerName"] == signer);
    ensure(is_mounted || may_use(request, signer, account), || {
        format!("pod {name:?} does not mount a podCertificate projected volume for signer {signer:?}")
    })
}

/// The object that the request's fields `SUBJECTName` and `SUBJECTUID` name. The cache may be behind, so a miss is a
/// conflict: the kubelet should try again.
fn named(
    request: &Request<'_>,
    resource: &'static str,
    namespace: Option<&str>,
    subject: &str,
) -> Result<Arc<Value>, Refusal> {
    let field = |suffix: &str| str_of(&request.object["spec"][format!("{subject}{suffix}")]);
    let (resource, name, uid) = (GroupResource::new("", resource), field("Name"), field("UID"));
    let message = match request.reader.get(&resource, namespace, name) {
        Some(object) if meta::uid(&object) == uid => return Ok(object),
        Some(_) => {
            format!("PodCertificateRequest has the {subject}UID {uid:?}, which is not that of {name:?}")
        }
        None => format!("the {subject} {name:?} named in the PodCertificateRequest was not found"),
    };
    let requests = GroupResource::new("certificates.k8s.io", "podcertificaterequests");
    Err(Refusal::Missing(Status::conflict(
        &requests,
        meta::name(request.object),
        &message,
    )))
}

/// The signer is the resource, with a colon for its slash, and the service account is the name.
fn may_use(request: &Request<'_>, signer: &str, account: &str) -> bool {
    let a = request.a;
    SIGNER_VERBS.into_iter().any(|verb| {
        let asked = Attributes {
            user: a.user.clone(),
            verb: verb.into(),
            group: a.resource.group.to_string().into(),
            version: a.resource.version.to_string().into(),
            namespace: a.namespace.to_owned(),
            resource: signer.replace('/', ":").into(),
            name: account.to_owned(),
            is_resource: true,
            ..Attributes::default()
        };
        a.authorizer.authorize(&asked).0 == Decision::Allow
    })
}
