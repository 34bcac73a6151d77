//! A fake API server that signs certificate requests.

#![expect(
    clippy::disallowed_types,
    reason = "the mock signer is independent of the real one"
)]

use super::Purpose;
use http::{Method, Request, Response};
use http_body_util::BodyExt;
use jiff::Timestamp;
use kube::client::Body;
use rcgen::{BasicConstraints, CertificateParams, CertificateSigningRequestParams, IsCa, Issuer, KeyPair};
use rustls_pki_types::CertificateDer;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

pub(super) const SECOND: Duration = Duration::from_secs(1);

/// A fake signer that issues certificates valid for `life` and records the requests.
pub(super) struct Signer {
    ca: Issuer<'static, KeyPair>,
    /// The authority's own certificate.
    pub root: CertificateDer<'static>,
    life: Duration,
    refuse: bool,
    /// Whether it certifies another key than the requested one.
    pub swaps_key: AtomicBool,
    pub requests: parking_lot::Mutex<Vec<(Timestamp, Value)>>,
}

impl Signer {
    pub fn new(life: Duration, refuse: bool) -> Arc<Self> {
        let mut params = CertificateParams::new(vec![]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        Arc::new(Self {
            root: params.self_signed(&key).unwrap().der().clone(),
            ca: Issuer::new(params, key),
            life,
            refuse,
            swaps_key: AtomicBool::new(false),
            requests: parking_lot::Mutex::default(),
        })
    }

    pub fn client(self: &Arc<Self>) -> kube::Client {
        let signer = self.clone();
        let service = tower::service_fn(move |request: Request<Body>| {
            let signer = signer.clone();
            async move { Ok::<_, std::convert::Infallible>(signer.answer(request).await) }
        });
        kube::Client::new(service, "default")
    }

    async fn answer(&self, request: Request<Body>) -> Response<Body> {
        assert_eq!(
            request.uri().path(),
            "/apis/certificates.k8s.io/v1/certificatesigningrequests"
        );
        let (method, query) = (
            request.method().clone(),
            request.uri().query().unwrap_or_default().to_owned(),
        );
        let value = if method == Method::POST {
            let bytes = request.into_body().collect().await.unwrap().to_bytes();
            let mut made: Value = serde_json::from_slice(&bytes).unwrap();
            made["metadata"] = json!({"name": "csr-1", "resourceVersion": "1", "uid": "u"});
            self.requests.lock().push((Timestamp::now(), made.clone()));
            made
        } else if query.contains("watch=true") {
            // The watch has nothing to add to the list.
            return Response::new(Body::from(Vec::new()));
        } else {
            assert!(query.contains("fieldSelector=metadata.name%3Dcsr-1"), "{query}");
            let mut signed = self.requests.lock().last().unwrap().1.clone();
            signed["status"] = self.status(&signed);
            json!({"apiVersion": "certificates.k8s.io/v1", "kind": "CertificateSigningRequestList",
                   "metadata": {"resourceVersion": "2"}, "items": [signed]})
        };
        Response::new(Body::from(serde_json::to_vec(&value).unwrap()))
    }

    fn status(&self, request: &Value) -> Value {
        use base64::Engine;
        let engine = base64::engine::general_purpose::STANDARD;
        if self.refuse {
            return json!({"conditions": [{"type": "Denied", "status": "True", "reason": "No", "message": "not you"}]});
        }
        let pem = String::from_utf8(
            engine
                .decode(request["spec"]["request"].as_str().unwrap())
                .unwrap(),
        )
        .unwrap();
        let mut asked = CertificateSigningRequestParams::from_pem(&pem).unwrap();
        validity(&mut asked.params, Duration::ZERO, self.life);
        let cert = match self.swaps_key.load(Ordering::Relaxed) {
            true => asked.params.signed_by(
                &KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
                &self.ca,
            ),
            false => asked.signed_by(&self.ca),
        };
        let cert = cert.unwrap().pem();
        json!({"conditions": [{"type": "Approved", "status": "True"}], "certificate": engine.encode(cert)})
    }
}

/// From `age` ago until `left` from now.
fn validity(params: &mut CertificateParams, age: Duration, left: Duration) {
    let now = Duration::from_secs(Timestamp::now().as_second().unsigned_abs());
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    params.not_before = epoch + (now - age);
    params.not_after = epoch + (now + left);
}

/// A certificate in place that is `age` old and ends in `left`.
pub(super) fn in_place(purpose: &Purpose, dir: &Path, age: Duration, left: Duration) -> PathBuf {
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let mut params = CertificateParams::new(vec![]).unwrap();
    validity(&mut params, age, left);
    let pem = format!(
        "{}{}",
        params.self_signed(&key).unwrap().pem(),
        key.serialize_pem()
    );
    purpose
        .store(dir, &pem, Timestamp::from_second(1).unwrap())
        .unwrap()
}
