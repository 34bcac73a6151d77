//! OIDC, the token webhook and service account tokens.

use std::sync::Arc;
use std::time::Duration;

use http::Method;
use keelson_auth::token::Issuer;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::RwLock;

use super::backend::Backend;
use super::server::{CONFIG_MAPS, Files, OURS, Secured, eventually};
use crate::cluster::Store;

const ACCOUNTS: &str = "/api/v1/namespaces/default/serviceaccounts";
const SECRETS: &str = "/api/v1/namespaces/default/secrets";

fn new_key() -> Issuer {
    Issuer::new(
        "",
        rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
            .unwrap()
            .serialize_pem()
            .as_bytes(),
    )
    .unwrap()
}

fn publish(issuer: &Backend, key: &Issuer) {
    let (url, jwk) = (issuer.url.clone(), key.public_key().to_jwk());
    issuer.respond(move |path, _| match path {
        "/keys" => Some(json!({"keys": [jwk]})),
        "/.well-known/openid-configuration" => {
            Some(json!({"issuer": url, "jwks_uri": format!("{url}/keys")}))
        }
        _ => None,
    });
}

fn id_token(issuer: &Backend, key: &Issuer, overrides: Value) -> String {
    let expiry = jiff::Timestamp::now().as_second() + 3600;
    let mut claims = json!({"iss": issuer.url, "aud": "cluster", "exp": expiry, "sub": "ann", "teams": ["dev"],
        "hd": "a"});
    claims
        .as_object_mut()
        .unwrap()
        .extend(overrides.as_object().unwrap().clone());
    key.sign(&claims).unwrap()
}

#[tokio::test]
async fn oidc_flags_accept_only_valid_tokens_and_follow_key_rotation() {
    let (store, files, key) = (Store::start().await, Files::new(), new_key());
    let issuer = Backend::start(&files).await;
    publish(&issuer, &key);
    let flags = format!(
        "--oidc-issuer-url={} --oidc-client-id=cluster --oidc-ca-file=backend.crt --oidc-signing-algs=ES256 \
         --oidc-groups-claim=teams --oidc-groups-prefix=sso: --oidc-required-claim=hd=a",
        issuer.url
    );
    let server = Secured::start(&store, &files, &flags).await;
    let user = async |key: &Issuer, overrides| server.user_of(&id_token(&issuer, key, overrides)).await;
    eventually("a valid token is accepted", async || {
        !user(&key, json!({})).await.is_null()
    })
    .await;
    let ann =
        json!({"username": format!("{}#ann", issuer.url), "groups": ["sso:dev", "system:authenticated"]});
    assert_eq!(user(&key, json!({})).await, ann);
    let foreign = json!({"iss": format!("{}/other", issuer.url)});
    for invalid in [
        json!({"exp": 1}),
        json!({"aud": "other"}),
        json!({"hd": "b"}),
        foreign,
    ] {
        assert_eq!(user(&key, invalid.clone()).await, Value::Null, "{invalid}");
    }

    let next = new_key();
    assert_eq!(
        user(&next, json!({})).await,
        Value::Null,
        "the key is not published yet"
    );
    publish(&issuer, &next);
    assert_eq!(user(&next, json!({})).await, ann);
    assert_eq!(
        user(&key, json!({})).await,
        Value::Null,
        "the old key is withdrawn"
    );

    issuer.respond(|_, _| None);
    let unknown = server
        .get(
            &id_token(&issuer, &key, json!({})),
            &format!("{CONFIG_MAPS}?timeout=2s"),
        )
        .await;
    assert!(matches!(unknown.code, 401 | 504), "{}", unknown.text);
    assert_eq!(
        user(&next, json!({})).await,
        ann,
        "cached keys outlast a hanging issuer"
    );
}

#[tokio::test]
async fn authentication_config_maps_claims_limits_anonymous_access_and_reloads() {
    let (store, files, key) = (Store::start().await, Files::new(), new_key());
    let issuer = Backend::start(&files).await;
    publish(&issuer, &key);
    let configure = |username: &str| {
        let config = json!({
            "apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthenticationConfiguration",
            "anonymous": {"enabled": true, "conditions": [{"path": "/livez"}]},
            "jwt": [{
                "issuer": {"url": issuer.url, "audiences": ["cluster"],
                    "certificateAuthority": files.read("backend.crt")},
                "claimMappings": {"username": {"expression": username}},
            }],
        });
        files.write("authn.yaml", config);
    };
    configure("'old:' + claims.sub");
    let server = Secured::start(&store, &files, "--authentication-config=authn.yaml").await;
    for (token, path, code) in [
        ("", "/livez", 200),
        ("", "/livez/ping", 401),
        ("", SECRETS, 401),
        ("bad", "/livez", 401),
    ] {
        assert_eq!(server.get(token, path).await.code, code, "{token} {path}");
    }
    let is = async |name: &str| server.user_of(&id_token(&issuer, &key, json!({}))).await["username"] == name;
    eventually("the claims are mapped", async || is("old:ann").await).await;
    configure("claims.sub +");
    eventually("the invalid file is reported", async || {
        assert!(is("old:ann").await);
        files.read("log").contains("claimMappings.username.expression")
    })
    .await;
    configure("'new:' + claims.sub");
    eventually("the file is reloaded", async || is("new:ann").await).await;
}

#[tokio::test]
async fn a_reload_with_a_wrong_issuer_ca_keeps_the_working_configuration() {
    let (store, files, key) = (Store::start().await, Files::new(), new_key());
    let issuer = Backend::start(&files).await;
    publish(&issuer, &key);
    let configure = |authority: String| {
        let config = json!({
            "apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthenticationConfiguration",
            "jwt": [{
                "issuer": {"url": issuer.url, "audiences": ["cluster"], "certificateAuthority": authority},
                "claimMappings": {"username": {"expression": "claims.sub"}},
            }],
        });
        files.write("authn.yaml", config);
    };
    configure(files.read("backend.crt"));
    let server = Secured::start(&store, &files, "--authentication-config=authn.yaml").await;
    configure(
        rcgen::generate_simple_self_signed(["other".to_owned()])
            .unwrap()
            .cert
            .pem(),
    );
    eventually("the failure is counted", async || {
        server.get("root", "/metrics").await.text.lines().any(|line| {
            line.starts_with("apiserver_authentication_config_controller_automatic_reloads_total")
                && line.ends_with(r#"status="failure"} 1"#)
        })
    })
    .await;
    let token = id_token(&issuer, &key, json!({}));
    assert_eq!(server.user_of(&token).await["username"], "ann");
}

#[tokio::test]
async fn token_webhook_is_cached_and_fails_closed() {
    let (store, files) = (Store::start().await, Files::new());
    let webhook = Backend::start(&files).await;
    webhook.review(|spec| match spec["token"].as_str()? {
        "good" => Some(json!({"authenticated": true, "user": {"username": "eve", "groups": ["ops"]}})),
        "elsewhere" => {
            Some(json!({"authenticated": true, "user": {"username": "eve"}, "audiences": ["vault"]}))
        }
        "hang" => None,
        _ => Some(json!({"authenticated": false})),
    });
    let server = Secured::start(
        &store,
        &files,
        "--authentication-token-webhook-config-file=backend.conf",
    )
    .await;
    let eve = json!({"username": "eve", "groups": ["ops", "system:authenticated"]});
    assert_eq!(server.user_of("good").await, eve);
    let reviews = "/apis/authentication.k8s.io/v1/tokenreviews";
    assert_eq!(
        server.create(reviews, json!({"spec": {"token": "good"}})).await["status"]["user"],
        eve
    );
    assert_eq!(
        webhook.requests.lock().len(),
        1,
        "local tokens are not sent, and answers are cached"
    );
    assert_eq!(
        webhook.requests.lock()[0]["apiVersion"],
        "authentication.k8s.io/v1beta1"
    );
    for token in ["bad", "elsewhere"] {
        assert_eq!(server.user_of(token).await, Value::Null, "{token}");
    }
    let static_token = server
        .create(reviews, json!({"spec": {"token": "ann", "audiences": ["vault"]}}))
        .await;
    assert_ne!(static_token["status"]["authenticated"], true);
    assert!(matches!(
        server
            .get("hang", &format!("{CONFIG_MAPS}?timeout=1s"))
            .await
            .code,
        401 | 504
    ));
}

/// Returns the claims, the token in the Secret `ci`, and another token with the same claims.
async fn create_token_secret(server: &Secured, files: &Files) -> (Value, String, String) {
    let account = server
        .create(
            ACCOUNTS,
            json!({"metadata": {"name": "ci"}, "secrets": [{"name": "ci"}]}),
        )
        .await;
    let claims = json!({
        "iss": "kubernetes/serviceaccount", "sub": "system:serviceaccount:default:ci",
        "kubernetes.io/serviceaccount/namespace": "default", "kubernetes.io/serviceaccount/secret.name": "ci",
        "kubernetes.io/serviceaccount/service-account.name": "ci",
        "kubernetes.io/serviceaccount/service-account.uid": account["metadata"]["uid"],
    });
    let key = Issuer::new("", files.read("sa.key").as_bytes()).unwrap();
    let (token, not_stored) = (key.sign(&claims).unwrap(), key.sign(&claims).unwrap());
    let metadata = json!({"name": "ci", "annotations": {"kubernetes.io/service-account.name": "ci"}});
    let secret = json!({"metadata": metadata, "type": "kubernetes.io/service-account-token",
        "stringData": {"token": token}});
    server.create(SECRETS, secret).await;
    (claims, token, not_stored)
}

#[tokio::test]
async fn secret_based_tokens_are_tracked_and_revocable() {
    let (store, files) = (Store::start().await, Files::new());
    let server = Secured::start(&store, &files, "").await;
    let (claims, token, not_stored) = create_token_secret(&server, &files).await;
    let first = server.get(&token, CONFIG_MAPS).await;
    assert!(
        first.headers["warning"]
            .to_str()
            .unwrap()
            .contains("auto-generated secret-based tokens")
    );
    assert_eq!(server.user_of(&token).await["username"], claims["sub"]);
    assert_eq!(server.user_of(&not_stored).await, Value::Null);

    let path = format!("{SECRETS}/ci");
    eventually("the use is recorded", async || {
        server
            .get("root", &path)
            .await
            .text
            .contains("legacy-token-last-used")
    })
    .await;
    for since in [json!("2020-01-01"), Value::Null] {
        let patch = json!({"metadata": {"labels": {"kubernetes.io/legacy-token-invalid-since": since}}});
        server.send("root", Method::PATCH, &path, &[], &patch).await;
        eventually("the label takes effect", async || {
            server.user_of(&token).await.is_null() != since.is_null()
        })
        .await;
    }
    let (last_used, old) = ("kubernetes.io/legacy-token-last-used", "2020-01-01");
    let labels = json!({"kubernetes.io/legacy-token-invalid-since": old, last_used: old});
    let patch = json!({"metadata": {"labels": labels}});
    server.send("root", Method::PATCH, &path, &[], &patch).await;
    eventually("the use of an invalidated token is recorded", async || {
        server.user_of(&token).await.is_null()
            && server.get("root", &path).await.json["metadata"]["labels"][last_used] != old
    })
    .await;
    server.delete(&path).await;
    eventually("the token is revoked", async || {
        server.user_of(&token).await.is_null()
    })
    .await;

    let without_lookup = Secured::start(&store, &files, "--service-account-lookup=false").await;
    assert_eq!(without_lookup.user_of(&token).await["username"], claims["sub"]);
    assert_eq!(
        without_lookup.user_of(&new_key().sign(&claims).unwrap()).await,
        Value::Null
    );
}

/// A proxy to the store that holds back its responses while `gate` is write-locked.
async fn gated(store: &Store, gate: Arc<RwLock<()>>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (url, target) = (
        format!("http://{}", listener.local_addr().unwrap()),
        store.url.replace("http://", ""),
    );
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let (mut from_client, mut to_client) = client.into_split();
            let (mut from_store, mut to_store) = TcpStream::connect(&target).await.unwrap().into_split();
            tokio::spawn(async move { tokio::io::copy(&mut from_client, &mut to_store).await });
            let (gate, mut buffer) = (gate.clone(), vec![0; 1 << 16]);
            tokio::spawn(async move {
                while let Ok(length @ 1..) = from_store.read(&mut buffer).await {
                    drop(gate.read().await);
                    let _ = to_client.write_all(&buffer[..length]).await;
                }
            });
        }
    });
    url
}

#[tokio::test]
async fn a_new_token_works_on_a_server_whose_cache_lags() {
    let (store, files, gate) = (Store::start().await, Files::new(), Arc::new(RwLock::new(())));
    let first = Secured::start(&store, &files, "").await;
    let lagging = Secured::start_program(OURS.as_ref(), &gated(&store, gate.clone()).await, &files, "").await;
    let closed = gate.write().await;
    first.create(ACCOUNTS, json!({"metadata": {"name": "new"}})).await;
    let issued = first
        .create(&format!("{ACCOUNTS}/new/token"), json!({"spec": {}}))
        .await;
    let mut user = std::pin::pin!(lagging.user_of(issued["status"]["token"].as_str().unwrap()));
    assert!(
        tokio::time::timeout(Duration::from_millis(300), &mut user)
            .await
            .is_err(),
        "decided on a stale cache"
    );
    drop(closed);
    assert_eq!(user.await["username"], "system:serviceaccount:default:new");
}

#[tokio::test(flavor = "multi_thread")]
async fn published_key_set_follows_the_key_file() {
    let (store, files) = (Store::start().await, Files::new());
    let server = Secured::start_program(OURS.as_ref(), &store.url, &files, "").await;
    let added = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
        .unwrap()
        .serialize_pem();
    files.write("sa.crt", files.read("sa.crt") + &added);
    eventually("both keys are published", async || {
        server.get("root", "/openid/v1/jwks").await.json["keys"][1].is_object()
    })
    .await;
}

#[tokio::test]
async fn audit_events_name_the_secret_of_a_token() {
    let (store, files) = (Store::start().await, Files::new());
    files.write(
        "policy.yaml",
        "apiVersion: audit.k8s.io/v1\nkind: Policy\nrules: [{level: Metadata}]",
    );
    let flags = "--audit-policy-file=policy.yaml --audit-log-path=audit.log";
    let server = Secured::start(&store, &files, flags).await;
    let (_, token, _) = create_token_secret(&server, &files).await;
    let is_logged = async |annotation: &str| {
        server.get(&token, CONFIG_MAPS).await;
        files.read("audit.log").contains(annotation)
    };
    eventually("the Secret is named", async || {
        is_logged(r#"legacy-token-autogenerated-secret":"ci""#).await
    })
    .await;
    let patch = json!({"metadata": {"labels": {"kubernetes.io/legacy-token-invalid-since": "2020-01-01"}}});
    server
        .send("root", Method::PATCH, &format!("{SECRETS}/ci"), &[], &patch)
        .await;
    eventually("the invalidated Secret is named", async || {
        is_logged(r#"legacy-token-invalidated":"ci/default""#).await
    })
    .await;
}
