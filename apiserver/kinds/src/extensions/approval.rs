//! The `api-approved.kubernetes.io` annotation, which CRDs in Kubernetes' own API groups must have.

use keelson_cel::formats;
use keelson_machinery::{FieldErrors, Path, Value};

pub(super) const ANNOTATION: &str = "api-approved.kubernetes.io";
const REFERENCE: &str = "https://github.com/kubernetes/enhancements/pull/1111";

pub(super) enum Approval<'a> {
    Approved(&'a str),
    Unapproved(&'a str),
    Invalid(&'a str),
    Missing,
}

impl<'a> Approval<'a> {
    /// `None` if the CRD's group needs no approval.
    pub fn of(definition: &'a Value) -> Option<Self> {
        let group = format!(".{}", definition["spec"]["group"].as_str()?);
        let protected = group.ends_with(".k8s.io") || group.ends_with(".kubernetes.io");
        protected.then(|| {
            match definition["metadata"]["annotations"][ANNOTATION]
                .as_str()
                .unwrap_or("")
            {
                "" => Self::Missing,
                text if text.starts_with("unapproved") => Self::Unapproved(text),
                text if text.contains("://") && formats::is_url(text) => Self::Approved(text),
                text => Self::Invalid(text),
            }
        })
    }

    /// Status, reason and message of the `KubernetesAPIApprovalPolicyConformant` condition.
    pub fn condition(&self) -> (&'static str, &'static str, String) {
        let needed = format!("protected groups must have approval annotation {ANNOTATION:?}");
        let form = "with either a URL or a reason starting with \"unapproved\"";
        match self {
            Self::Approved(link) => ("True", "ApprovedAnnotation", format!("approved in {link}")),
            Self::Unapproved(text) => ("False", "UnapprovedAnnotation", format!("not approved: {text:?}")),
            Self::Invalid(_) => (
                "False",
                "InvalidAnnotation",
                format!("{needed} {form}, see {REFERENCE}"),
            ),
            Self::Missing => ("False", "MissingAnnotation", format!("{needed}, see {REFERENCE}")),
        }
    }

    pub fn validate(&self, e: &mut FieldErrors) {
        let (path, (.., message)) = (
            Path::new("metadata.annotations").key(ANNOTATION),
            self.condition(),
        );
        match self {
            Self::Invalid(text) => e.invalid(&path, *text, message),
            Self::Missing => e.required(&path, message),
            Self::Approved(_) | Self::Unapproved(_) => {}
        }
    }
}
