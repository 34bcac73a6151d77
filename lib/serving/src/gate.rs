//! Authenticates and authorizes requests to the secure port.

use std::path::Path;
use std::sync::Arc;

use http::HeaderMap;
use http::request::Parts;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::ConfigMap;
use keelson_client::Informer;
use keelson_identity::authn::bearer::token_of;
use keelson_identity::authz::fixed::{AlwaysAllowPaths, PrivilegedGroup};
use keelson_identity::authz::{self, Attributes, Authorizer, Decision};
use keelson_identity::{AuthError, Authenticator, Credentials, UserInfo};
use keelson_machinery::Status;
use rustls_pki_types::CertificateDer;

use crate::authorities::Authorities;
use crate::flags::Flags;
use crate::reviews::Reviews;

/// The gate of one port.
pub(crate) struct Gate {
    flags: Flags,
    /// What API servers publish; `None` where the flags say everything, or forbid to look.
    published: Option<Informer<ConfigMap>>,
    tokens: Option<Reviews>,
    rights: Option<Reviews>,
    /// What needs no question.
    free: authz::Union,
}

impl Gate {
    pub(crate) fn new(
        flags: Flags,
        published: Option<Informer<ConfigMap>>,
        tokens: Option<Reviews>,
        rights: Option<Reviews>,
    ) -> Self {
        let paths = flags.authorization_always_allow_paths.clone();
        Self {
            flags,
            published,
            tokens,
            rights,
            free: authz::Union(vec![Arc::new(PrivilegedGroup), Arc::new(AlwaysAllowPaths(paths))]),
        }
    }

    /// Authorizes a request for `resource`, or else for its method and path. Calls `authenticated` if it has
    /// valid credentials.
    pub(crate) async fn check(
        &self,
        certificates: &[CertificateDer<'static>],
        request: &Parts,
        resource: Option<Attributes>,
        authenticated: impl FnOnce(),
    ) -> Result<(), Status> {
        let user = self.user(certificates, &request.headers).await?;
        if user.name != UserInfo::anonymous().name {
            authenticated();
        }
        let asked = Attributes {
            user,
            path: request.uri.path().to_owned(),
            ..resource.unwrap_or_else(|| Attributes {
                verb: request.method.as_str().to_ascii_lowercase().into(),
                ..Attributes::default()
            })
        };
        if self.free.authorize(&asked).0 == Decision::Allow {
            return Ok(());
        }
        let Some(rights) = &self.rights else {
            return Err(asked.forbidden(""));
        };
        match rights.allowed(&asked).await {
            Ok(true) => Ok(()),
            Ok(false) => Err(asked.forbidden("")),
            Err(error) => {
                tracing::warn!(user = asked.user.name, error, "SubjectAccessReview failed");
                Err(Status::internal("authorization by the API server failed"))
            }
        }
    }

    /// Refused credentials are never taken for none.
    async fn user(
        &self,
        certificates: &[CertificateDer<'static>],
        headers: &HeaderMap,
    ) -> Result<Arc<UserInfo>, Status> {
        let refused = match self.known(certificates, headers) {
            Ok(Some(user)) => return Ok(user),
            Ok(None) => false,
            Err(error) => {
                tracing::info!(%error, "client certificate rejected");
                true
            }
        };
        if let (Some(reviews), Some(token)) = (&self.tokens, token_of(headers)) {
            let user = reviews.user(&token).await.unwrap_or_else(|error| {
                tracing::warn!(error, "TokenReview failed");
                None
            });
            return user.ok_or_else(Status::unauthorized);
        }
        match refused {
            true => Err(Status::unauthorized()),
            false => Ok(Arc::new(UserInfo::anonymous())),
        }
    }

    /// The user certificates speak of. Authorities are read anew each time: few ask, and files may be replaced.
    fn known(
        &self,
        certificates: &[CertificateDer<'static>],
        headers: &HeaderMap,
    ) -> Result<Option<Arc<UserInfo>>, AuthError> {
        if certificates.is_empty() {
            return Ok(None);
        }
        let given = Credentials {
            client_certificates: certificates,
            headers,
        };
        self.authorities()?
            .authenticator()?
            .authenticate(&given, Timestamp::now())
    }

    /// Whose certificates count now.
    pub(crate) fn authorities(&self) -> Result<Authorities, AuthError> {
        let flags = &self.flags;
        let files = Authorities {
            client_ca_pem: flags.client_ca_file.as_deref().map(read).transpose()?,
            front_proxy: match &flags.requestheader_client_ca_file {
                Some(path) => Some(flags.front_proxy(read(path)?)),
                None => None,
            },
        };
        let published = self.published.iter().flat_map(Informer::list).next();
        let data = published.and_then(|map| map.data.clone()).unwrap_or_default();
        Ok(files.or(Authorities::published(&data)))
    }
}

fn read(path: &Path) -> Result<Vec<u8>, AuthError> {
    std::fs::read(path)
        .map_err(|error| AuthError::Certificate(format!("cannot read {}: {error}", path.display())))
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::time::Duration;

    use http::{Request, Response};
    use http_body_util::{BodyExt, Full};
    use kube::client::Body;
    use parking_lot::Mutex;
    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
    use serde_json::{Value, json};

    use super::*;
    use crate::flags::tests::flags;
    use crate::reviews::Lifetimes;

    /// An API server that knows the token `good` as `prometheus`, who may read /metrics; and what it was asked.
    #[derive(Default)]
    struct Api(Mutex<Vec<String>>);

    impl Api {
        fn reviews(self: &Arc<Self>) -> Option<Reviews> {
            let api = self.clone();
            let service = tower::service_fn(move |request: Request<Body>| {
                let api = api.clone();
                async move { Ok::<_, Infallible>(api.answer(request).await) }
            });
            let lifetime = Duration::from_secs(600);
            let lifetimes = Lifetimes {
                token: lifetime,
                allowed: lifetime,
                denied: lifetime,
            };
            Some(Reviews::new(kube::Client::new(service, "default"), lifetimes))
        }

        async fn answer(&self, request: Request<Body>) -> Response<Full<bytes::Bytes>> {
            let body = request.into_body().collect().await.unwrap().to_bytes();
            let mut review: Value = serde_json::from_slice(&body).unwrap();
            let spec = &review["spec"];
            let (asked, status) = if review["kind"] == "TokenReview" {
                let good = spec["token"] == "good";
                let user = json!({"username": "prometheus", "groups": ["system:authenticated"]});
                (
                    "token".to_owned(),
                    json!({"authenticated": good, "user": good.then_some(user)}),
                )
            } else {
                let path = spec["nonResourceAttributes"]["path"].clone();
                let allowed = spec["user"] == "prometheus" && path == "/metrics";
                (format!("{} {path}", spec["user"]), json!({"allowed": allowed}))
            };
            self.0.lock().push(asked);
            review["status"] = status;
            Response::new(Full::new(review.to_string().into()))
        }
    }

    fn request(path: &str, token: &str) -> Parts {
        let mut request = Request::get(path);
        if !token.is_empty() {
            request = request.header("authorization", format!("Bearer {token}"));
        }
        request.body(()).unwrap().into_parts().0
    }

    #[tokio::test]
    async fn authorizes_everything_but_health() {
        let api = Arc::new(Api::default());
        let gate = Gate::new(flags(""), None, api.reviews(), api.reviews());
        let forbidden = r#"forbidden: User "system:anonymous" cannot get path "/metrics""#;
        let table = [
            ("/healthz", "", Ok(())),
            ("/metrics", "", Err((403, forbidden))),
            ("/metrics", "bad", Err((401, "Unauthorized"))),
            ("/healthz", "bad", Err((401, "Unauthorized"))),
            ("/metrics", "good", Ok(())),
            ("/metrics", "good", Ok(())),
        ];
        for (path, token, expected) in table {
            let outcome = gate.check(&[], &request(path, token), None, || ()).await;
            let told = outcome
                .as_ref()
                .copied()
                .map_err(|s| (s.code, s.message.as_str()));
            assert_eq!(told, expected, "{path} {token}");
        }
        let asked = [
            r#""system:anonymous" "/metrics""#,
            "token",
            "token",
            r#""prometheus" "/metrics""#,
        ];
        assert_eq!(*api.0.lock(), asked, "each once");
    }

    #[tokio::test]
    async fn serves_only_health_without_kubeconfigs() {
        let gate = Gate::new(flags(""), None, None, None);
        assert!(gate.check(&[], &request("/livez", ""), None, || ()).await.is_ok());
        let refused = gate.check(&[], &request("/metrics", "good"), None, || ()).await;
        assert_eq!(refused.unwrap_err().code, 403, "tokens count as none");
    }

    fn ca(name: &str) -> (CertificateParams, KeyPair) {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, name);
        (
            params,
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
        )
    }

    fn master(ca: &(CertificateParams, KeyPair)) -> CertificateDer<'static> {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.distinguished_name.push(DnType::CommonName, "admin");
        params
            .distinguished_name
            .push(DnType::OrganizationName, "system:masters");
        params.extended_key_usages = vec![rcgen::ExtendedKeyUsagePurpose::ClientAuth];
        let issuer = Issuer::from_params(&ca.0, &ca.1);
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        params.signed_by(&key, &issuer).unwrap().der().clone()
    }

    #[tokio::test]
    async fn accepts_certificates_from_the_client_ca() {
        let (own, other) = (ca("own"), ca("other"));
        let file = std::env::temp_dir().join(format!("keelson-gate-{}.crt", std::process::id()));
        std::fs::write(&file, own.0.self_signed(&own.1).unwrap().pem()).unwrap();
        let flags = flags(&format!("--client-ca-file={}", file.display()));
        let gate = Gate::new(flags, None, None, None);
        let metrics = request("/metrics", "");
        assert!(gate.check(&[master(&own)], &metrics, None, || ()).await.is_ok());
        let refused = gate.check(&[master(&other)], &metrics, None, || ()).await;
        assert_eq!(refused.unwrap_err().code, 401);
        std::fs::remove_file(file).unwrap();
    }
}
