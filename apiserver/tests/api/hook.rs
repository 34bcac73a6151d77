//! A webhook server of a test's own: what it answers depends on the path it is asked at.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use parking_lot::Mutex;
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

/// How long the slow one thinks.
pub const SLOW: Duration = Duration::from_secs(2);

/// A running webhook server.
pub struct Hook {
    pub port: u16,
    /// What its certificate is signed by, as configurations carry it.
    pub ca_bundle: String,
    /// The requests to the paths `audit`, `images`, `mirror` and `record*`, and the first to `starting`. For `transport`,
    /// the HTTP version and the query.
    pub heard: Heard,
}

type Heard = Arc<Mutex<Vec<Value>>>;

impl Hook {
    /// Listens on localhost, with a certificate for it and for the Service `hook` of the namespace `default`.
    pub async fn start() -> Self {
        Self::start_with(rcgen::IsCa::NoCa).await
    }

    /// As [`Self::start`], with these basic constraints in the server's own certificate.
    pub async fn start_with(is_ca: rcgen::IsCa) -> Self {
        let names = vec!["localhost".to_owned(), "hook.default.svc".to_owned()];
        let issuer_key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let mut issuer = rcgen::CertificateParams::new(Vec::new()).unwrap();
        issuer.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let ca = issuer.self_signed(&issuer_key).unwrap();
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let issuer = rcgen::Issuer::new(issuer, issuer_key);
        let mut params = rcgen::CertificateParams::new(names).unwrap();
        params.is_ca = is_ca;
        let cert = params.signed_by(&key, &issuer).unwrap();
        let key = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(key.serialize_der()));
        let mut config = rustls::ServerConfig::builder_with_provider(keelson_base::tls::provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![cert.der().clone()], key)
            .unwrap();
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let acceptor = TlsAcceptor::from(Arc::new(config));
        let heard = Heard::default();
        let hearing = heard.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (acceptor, heard) = (acceptor.clone(), hearing.clone());
                stream.set_nodelay(true).unwrap();
                tokio::spawn(async move {
                    // Who does not trust the certificate goes away here.
                    let Ok(stream) = acceptor.accept(stream).await else {
                        return;
                    };
                    let service = service_fn(move |request| serve(request, heard.clone()));
                    let builder = auto::Builder::new(TokioExecutor::new());
                    let _ = builder.serve_connection(TokioIo::new(stream), service).await;
                });
            }
        });
        Self {
            port,
            ca_bundle: STANDARD.encode(ca.pem()),
            heard,
        }
    }

    /// `clientConfig` of what is asked at this path.
    pub fn at(&self, path: &str) -> Value {
        json!({"url": format!("https://localhost:{}/{path}", self.port), "caBundle": self.ca_bundle})
    }
}

async fn serve(
    request: http::Request<Incoming>,
    heard: Heard,
) -> Result<http::Response<Full<Bytes>>, Infallible> {
    let transport = json!([format!("{:?}", request.version()), request.uri().query()]);
    let path = request.uri().path()[1..].to_owned();
    let caller = json!(
        request
            .headers()
            .get("authorization")
            .map_or("anonymous", |header| header.to_str().unwrap())
    );
    let body = request.into_body().collect().await.unwrap().to_bytes();
    let review: Value = serde_json::from_slice(&body).unwrap();
    let refusal = |code: u16, header: &str, value: &str| {
        let response = http::Response::builder().status(code).header(header, value);
        Ok(response.body(Full::default()).unwrap())
    };
    match path.as_str() {
        unclean if unclean.starts_with('/') || unclean.contains("./") => {
            return refusal(307, "location", "/allow");
        }
        "moved" => return refusal(307, "location", "/mirror"),
        "directory" => return refusal(307, "location", "/directory/"),
        "multi-status" => return refusal(207, "retry-after", "0"),
        "oversized-error" => {
            let response = http::Response::builder().status(500);
            return Ok(response.body("x".repeat(7 << 20).into()).unwrap());
        }
        "transport" => heard.lock().push(transport),
        "overloaded" => return refusal(429, "retry-after", "0"),
        "starting" if heard.lock().is_empty() => {
            heard.lock().push(review);
            return refusal(503, "retry-after", "1");
        }
        _ => {}
    }
    if path == "audit" {
        heard.lock().push(review);
        return Ok(http::Response::default());
    }
    if path == "images" {
        let status = match review["spec"]["containers"][0]["image"].as_str().unwrap() {
            "garbled" => json!("no status"),
            "verbose" => json!({"allowed": false, "reason": "x".repeat(7 << 20)}),
            image => json!({"allowed": image == "good"}),
        };
        heard.lock().push(review);
        return Ok(http::Response::new(json!({"status": status}).to_string().into()));
    }
    if path == "mirror" || path.starts_with("record") {
        heard.lock().push(review.clone());
    }
    if matches!(path.as_str(), "slow" | "convert-slowly") {
        tokio::time::sleep(SLOW).await;
    }
    let mut response = answer(&path, &review["request"]);
    response["auditAnnotations"] = json!({"caller": caller});
    response["uid"] = review["request"]["uid"].clone();
    let review = json!({"apiVersion": review["apiVersion"], "kind": review["kind"], "response": response});
    Ok(http::Response::new(Full::new(Bytes::from(review.to_string()))))
}

fn conversion(path: &str, request: &Value) -> Value {
    match path {
        "refuse" => json!({"result": {"status": "Failure", "message": "not today"}}),
        "rename" => {
            let mut object = converted(
                &request["objects"][0],
                request["desiredAPIVersion"].as_str().unwrap(),
            );
            object["metadata"]["name"] = "other".into();
            json!({"result": {"status": "Success"}, "convertedObjects": [object]})
        }
        _ => {
            let desired = request["desiredAPIVersion"].as_str().unwrap();
            let objects = request["objects"].as_array().unwrap().iter();
            let converted: Vec<Value> = objects.map(|object| converted(object, desired)).collect();
            json!({"result": {"status": "Success"}, "convertedObjects": converted})
        }
    }
}

fn answer(path: &str, request: &Value) -> Value {
    let object = &request["object"];
    let patch = |operations: Value| {
        let patch = STANDARD.encode(operations.to_string());
        json!({"allowed": true, "patch": patch, "patchType": "JSONPatch"})
    };
    let denied = |message: String| json!({"allowed": false, "status": {"message": message, "code": 403}});
    match path {
        "deny" | "record-and-deny" => {
            let text = |field: &str| request[field].as_str().unwrap_or_default();
            denied(format!("{} {}", text("operation"), text("name")))
        }
        // Configmaps that say so, and pods of the image `bad`.
        "judge" if object["data"]["deny"] == "yes" || object["spec"]["containers"][0]["image"] == "bad" => {
            json!({"allowed": false, "status": {"reason": "it is not compliant"}})
        }
        "judge" => json!({"allowed": true, "warnings": ["looked at"]}),
        // As the options of a connection are sent.
        "attach"
            if object["kind"] == "PodAttachOptions"
                && object["container"] == "a"
                && object["stdin"] == true =>
        {
            denied("attaching is not allowed".to_owned())
        }
        "first" if object["data"]["start"] == "yes" => {
            patch(json!([{"op": "add", "path": "/data/first", "value": "yes"}]))
        }
        "second" if object["data"]["first"] == "yes" => {
            patch(json!([{"op": "add", "path": "/data/second", "value": "yes"}]))
        }
        // One more each time it is asked.
        "count" => {
            let count = object["data"]["count"]
                .as_str()
                .map_or(0, |count| count.parse::<u64>().unwrap())
                + 1;
            patch(json!([{"op": "add", "path": "/data/count", "value": count.to_string()}]))
        }
        "init" => patch(json!([{"op": "add", "path": "/spec/initContainers",
            "value": [{"name": "added", "image": "added"}]}])),
        "mirror" => patch(json!([{"op": "add", "path": "/spec/containers/0/image", "value": "mirror/a"}])),
        "label" => patch(json!([{"op": "add", "path": "/metadata/labels", "value": {"by": "hook"}}])),
        "move" => patch(json!([{"op": "replace", "path": "/metadata/namespace", "value": "kube-system"}])),
        "convert" | "convert-slowly" | "refuse" | "rename" => conversion(path, request),
        // Told by what only `v1` has.
        "port"
            if object["hostPort"]
                .as_str()
                .is_some_and(|text| text.ends_with(":1")) =>
        {
            denied("not that port".to_owned())
        }
        // The patch is the text of an annotation.
        "as-annotated" => match object["metadata"]["annotations"]["patch"].as_str() {
            Some(text) => json!({"allowed": true, "patch": STANDARD.encode(text), "patchType": "JSONPatch"}),
            None => json!({"allowed": true}),
        },
        "oversized" => denied("x".repeat(7 << 20)),
        "deep" => json!({"allowed": false, "status": {"details": nested()}}),
        "deep-patch" => patch(json!([{"op": "add", "path": "/data", "value": nested()}])),
        "deny-with-bad-patch" => {
            json!({"allowed": false, "patch": STANDARD.encode("["), "patchType": "JSONPatch"})
        }
        "other-container" => patch(json!([{"op": "add", "path": "/container", "value": "other"}])),
        "broken" => patch(json!([{"op": "remove", "path": "/nope"}])),
        _ => json!({"allowed": true}),
    }
}

/// A value that is nested deeper than the API server reads.
fn nested() -> Value {
    (0..130).fold(Value::Null, |inner, _| Value::Array(vec![inner]))
}

/// `hostPort` of `v1` is `host` and `port` of `v2`.
fn converted(object: &Value, desired: &str) -> Value {
    let mut object = object.clone();
    object["apiVersion"] = desired.into();
    let fields = object.as_object_mut().unwrap();
    let mut take = |name: &str| match fields.remove(name) {
        Some(Value::String(text)) => Some(text),
        _ => None,
    };
    match (take("hostPort"), take("host"), take("port")) {
        (Some(both), _, _) => {
            let (host, port) = both.split_once(':').unwrap_or((&both, ""));
            object["host"] = host.into();
            object["port"] = port.into();
        }
        (None, None, None) => {}
        (None, host, port) => {
            object["hostPort"] = format!("{}:{}", host.unwrap_or_default(), port.unwrap_or_default()).into();
        }
    }
    object
}
