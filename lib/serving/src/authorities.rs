//! The trusted client CAs: from flags, or else from the ConfigMap `kube-system/extension-apiserver-authentication`.

use std::collections::BTreeMap;
use std::sync::Arc;

use keelson_identity::AuthError;
use keelson_identity::authn::Authenticator;
use keelson_identity::authn::client_ca::ClientCa;
use keelson_identity::authn::request_header::FrontProxy;
use keelson_identity::authn::request_header::RequestHeader;
use keelson_identity::authn::union::Union;
use keelson_identity::authn::x509::X509;

/// The CAs of clients, and the front proxy with its own.
#[derive(Default)]
pub(crate) struct Authorities {
    pub(crate) client_ca_pem: Option<Vec<u8>>,
    pub(crate) front_proxy: Option<FrontProxy>,
}

impl Authorities {
    /// From the ConfigMap's data. A front proxy one of whose lists cannot be read is not trusted at all.
    pub(crate) fn published(data: &BTreeMap<String, String>) -> Self {
        let pem = |key: &str| data.get(key).map(|pem| pem.clone().into_bytes());
        Self {
            client_ca_pem: pem("client-ca-file"),
            front_proxy: pem("requestheader-client-ca-file").and_then(|ca_pem| published_proxy(data, ca_pem)),
        }
    }

    /// These, and where they leave something out `others`.
    pub(crate) fn or(self, others: Self) -> Self {
        Self {
            client_ca_pem: self.client_ca_pem.or(others.client_ca_pem),
            front_proxy: self.front_proxy.or(others.front_proxy),
        }
    }

    /// The CA names for the TLS handshake.
    pub(crate) fn subjects(&self) -> Vec<rustls::DistinguishedName> {
        let proxy = self.front_proxy.iter().map(|proxy| &proxy.ca_pem);
        let bundles = self.client_ca_pem.iter().chain(proxy);
        bundles
            .flat_map(|pem| keelson_base::tls::subjects_of(pem))
            .collect()
    }

    /// Tells users by their certificates.
    ///
    /// # Errors
    /// A bundle holds no usable CA.
    pub(crate) fn authenticator(self) -> Result<Union, AuthError> {
        let mut authenticators: Vec<Arc<dyn Authenticator>> = Vec::new();
        if let Some(proxy) = self.front_proxy {
            authenticators.push(Arc::new(RequestHeader::new(proxy)?));
        }
        if let Some(pem) = self.client_ca_pem {
            authenticators.push(Arc::new(X509(Arc::new(ClientCa::from_pem(&pem)?))));
        }
        Ok(Union {
            authenticators,
            anonymous: false,
        })
    }
}

fn published_proxy(data: &BTreeMap<String, String>, ca_pem: Vec<u8>) -> Option<FrontProxy> {
    let list = |key: &str| -> Option<Vec<String>> {
        match data.get(key).map_or("", String::as_str) {
            "" => Some(Vec::new()),
            text => serde_json::from_str(text).ok(),
        }
    };
    Some(FrontProxy {
        ca_pem,
        allowed_names: list("requestheader-allowed-names")?,
        username_headers: list("requestheader-username-headers")?,
        uid_headers: list("requestheader-uid-headers")?,
        group_headers: list("requestheader-group-headers")?,
        extra_header_prefixes: list("requestheader-extra-headers-prefix")?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_win_over_what_is_published() {
        let data = [
            ("client-ca-file", "published"),
            ("requestheader-client-ca-file", "proxies"),
            ("requestheader-username-headers", r#"["X-Remote-User"]"#),
        ];
        let mut data = BTreeMap::from(data.map(|(key, value)| (key.to_owned(), value.to_owned())));
        let files = Authorities {
            client_ca_pem: Some(b"file".to_vec()),
            front_proxy: None,
        };
        let both = files.or(Authorities::published(&data));
        assert_eq!(both.client_ca_pem.unwrap(), b"file");
        let proxy = both.front_proxy.unwrap();
        assert_eq!(proxy.ca_pem, b"proxies");
        assert_eq!(proxy.username_headers, ["X-Remote-User"]);
        data.insert(
            "requestheader-allowed-names".to_owned(),
            "front-proxy-client".to_owned(),
        );
        assert!(
            Authorities::published(&data).front_proxy.is_none(),
            "no list of names"
        );
    }
}
