//! The form of a copy in the add-on's namespace. Proxies and controllers of other releases read the same copies.

use k8s_openapi::api::core::v1::Secret;
use keelson_client::Key;
use kube::ResourceExt;
use sha2::{Digest, Sha256};

use super::{Data, version};
use crate::program::COMPONENT;
use crate::routing::options::secrets::{Purpose, Reference};

const SOURCE: &str = "ingress.keelson.io/source";
const REFERENCE: &str = "ingress.keelson.io/reference";
const GATEWAY_REFERENCE: &str = "ingress.keelson.io/gateway-reference";

/// The annotation that names the original, and what precedes `NAMESPACE/NAME` in it.
const MARKS: [(Purpose, &str, &str); 8] = [
    (Purpose::Certificate, SOURCE, ""),
    (Purpose::PasswordFile, REFERENCE, "auth-file/"),
    (Purpose::PasswordMap, REFERENCE, "auth-map/"),
    (Purpose::AuthHeaders, REFERENCE, "auth-headers/"),
    (Purpose::ClientCa, REFERENCE, "client-ca/"),
    (Purpose::BackendTls, REFERENCE, "backend-tls/"),
    (Purpose::GatewayCertificate, GATEWAY_REFERENCE, "Secret "),
    (Purpose::GatewayCa, GATEWAY_REFERENCE, "ConfigMap "),
];

/// The reference that `copy` was made for.
pub fn reference_of(copy: &Secret) -> Option<Reference> {
    MARKS.into_iter().find_map(|(purpose, annotation, start)| {
        let (namespace, name) = copy
            .annotations()
            .get(annotation)?
            .strip_prefix(start)?
            .split_once('/')?;
        Some(purpose.of(&Key::new(namespace, name)))
    })
}

pub fn render(reference: &Reference, data: Data) -> Secret {
    let mark = MARKS
        .into_iter()
        .find(|(purpose, ..)| *purpose == reference.purpose);
    let (_, annotation, start) = mark.expect("every purpose has a mark");
    let origin = format!("{start}{}", reference.secret);
    let mut copy = Secret {
        type_: (annotation == SOURCE).then(|| "kubernetes.io/tls".to_owned()),
        data: Some(data),
        ..Secret::default()
    };
    copy.metadata.namespace = Some(COMPONENT.to_owned());
    let digest = hex::encode(&Sha256::digest(&origin)[..16]);
    copy.metadata.name = Some(match annotation {
        SOURCE => format!("tls-{digest}"),
        REFERENCE => format!("credentials-{digest}"),
        _ => format!("gateway-{:032x}", version([&origin])),
    });
    copy.annotations_mut().insert(annotation.to_owned(), origin);
    copy
}
