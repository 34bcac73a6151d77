//! Flags that restrict access take effect, and upstream's command lines start the server.

use std::process::Command;

use clap::CommandFactory;
use http::Method;
use keelson_base::tls::certificate_in;
use kube_apiserver::options::Options;
use serde_json::Value;

use super::server::{CONFIG_MAPS, Files, OURS, Secured};
use crate::cluster::{Store, free_port};

/// The status code of `/api`, or `000` if the handshake fails.
fn curl(server: &Secured, files: &Files, host: &str, options: &str) -> String {
    let port = server.port;
    let line = format!(
        "-s -o /dev/null -w %{{http_code}} --noproxy * --cacert tls.crt --resolve {host}:{port}:127.0.0.1 {options} \
         https://{host}:{port}/api"
    );
    let output = Command::new("curl")
        .args(line.split_whitespace())
        .current_dir(files.dir())
        .output();
    String::from_utf8(output.unwrap().stdout).unwrap()
}

#[test]
fn every_upstream_flag_is_known() {
    let help = Command::new(keelson_testkit::upstream::program("kube-apiserver"))
        .arg("--help")
        .output()
        .unwrap();
    let help = String::from_utf8(help.stdout).unwrap();
    let flags: Vec<&str> = help
        .lines()
        .filter_map(|line| line.strip_prefix("      --")?.split(' ').next())
        .collect();
    assert!(flags.len() > 160, "{flags:?}");
    let mut ours = Options::command();
    ours.build();
    let unknown: Vec<_> = flags
        .iter()
        .filter(|flag| ours.get_arguments().all(|own| own.get_long() != Some(flag)))
        .collect();
    assert!(unknown.is_empty(), "{unknown:?}");
}

#[test]
fn unsafe_or_contradictory_settings_stop_the_start() {
    let files = Files::new();
    files.write(
        "authn.yaml",
        "{apiVersion: apiserver.config.k8s.io/v1, kind: AuthenticationConfiguration, \
         anonymous: {enabled: true}}",
    );
    let store = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let store_url = format!("http://{}", store.local_addr().unwrap());
    for (flags, message) in [
        ("--egress-selector-config-file=x", "is not supported"),
        ("--etcd-servers-overrides=/secrets#x", "separate stores"),
        ("--tls-cipher-suites=TLS_TYPO", "TLS_TYPO"),
        ("--runtime-config=btach/v1=false", "btach/v1"),
        ("--authorization-webhook-config-file=x", "must be used together"),
        ("--authorization-policy-file=x", "must be used together"),
        (
            "--authorization-config=x --authorization-mode=RBAC",
            "cannot be used with",
        ),
        (
            "--authentication-config=authn.yaml --anonymous-auth=false",
            "cannot be combined",
        ),
        ("--oidc-required-claim=a=b", "--oidc-issuer-url"),
    ] {
        let output = files
            .command(OURS.as_ref(), &store_url, free_port(), flags)
            .output()
            .unwrap();
        let log = String::from_utf8_lossy(&output.stderr);
        assert!(
            !output.status.success() && log.contains(message),
            "{flags}: {log}"
        );
    }
}

#[tokio::test]
async fn anonymous_access_tls_12_and_apis_can_be_switched_off() {
    let (store, files) = (Store::start().await, Files::new());
    let flags = "--anonymous-auth=true --tls-min-version=VersionTLS13 \
        --runtime-config=batch/v1=false,apps/v1/daemonsets=false --feature-gates=WatchList=false,ComponentFlagz=false";
    let server = Secured::start(&store, &files, flags).await;
    assert_eq!(
        server.get("", "/api/v1/secrets").await.code,
        401,
        "AlwaysAllow disables anonymous access"
    );
    assert_eq!(curl(&server, &files, "localhost", "--tls-max 1.2"), "000");
    assert_eq!(curl(&server, &files, "localhost", ""), "401");
    let watch_list = format!(
        "{CONFIG_MAPS}?watch=1&sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true"
    );
    for (path, code) in [
        ("/apis/batch/v1/jobs", 404),
        ("/apis/batch/v1/namespaces/default/cronjobs", 404),
        ("/apis/batch/v1", 404),
        ("/apis/apiregistration.k8s.io/v1/apiservices/v1.batch", 404),
        ("/apis/apps/v1/daemonsets", 404),
        ("/apis/apps/v1/deployments", 200),
        ("/flagz", 404),
        (&watch_list, 422),
    ] {
        assert_eq!(server.get("root", path).await.code, code, "{path}");
    }
    assert!(!server.get("root", "/apis").await.text.contains("batch"));
    assert!(
        !server
            .get("root", "/apis/apps/v1")
            .await
            .text
            .contains("daemonsets")
    );
}

/// A CA, and X.509 v1 client certificates `ca-user` from it and `fake-user` from another CA of the same name.
const CERTIFICATES: &str = r#"set -e
    key="-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
    openssl req -new $key -keyout user.key -out user.csr -subj /CN=ann
    for ca in ca fake; do
        openssl req -x509 $key -keyout $ca.key -out $ca.crt -subj /CN=ca
        sign="-in user.csr -CA $ca.crt -CAkey $ca.key -out $ca-user.crt"
        openssl req -config /dev/null -x509v1 $sign || openssl x509 -req -CAcreateserial $sign
        openssl x509 -text -in $ca-user.crt | grep 'Version: 1'
    done"#;

const HARDENED: &str = "--anonymous-auth=false --authorization-mode=Node,RBAC --profiling=false \
    --client-ca-file=ca.crt --enable-admission-plugins=NodeRestriction,AlwaysPullImages,DenyServiceExternalIPs --service-account-lookup=true \
    --service-account-extend-token-expiration=false --request-timeout=300s --kubelet-certificate-authority=ca.crt \
    --audit-log-path=audit.log --audit-log-maxage=30 --audit-log-maxbackup=10 --audit-log-maxsize=100 \
    --audit-log-mode=blocking-strict --audit-log-compress --enable-bootstrap-token-auth=True --storage-backend=etcd3 \
    --strict-transport-security-directives=max-age=31536000,includeSubDomains --tls-min-version=VersionTLS12 \
    --tls-cipher-suites=TLS_AES_128_GCM_SHA256,TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,TLS_RSA_WITH_AES_256_CBC_SHA \
    --tls-sni-cert-key=wild.crt,wild.key --tls-sni-cert-key=exact.crt,exact.key:a.sni.test \
    --feature-gates=RotateKubeletServerCertificate=true,ComponentStatusz=true,ComponentFlagz=true";

#[tokio::test]
async fn a_hardened_command_line_takes_effect() {
    let (store, files) = (Store::start().await, Files::new());
    let made = Command::new("sh")
        .args(["-c", CERTIFICATES])
        .current_dir(files.dir())
        .output()
        .unwrap();
    assert!(made.status.success(), "{made:?}");
    for (name, host) in [("wild", "*.sni.test"), ("exact", "a.sni.test")] {
        certificate_in(files.dir(), name, vec![host.to_owned()]).unwrap();
    }
    let server = Secured::start(&store, &files, HARDENED).await;
    for (host, options, code) in [
        (
            "localhost",
            "--tls-max 1.2 --ciphers ECDHE-ECDSA-AES128-GCM-SHA256",
            "401",
        ),
        (
            "localhost",
            "--tls-max 1.2 --ciphers ECDHE-ECDSA-AES256-GCM-SHA384",
            "000",
        ),
        ("localhost", "--key user.key --cert ca-user.crt", "200"),
        (
            "localhost",
            "--key user.key --cert ca-user.crt --tls-max 1.2",
            "200",
        ),
        ("localhost", "--key user.key --cert fake-user.crt", "401"),
        ("a.sni.test", "--cacert exact.crt", "401"),
        ("b.sni.test", "--cacert wild.crt", "401"),
    ] {
        assert_eq!(curl(&server, &files, host, options), code, "{host} {options}");
    }
    let status = server
        .send(
            "root",
            Method::GET,
            "/statusz",
            &[("accept", "text/plain")],
            &Value::Null,
        )
        .await;
    assert!(
        status.text.starts_with("\napiserver statusz") && status.text.contains("Binary version"),
        "{}",
        status.text
    );
    assert_eq!(
        status.headers["strict-transport-security"],
        "max-age=31536000; includeSubDomains"
    );
    assert_eq!(server.get("ann", "/flagz").await.code, 403);
}

#[tokio::test]
async fn flags_are_shown_and_those_without_effect_warn() {
    let (store, files) = (Store::start().await, Files::new());
    let flags = "--audit-log-compress --watch-cache=true --feature-gates=MemoryQoS=true";
    let server = Secured::start_program(OURS.as_ref(), &store.url, &files, flags).await;
    let flagz = async |accept: &str| {
        server
            .send("root", Method::GET, "/flagz", &[("accept", accept)], &Value::Null)
            .await
    };
    let shown = flagz("application/json;v=v1beta1;g=config.k8s.io;as=Flagz")
        .await
        .json;
    assert_eq!(
        [&shown["flags"]["cert-dir"], &shown["flags"]["etcd-prefix"]],
        [".", "/registry"]
    );
    assert_eq!(flagz("application/json").await.code, 406);
    for (version, warns) in [("v1alpha1", true), ("v1beta1", false)] {
        let accept = format!("application/json;v={version};g=config.k8s.io;as=Flagz");
        let page = flagz(&accept).await;
        assert_eq!(page.json["metadata"]["name"], "apiserver");
        assert_eq!(page.headers.contains_key("warning"), warns, "{version}");
    }
    let log = files.read("log");
    assert!(
        log.contains("--audit-log-compress has no effect")
            && log.contains("MemoryQoS")
            && !log.contains("--watch-cache"),
        "{log}"
    );
}
