//! The listener policy and the TLS handshake of the secure port, and the proxy for outbound connections.

use std::process::{Command, Stdio};

use http::Method;
use keelson_base::tls::certificate_in;
use serde_json::json;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::backend::Backend;
use super::server::{CONFIG_MAPS, Files, Secured, eventually};
use crate::cluster::Store;

#[tokio::test]
async fn closes_http2_after_401_and_lets_watches_run() {
    let (store, files) = (Store::start().await, Files::new());
    let server = Secured::start(&store, &files, "").await;
    let path = format!("{CONFIG_MAPS}?watch=1");
    let root = [("authorization", "Bearer root")];
    let mut watch = server
        .client
        .send(Method::GET, &path, &root, "")
        .await
        .into_body();
    let mut connection = server.client.connection();
    assert_eq!(server.get("wrong", "/api").await.code, 401);
    eventually("the connection takes no new request", async || {
        let request = http::Request::get("https://localhost/livez").header(root[0].0, root[0].1);
        connection
            .send_request(request.body(Default::default()).unwrap())
            .await
            .is_err()
    })
    .await;
    server
        .create(CONFIG_MAPS, json!({"metadata": {"name": "later"}}))
        .await;
    let event = crate::cluster::next_frame(&mut watch).await;
    assert!(String::from_utf8_lossy(&event).contains("later"));
}

#[tokio::test]
async fn handshake_names_the_current_client_cas() {
    let (store, files) = (Store::start().await, Files::new());
    for name in ["clients", "proxies", "next"] {
        certificate_in(files.dir(), name, Vec::new()).unwrap();
    }
    let flags = "--client-ca-file=clients.crt --requestheader-client-ca-file=proxies.crt \
        --requestheader-allowed-names=proxy --requestheader-username-headers=X-Remote-User";
    let server = Secured::start(&store, &files, flags).await;
    let names = || {
        let output = Command::new("openssl")
            .args(["s_client", "-connect", &format!("127.0.0.1:{}", server.port)])
            .stdin(Stdio::null())
            .output();
        let text = String::from_utf8(output.unwrap().stdout).unwrap();
        ["clients-ca", "proxies-ca", "next-ca"].map(|name| text.contains(name))
    };
    assert_eq!(names(), [true, true, false]);
    files.write("clients.crt", files.read("next.crt"));
    eventually("the new CA is named", async || names() == [false, true, true]).await;
}

#[tokio::test]
async fn webhooks_are_called_through_https_proxy() {
    let (store, mut files) = (Store::start().await, Files::new());
    let webhook = Backend::start(&files).await;
    webhook.review(|_| Some(json!({"authenticated": true, "user": {"username": "eve"}})));
    let mut kubeconfig: serde_json::Value = serde_json::from_str(&files.read("backend.conf")).unwrap();
    kubeconfig["clusters"][0]["cluster"]["server"] = "https://webhook.invalid:8443".into();
    kubeconfig["clusters"][0]["cluster"]["tls-server-name"] = "127.0.0.1".into();
    files.write("backend.conf", kubeconfig);

    let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
    files.set_env(
        "HTTPS_PROXY",
        format!("http://ann:p%40ss@{}", proxy.local_addr().unwrap()),
    );
    files.set_env("NO_PROXY", "other.invalid");
    let target = webhook.url.trim_start_matches("https://").to_owned();
    let head = tokio::spawn(async move {
        let (mut client, mut head) = (BufReader::new(proxy.accept().await.unwrap().0), String::new());
        while client.read_line(&mut head).await.unwrap() > 2 {}
        client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
        let mut webhook = TcpStream::connect(target).await.unwrap();
        tokio::spawn(async move { tokio::io::copy_bidirectional(&mut client, &mut webhook).await });
        head
    });
    let flags = "--authentication-token-webhook-config-file=backend.conf";
    let server = Secured::start(&store, &files, flags).await;
    assert_eq!(server.user_of("any").await["username"], "eve");
    let head = head.await.unwrap();
    assert!(head.starts_with("CONNECT webhook.invalid:8443 "), "{head}");
    assert!(head.contains("Basic YW5uOnBAc3M="), "{head}");
}
