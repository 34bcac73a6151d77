//! Signs data that control nodes send to all nodes through the API.
//!
//! The CA's key signs, as for orders. With an external CA, the API server's key does.

use anyhow::Context;
use k8s_openapi::ByteString;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::certificates::{chain, pki, signatures};
use crate::io::files;
use crate::model::settings::Settings;

#[derive(Deserialize, Serialize)]
pub struct Signed {
    content: String,
    signatures: Vec<ByteString>,
    /// The API server's chain, if its key has signed.
    #[serde(skip_serializing_if = "Option::is_none")]
    certificate: Option<String>,
}

impl Signed {
    pub fn new(settings: &Settings, purpose: &str, content: &impl Serialize) -> anyhow::Result<Self> {
        let (layout, content) = (&settings.layout, serde_json::to_string(content)?);
        let (keys, certificate) = if settings.node.external_ca || !layout.pki_file("ca.key").exists() {
            let mut chain = pem::parse_many(files::read(&layout.pki_file("apiserver.crt"))?)?;
            chain.retain(|block| block.tag() == "CERTIFICATE");
            (
                vec![pki::read_key(&layout.pki(), "apiserver")?],
                Some(pem::encode_many(&chain)),
            )
        } else {
            (super::rotation::ca_keys(layout)?, None)
        };
        let signatures = signatures::sign(&message(purpose, &content), &keys)?;
        let signed = Self {
            content,
            signatures,
            certificate,
        };
        signed
            .open::<serde::de::IgnoredAny>(purpose, &files::read(&layout.pki_file("ca.crt"))?)
            .context("this node's keys do not belong to the first CA in ca.crt")?;
        Ok(signed)
    }

    /// The content, if a control node has signed it for this purpose. Only the bundle's first CA counts.
    pub fn open<T: DeserializeOwned>(&self, purpose: &str, ca_bundle: &str) -> Option<T> {
        if let Some(certificate) = &self.certificate {
            chain::require_api_server(certificate, ca_bundle).ok()?;
        }
        let signer = self.certificate.as_deref().unwrap_or(ca_bundle);
        if !signatures::verify(&message(purpose, &self.content), &self.signatures, signer) {
            return None;
        }
        serde_json::from_str(&self.content).ok()
    }
}

/// No certificate, TLS handshake or order begins like this.
fn message(purpose: &str, content: &str) -> String {
    format!("keelson.io/signed/v1/{purpose}\n{content}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::certificates::pki::{Leaf, Policy};
    use crate::testing::control_node;

    fn ca(settings: &Settings) -> String {
        files::read(&settings.layout.pki_file("ca.crt")).unwrap()
    }

    #[test]
    fn binds_content_to_purpose_and_cluster() {
        let ((_dir, settings), (_other_dir, stranger)) = (control_node(), control_node());
        let mut signed = Signed::new(&settings, "one", &7).unwrap();
        assert_eq!(signed.open("one", &ca(&settings)), Some(7));
        assert_eq!(signed.open::<u8>("two", &ca(&settings)), None);
        assert_eq!(signed.open::<u8>("one", &ca(&stranger)), None);
        signed.content = "8".into();
        assert_eq!(signed.open::<u8>("one", &ca(&settings)), None);
    }

    #[test]
    fn only_an_api_server_signs_for_an_external_ca() {
        let ((_dir, mut settings), (_other_dir, stranger)) = (control_node(), control_node());
        settings.node.external_ca = true;
        let sign = |user, name: &str, server: bool| {
            let leaf = Leaf {
                server,
                client: !server,
                sans: vec![name.to_owned()],
                ..Leaf::client("apiserver", "ca", pki::subject(user, &[]))
            };
            pki::renew_leaf(&settings.layout.pki(), &leaf, Policy::default()).unwrap();
            Signed::new(&settings, "one", &7)
        };
        let signed = sign("kube-apiserver", "kubernetes", true).unwrap();
        assert_eq!(signed.open("one", &ca(&settings)), Some(7));
        assert_eq!(signed.open::<u8>("one", &ca(&stranger)), None);
        assert!(sign("kube-apiserver", "kubernetes", false).is_err());
        assert!(sign("keelson-ingress", "localhost", true).is_err());
        assert!(sign("system:node:kubernetes", "kubernetes", true).is_err());
    }
}
