//! Client certificates, the verification of backends, and TLS passthrough.

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::RootCertStore;
use rustls::server::WebPkiClientVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::*;
use crate::certificate;

pub(super) struct Ca(pub CertifiedIssuer<'static, KeyPair>);

pub(super) struct Identity {
    pub certificate: String,
    key: String,
    resolver: Arc<SingleCertAndKey>,
}

fn parameters(name: &str, hosts: Vec<String>) -> CertificateParams {
    let mut parameters = CertificateParams::new(hosts).unwrap();
    parameters.distinguished_name = rcgen::DistinguishedName::new();
    parameters
        .distinguished_name
        .push(DnType::OrganizationName, "A, B");
    parameters.distinguished_name.push(DnType::CommonName, name);
    parameters
}

impl Ca {
    pub(super) fn new() -> Self {
        let mut parameters = parameters("ca", Vec::new());
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Self(
            CertifiedIssuer::self_signed(
                parameters,
                KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
            )
            .unwrap(),
        )
    }

    pub(super) fn issue(&self, name: &str) -> Identity {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let certificate = parameters(name, vec![name.to_owned()])
            .signed_by(&key, &self.0)
            .unwrap();
        let private = key.serialize_der().try_into().unwrap();
        let pair = CertifiedKey::from_der(
            vec![certificate.der().clone()],
            private,
            &keelson_base::tls::provider(),
        );
        Identity {
            certificate: certificate.pem(),
            key: key.serialize_pem(),
            resolver: Arc::new(pair.unwrap().into()),
        }
    }

    fn roots(&self) -> RootCertStore {
        let mut roots = RootCertStore::empty();
        roots.add(self.0.der().clone()).unwrap();
        roots
    }

    /// A TLS backend that reports the name that it was asked for, and whether the client has a certificate of this CA.
    async fn server(&self, name: &str) -> SocketAddr {
        let clients = WebPkiClientVerifier::builder_with_provider(
            Arc::new(self.roots()),
            keelson_base::tls::provider(),
        );
        let clients = clients.allow_unauthenticated().build().unwrap();
        let config =
            keelson_base::tls::server_config(self.issue(name).resolver, clients, &[], &Default::default());
        let (acceptor, (listener, address)) = (TlsAcceptor::from(config.unwrap()), listener().await);
        tokio::spawn(async move {
            loop {
                let Ok(stream) = acceptor.accept(listener.accept().await.unwrap().0).await else {
                    continue;
                };
                let state = stream.get_ref().1;
                let seen = format!(
                    "name={:?} client={}",
                    state.server_name(),
                    state.peer_certificates().is_some()
                );
                answer(stream, |_| format!("200 OK\nX-Seen: {seen}\n\n")).await;
            }
        });
        address
    }
}

impl Proxy {
    /// Requests `path` of `a.test` on a connection for `name`. The answer is empty if the connection fails.
    pub(super) async fn ask_tls(&self, name: &'static str, own: Option<&Identity>, path: &str) -> String {
        let mut config = keelson_base::any_server_config(None).unwrap();
        if let Some(own) = own {
            config.client_auth_cert_resolver = own.resolver.clone();
        }
        let stream = TcpStream::connect(self.https).await.unwrap();
        let mut response = String::new();
        if let Ok(mut stream) = TlsConnector::from(Arc::new(config))
            .connect(name.try_into().unwrap(), stream)
            .await
        {
            let request = format!("GET {path} HTTP/1.0\r\nHost: a.test\r\nSsl_Client_Verify: forged\r\n\r\n");
            stream.write_all(request.as_bytes()).await.unwrap();
            _ = stream.read_to_string(&mut response).await;
        }
        response
    }
}

#[tokio::test]
async fn client_certificate_protects_the_whole_host() {
    let (ca, backend) = (Ca::new(), echo().await);
    let (ann, stranger) = (ca.issue("ann"), Ca::new().issue("ann"));
    let annotations = [
        ("auth-tls-secret", "one/ca"),
        ("auth-tls-pass-certificate-to-upstream", "true"),
    ];
    let protected = with_annotations(ingress("one/admin", "a.test", &["/admin"]), &annotations);
    let solver = ingress("one/solver", "a.test", &["=/.well-known/acme-challenge/token"]);
    let proxy = Proxy::with_table("", table(&[web(), protected, solver]), |_| vec![backend]).await;
    assert_has(&proxy.ask_tls("a.test", Some(&ann), "/").await, &["503"]);
    proxy.provide(&[("ca.crt", &ca.0.pem())]);
    for path in ["/", "/admin"] {
        let response = proxy.ask_tls("a.test", Some(&ann), path).await;
        assert_has(
            &response,
            &[
                "seen-ssl-client-verify: SUCCESS",
                "subject-dn: CN=ann,O=A\\, B\r",
                "issuer-dn: CN=ca,",
                "cert: -----BEGIN%20CERTIFICATE-----%0AMII",
            ],
        );
        assert!(!response.contains("forged"), "{response}");
        assert_has(&proxy.ask_tls("a.test", None, path).await, &["400 Bad"]);
        assert_has(
            &proxy.ask_tls("a.test", Some(&stranger), path).await,
            &["400 Bad"],
        );
        assert_has(&proxy.ask_tls("b.test", Some(&ann), path).await, &["421"]);
        assert_has(&proxy.ask(&format!("GET {path}"), "\n").await, &["400 Bad"]);
    }
    assert_has(
        &proxy.ask("GET /.well-known/acme-challenge/token", "\n").await,
        &["200 OK"],
    );
    assert_has(
        &proxy.ask("GET /.well-known/acme-challenge/other", "\n").await,
        &["400 Bad"],
    );
}

#[tokio::test]
async fn applies_the_options_for_client_certificates() {
    let (ca, backend) = (Ca::new(), [echo().await]);
    let clients = [
        Some(ca.issue("ann")),
        Some(ca.issue("bob")),
        Some(Ca::new().issue("ann")),
        None,
    ];
    for (name, value, expected) in [
        (
            "auth-tls-verify-client",
            "optional",
            ["SUCCESS", "SUCCESS", "400 Bad", "NONE"],
        ),
        (
            "auth-tls-verify-client",
            "optional_no_ca",
            ["SUCCESS", "SUCCESS", "FAILED", "NONE"],
        ),
        ("auth-tls-verify-client", "off", ["NONE"; 4]),
        (
            "auth-tls-match-cn",
            "CN=(ann|cy),",
            ["SUCCESS", "403 For", "400 Bad", "400 Bad"],
        ),
        (
            "auth-tls-error-page",
            "https://b.test/",
            ["SUCCESS", "SUCCESS", "302 Found", "302 Found"],
        ),
    ] {
        let ingress = with_annotations(web(), &[("auth-tls-secret", "ca"), (name, value)]);
        let proxy = Proxy::start("", ingress, &backend).await;
        proxy.provide(&[("ca.crt", &ca.0.pem())]);
        for (client, expected) in clients.iter().zip(expected) {
            assert_has(&proxy.ask_tls("a.test", client.as_ref(), "/").await, &[expected]);
        }
    }
}

#[tokio::test]
async fn backend_must_prove_its_name() {
    let ca = Ca::new();
    let (backend, own) = ([ca.server("inner.test").await], ca.issue("proxy"));
    for (name, verify, trusted, expected) in [
        ("inner.test", "on", &ca, "name=Some(\"inner.test\") client=true"),
        ("other.test", "on", &ca, "502"),
        ("inner.test", "on", &Ca::new(), "502"),
        (
            "other.test",
            "off",
            &Ca::new(),
            "name=Some(\"other.test\") client=true",
        ),
    ] {
        let annotations = [
            ("backend-protocol", "HTTPS"),
            ("proxy-ssl-secret", "inner"),
            ("proxy-ssl-server-name", "on"),
            ("proxy-ssl-name", name),
            ("proxy-ssl-verify", verify),
        ];
        let proxy = Proxy::start("", with_annotations(web(), &annotations), &backend).await;
        assert_has(&proxy.ask("GET /", "\n").await, &["503"]);
        proxy.provide(&[
            ("ca.crt", &trusted.0.pem()),
            ("tls.crt", &own.certificate),
            ("tls.key", &own.key),
        ]);
        assert_has(&proxy.ask("GET /", "\n").await, &[expected]);
    }
}

#[tokio::test]
async fn remote_authenticator_needs_a_trusted_certificate() {
    let (ca, backend) = (Ca::new(), [echo().await]);
    for (server, expected) in [
        (ca.server("localhost").await, "200 OK"),
        (ca.server("other.test").await, "500"),
        (Ca::new().server("localhost").await, "500"),
    ] {
        let ingress = annotated(
            web(),
            "auth-url",
            &format!("https://localhost:{}/", server.port()),
        );
        let proxy = Proxy::start("", ingress, &backend).await;
        let roots = keelson_base::tls::ServerRoots::new(vec![ca.0.der().clone()]).unwrap();
        let trusted = keelson_base::tls::client_config_for(roots, None).unwrap();
        proxy.shared.remotes.config.set(Some(Arc::new(trusted))).unwrap();
        assert_has(&proxy.ask("GET /", "\n").await, &[expected]);
    }
}

#[tokio::test]
async fn passthrough_leaves_the_handshake_to_the_backend() {
    let ca = Ca::new();
    let (backend, own) = ([ca.server("a.test").await], ca.issue("ann"));
    let ingress = annotated(web(), "ssl-passthrough", "true");
    let proxy = Proxy::start("", ingress.clone(), &backend).await;
    assert_has(
        &proxy.ask_tls("a.test", Some(&own), "/").await,
        &["name=Some(\"a.test\") client=true"],
    );
    assert_has(&proxy.ask_tls("b.test", Some(&own), "/").await, &["421"]);
    assert_has(
        &proxy.ask("GET /a", "\n").await,
        &["308", "location: https://a.test/a"],
    );
    let proxy = Proxy::start(
        "",
        annotated(ingress.clone(), "allowlist-source-range", "192.0.2.1"),
        &backend,
    )
    .await;
    assert_eq!(proxy.ask_tls("a.test", None, "/").await, "");
    let with_login = with_annotations(ingress, &[("auth-type", "basic"), ("auth-secret", "users")]);
    assert_has(
        &Proxy::start("", with_login, &backend)
            .await
            .ask_tls("a.test", None, "/")
            .await,
        &["403"],
    );
}

#[tokio::test]
async fn authenticator_gets_the_verified_identity() {
    let (ca, backend) = (Ca::new(), echo().await);
    let authenticator = scripted(|head| {
        let is_boss = head.contains("ssl-client-subject-dn: CN=boss,") && !head.contains("forged");
        format!("{} X\n\n", if is_boss { 200 } else { 403 })
    })
    .await;
    let annotations = [("auth-tls-secret", "ca"), ("auth-url", "http://check.one.svc/")];
    let endpoints = |service: &Key| {
        vec![if service.name == "check" {
            authenticator
        } else {
            backend
        }]
    };
    let proxy = Proxy::with_table("", table(&[with_annotations(web(), &annotations)]), endpoints).await;
    proxy.provide(&[("ca.crt", &ca.0.pem())]);
    for (name, expected) in [("boss", "200 OK"), ("ann", "403 Forbidden")] {
        assert_has(
            &proxy.ask_tls("a.test", Some(&ca.issue(name)), "/").await,
            &[expected],
        );
    }
}

#[tokio::test]
async fn drops_claims_about_a_certificate_on_hosts_that_ask_for_none() {
    let proxy = Proxy::start("", web(), &[echo().await]).await;
    let response = proxy.ask_tls("a.test", None, "/").await;
    assert!(
        response.contains("200 OK") && !response.contains("forged"),
        "{response}"
    );
}

#[tokio::test]
async fn host_omitted_from_tls_gets_a_certificate_of_its_ingress_that_covers_it() {
    let proxy = Proxy::start("", with_tls(web(), "b.test"), &[]).await;
    for (name, expected) in [("a.test", true), ("b.test", false)] {
        let key = Arc::new(certificate::load(&tls_secret(name)).unwrap());
        proxy.shared.state.set_credentials(
            Purpose::Certificate.of(&Key::new("one", "tls")),
            Some(Credentials::Certificate { key, version: 0 }),
        );
        assert_eq!(
            proxy.shared.certificate_for("a.test").is_some(),
            expected,
            "{name}"
        );
    }
}
