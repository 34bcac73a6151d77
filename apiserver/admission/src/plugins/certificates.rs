//! CertificateApproval, CertificateSigning, ClusterTrustBundleAttest and CertificateSubjectRestriction: per-signer permissions
//! and forbidden subjects.

use keelson_auth::user::MASTERS;
use keelson_auth::{Attributes, Decision};
use keelson_machinery::{ObjectReader, Status};
use serde_json::Value;

use crate::certificate_request::request_of;
use crate::value::{items, str_of};
use crate::{Admission, AdmissionAttributes, Operation};

pub(crate) const GROUP: &str = "certificates.k8s.io";
const REQUESTS: &str = "certificatesigningrequests";
const API_SERVER_CLIENT: &str = "kubernetes.io/kube-apiserver-client";

/// Whether the user holds the verb on the signer, by its name or for its domain (`example.com/*`).
pub(crate) fn may(a: &AdmissionAttributes<'_>, verb: &'static str, signer: &str) -> bool {
    let domain = signer.split('/').next().unwrap_or("");
    [signer.to_owned(), format!("{domain}/*")]
        .into_iter()
        .any(|name| {
            let request = Attributes {
                user: a.user.clone(),
                verb: verb.into(),
                group: GROUP.into(),
                version: "*".into(),
                resource: "signers".into(),
                name,
                is_resource: true,
                ..Attributes::default()
            };
            a.authorizer.authorize(&request).0 == Decision::Allow
        })
}

/// Approving takes the verb `approve` on the request's signer.
pub struct CertificateApproval;

impl Admission for CertificateApproval {
    fn name(&self) -> &'static str {
        "CertificateApproval"
    }

    fn handles(&self, a: &AdmissionAttributes<'_>) -> bool {
        a.operation == Operation::Update && a.is_any(GROUP, REQUESTS) && a.subresource == "approval"
    }

    fn validate(
        &self,
        a: &AdmissionAttributes<'_>,
        request: &Value,
        _: &dyn ObjectReader,
    ) -> Result<(), Status> {
        let signer = str_of(&request["spec"]["signerName"]);
        match may(a, "approve", signer) {
            true => Ok(()),
            false => {
                let why = format!("user not permitted to approve requests with signerName {signer:?}");
                Err(a.forbidden(request, &why))
            }
        }
    }
}

/// Changing the certificate or the conditions of a request requires the verb `sign` on its signer.
pub struct CertificateSigning;

impl Admission for CertificateSigning {
    fn name(&self) -> &'static str {
        "CertificateSigning"
    }

    fn handles(&self, a: &AdmissionAttributes<'_>) -> bool {
        a.operation == Operation::Update && a.is_any(GROUP, REQUESTS) && a.subresource == "status"
    }

    fn validate(
        &self,
        a: &AdmissionAttributes<'_>,
        request: &Value,
        _: &dyn ObjectReader,
    ) -> Result<(), Status> {
        let old = a.old.unwrap_or(&Value::Null);
        let same = old["status"]["certificate"] == request["status"]["certificate"]
            && items(&old["status"]["conditions"]).eq(items(&request["status"]["conditions"]));
        let signer = str_of(&old["spec"]["signerName"]);
        if same || may(a, "sign", signer) {
            return Ok(());
        }
        let why = format!("user not permitted to sign requests with signerName {signer:?}");
        Err(a.forbidden(request, &why))
    }
}

/// Writing a signer's trust bundle requires the verb `attest` on that signer.
pub(crate) struct ClusterTrustBundleAttest;

impl Admission for ClusterTrustBundleAttest {
    fn name(&self) -> &'static str {
        "ClusterTrustBundleAttest"
    }

    fn handles(&self, a: &AdmissionAttributes<'_>) -> bool {
        matches!(a.operation, Operation::Create | Operation::Update) && a.is(GROUP, "clustertrustbundles")
    }

    fn validate(
        &self,
        a: &AdmissionAttributes<'_>,
        bundle: &Value,
        _: &dyn ObjectReader,
    ) -> Result<(), Status> {
        let signer = str_of(&bundle["spec"]["signerName"]);
        // The garbage collector and storage migrations attest nothing. Labels count, since pods select by them.
        let is_unchanged = a.old.is_some_and(|old| {
            let same_metadata = |field: &&str| old["metadata"][field] == bundle["metadata"][field];
            old["spec"] == bundle["spec"] && ["labels", "annotations"].iter().all(same_metadata)
        });
        if signer.is_empty() || is_unchanged || may(a, "attest", signer) {
            return Ok(());
        }
        Err(a.forbidden(
            bundle,
            &format!("user not permitted to attest for signerName {signer:?}"),
        ))
    }
}

/// Refuses requests for client certificates in the `system:masters` group.
pub struct CertificateSubjectRestriction;

impl Admission for CertificateSubjectRestriction {
    fn name(&self) -> &'static str {
        "CertificateSubjectRestriction"
    }

    fn handles(&self, a: &AdmissionAttributes<'_>) -> bool {
        a.operation == Operation::Create && a.is(GROUP, REQUESTS)
    }

    fn validate(
        &self,
        a: &AdmissionAttributes<'_>,
        request: &Value,
        _: &dyn ObjectReader,
    ) -> Result<(), Status> {
        if request["spec"]["signerName"] != API_SERVER_CLIENT {
            return Ok(());
        }
        let why = match request_of(request) {
            Err(error) => format!("failed to parse CSR: {error}"),
            Ok(parsed) if parsed.subject().is_in(MASTERS) => {
                format!("use of {API_SERVER_CLIENT} signer with {MASTERS} group is not allowed")
            }
            Ok(_) => return Ok(()),
        };
        Err(a.forbidden(request, &why))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Case;
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;
    use keelson_auth::UserInfo;
    use serde_json::json;

    const REQUEST: (&str, &str, &str) = (GROUP, "CertificateSigningRequest", REQUESTS);

    #[test]
    fn approving_and_signing_take_their_verbs() {
        let request = json!({"metadata": {"name": "r"}, "spec": {"signerName": "a.b/c"},
            "status": {"certificate": "x"}});
        let old = json!({"metadata": {"name": "r"}, "spec": {"signerName": "a.b/c"}});
        let plugins: [(&dyn Admission, &str, &str); 2] = [
            (&CertificateApproval, "approval", "approve"),
            (&CertificateSigning, "status", "sign"),
        ];
        for (plugin, subresource, verb) in plugins {
            for (user, allowed) in [("admin", true), ("bob", false)] {
                let mut case = Case::new(Operation::Update, REQUEST, request.clone());
                case.user = UserInfo::new(user, &[]);
                case.subresource = subresource;
                case.old = Some(old.clone());
                let message = match allowed {
                    true => String::new(),
                    false => format!(
                        "certificatesigningrequests.certificates.k8s.io \"r\" is forbidden: user not \
                         permitted to {verb} requests with signerName \"a.b/c\""
                    ),
                };
                assert_eq!(case.run(plugin, &[]).message(), message);
            }
        }
    }

    #[test]
    fn no_certificate_of_masters() {
        for (organization, refused) in [("system:masters", true), ("dev", false)] {
            let mut params = rcgen::CertificateParams::new(Vec::new()).unwrap();
            params
                .distinguished_name
                .push(rcgen::DnType::OrganizationName, organization);
            let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
            let pem = params.serialize_request(&key).unwrap().pem().unwrap();
            let request = json!({
                "metadata": {"name": "r"},
                "spec": {"signerName": API_SERVER_CLIENT, "request": STANDARD.encode(pem)},
            });
            let done =
                Case::new(Operation::Create, REQUEST, request).run(&CertificateSubjectRestriction, &[]);
            let message = "certificatesigningrequests.certificates.k8s.io \"r\" is forbidden: use of \
                           kubernetes.io/kube-apiserver-client signer with system:masters group is not allowed";
            assert_eq!(done.message(), if refused { message } else { "" });
        }
    }

    #[test]
    fn refuses_a_request_that_it_cannot_read() {
        let request = json!({
            "metadata": {"name": "r"},
            "spec": {"signerName": API_SERVER_CLIENT, "request": STANDARD.encode("no PEM")},
        });
        let done = Case::new(Operation::Create, REQUEST, request).run(&CertificateSubjectRestriction, &[]);
        let message = done.message();
        assert!(
            message.ends_with("failed to parse CSR: PEM block type must be CERTIFICATE REQUEST"),
            "{message}"
        );
    }
}
