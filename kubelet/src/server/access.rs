//! Authentication and authorization: client certificates, TokenReview and SubjectAccessReview.

use super::path::RequestPath;
use crate::settings::ServerConfig;
use http::{Method, Request, StatusCode};
use keelson_base::tls::Followed;
use keelson_identity::authn::{
    Authenticator, Credentials, bearer, client_ca::ClientCa, union::with_group, x509::X509,
};
use keelson_serving::{Attributes, Reviews, UserInfo};
use rustls_pki_types::CertificateDer;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The gate before every route.
pub(super) struct Access {
    reviews: Reviews,
    /// TLS accepts any certificate; this verifies it for each request.
    client_ca: Option<(PathBuf, Followed<X509>)>,
    node: String,
    anonymous: bool,
    token_webhook: bool,
    authorize: bool,
}

impl Access {
    pub(super) fn new(client: kube::Client, settings: &ServerConfig, node: String) -> io::Result<Self> {
        let follow = |path: &PathBuf| {
            load_client_ca(path).map(|ca| (path.clone(), Followed::new(vec![path.clone()], ca)))
        };
        Ok(Access {
            client_ca: settings.client_ca.as_ref().map(follow).transpose()?,
            reviews: Reviews::new(client, settings.cache_lifetimes),
            node,
            anonymous: settings.anonymous,
            token_webhook: settings.token_webhook,
            authorize: settings.webhook_authorization,
        })
    }

    /// Authenticates and authorizes a request. Returns whether it had credentials.
    pub(super) async fn check<B>(
        &self,
        certs: &[CertificateDer<'static>],
        request: &Request<B>,
        path: &RequestPath<'_>,
    ) -> Result<bool, (StatusCode, String)> {
        let user = self
            .authenticate(certs, request)
            .await
            .ok_or((StatusCode::UNAUTHORIZED, "Unauthorized".to_owned()))?;
        let has_credentials = user.name != UserInfo::anonymous().name;
        if !self.authorize {
            return Ok(has_credentials);
        }
        let verb = verb(request.method(), path);
        let subresources = subresources(path);
        for subresource in subresources {
            match self
                .reviews
                .allowed(&self.attributes(&user, verb, subresource))
                .await
            {
                Ok(true) => return Ok(has_credentials),
                Ok(false) => {}
                Err(why) => {
                    let message = format!(
                        "Authorization error (user={}, verb={verb}, resource=nodes, subresource={subresource})",
                        user.name
                    );
                    tracing::warn!(user = %user.name, %why, "authorization failed");
                    return Err((StatusCode::INTERNAL_SERVER_ERROR, message));
                }
            }
        }
        let asked = subresources.join(" ");
        Err((
            StatusCode::FORBIDDEN,
            format!(
                "Forbidden (user={}, verb={verb}, resource=nodes, subresource(s)=[{asked}])",
                user.name
            ),
        ))
    }

    async fn authenticate<B>(
        &self,
        certs: &[CertificateDer<'static>],
        request: &Request<B>,
    ) -> Option<Arc<UserInfo>> {
        let mut anonymous = self.anonymous;
        if let Some((path, ca)) = &self.client_ca {
            let given = Credentials {
                client_certificates: certs,
                headers: request.headers(),
            };
            match ca
                .get(|| load_client_ca(path))
                .authenticate(&given, jiff::Timestamp::now())
            {
                Ok(Some(user)) => return Some(with_group(user)),
                Ok(None) => {}
                Err(error) => {
                    tracing::info!(%error, "client certificate rejected");
                    anonymous = false;
                }
            }
        }
        if let Some(token) = bearer::token_of(request.headers())
            && self.token_webhook
        {
            return self.reviews.user(&token).await.unwrap_or_else(|why| {
                tracing::warn!(%why, "authentication failed");
                None
            });
        }
        anonymous.then(|| Arc::new(UserInfo::anonymous()))
    }

    fn attributes(&self, user: &Arc<UserInfo>, verb: &'static str, subresource: &'static str) -> Attributes {
        Attributes {
            user: user.clone(),
            verb: verb.into(),
            version: "v1".into(),
            resource: "nodes".into(),
            subresource: subresource.into(),
            name: self.node.clone(),
            is_resource: true,
            ..Attributes::default()
        }
    }
}

fn load_client_ca(path: &Path) -> io::Result<X509> {
    let ca = ClientCa::from_pem(&std::fs::read(path)?).map_err(io::Error::other)?;
    Ok(X509(Arc::new(ca)))
}

/// A WebSocket begins with GET, and must not let a reader of `nodes/proxy` run commands.
fn verb(method: &Method, path: &RequestPath) -> &'static str {
    match *method {
        _ if path.is_stream() => "create",
        Method::POST => "create",
        Method::PUT => "update",
        Method::PATCH => "patch",
        Method::DELETE => "delete",
        _ => "get",
    }
}

/// The node subresources that open a path: the fine-grained one first, `proxy` as the old catch-all.
fn subresources(path: &RequestPath) -> &'static [&'static str] {
    match path.first() {
        "stats" => &["stats"],
        "metrics" => &["metrics"],
        "logs" => &["log"],
        "checkpoint" => &["checkpoint"],
        "pods" | "runningpods" => &["pods", "proxy"],
        "healthz" => &["healthz", "proxy"],
        "configz" | "flagz" => &["configz", "proxy"],
        "statusz" => &["statusz", "proxy"],
        _ => &["proxy"],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_need_their_subresource() {
        for (path, want) in [
            ("/stats/summary", &["stats"][..]),
            ("/metrics/cadvisor", &["metrics"]),
            ("/pods", &["pods", "proxy"]),
            ("/exec/ns/p/c", &["proxy"]),
            ("/containerLogs/ns/p/c", &["proxy"]),
            ("/", &["proxy"]),
        ] {
            assert_eq!(
                subresources(&RequestPath::of(&path.parse().unwrap())),
                want,
                "{path}"
            );
        }
    }

    #[test]
    fn streams_need_create_with_any_method() {
        let verb_of = |path: &str| verb(&Method::GET, &RequestPath::of(&path.parse().unwrap()));
        for path in [
            "/exec/ns/p/c",
            "/attach/ns/p/c",
            "//portForward/ns/p",
            "/run/ns/p/c",
        ] {
            assert_eq!(verb_of(path), "create", "{path}");
        }
        assert_eq!(verb_of("/containerLogs/ns/p/exec"), "get");
    }

    #[tokio::test]
    async fn unreviewed_credentials_count_as_anonymous() {
        let server = tower::service_fn(|_| async {
            Err::<http::Response<kube::client::Body>, _>(io::Error::other("down"))
        });
        let client = kube::Client::new(server, "default");
        let lifetimes = keelson_serving::Lifetimes {
            token: Default::default(),
            allowed: Default::default(),
            denied: Default::default(),
        };
        for (anonymous, token_webhook, header, is_accepted) in [
            (true, false, "Bearer a", true),
            (true, true, "Basic a", true),
            (true, true, "Bearer a", false),
            (false, false, "Bearer a", false),
        ] {
            let access = Access {
                reviews: Reviews::new(client.clone(), lifetimes),
                client_ca: None,
                node: "n1".into(),
                anonymous,
                token_webhook,
                authorize: false,
            };
            let request = Request::get("/")
                .header("authorization", header)
                .body(())
                .unwrap();
            let user = access.authenticate(&[], &request).await;
            let expected = is_accepted.then(|| UserInfo::anonymous().name);
            assert_eq!(user.map(|user| user.name.clone()), expected, "{header}");
        }
    }
}
