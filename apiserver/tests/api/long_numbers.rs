//! A `RawExtension` keeps the digits of numbers that no float can hold.

use http::{Method, StatusCode};
use http_body_util::BodyExt;

use crate::cluster::{Server, Store};

const CLASSES: &str = "/apis/resource.k8s.io/v1/deviceclasses";
const LONG: &str = "340282366920938463463374607431768211455";
const OTHER: &str = "340282366920938463463374607431768211454";

#[tokio::test(flavor = "multi_thread")]
async fn long_number_outlives_every_kind_of_write() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let send = async |method: Method, path: &str, header: (&str, &str), body: String| {
        let response = client.send(method, path, &[header], body).await;
        let code = response.status();
        let bytes = response.into_body().collect().await.unwrap().to_bytes();
        (code, String::from_utf8_lossy(&bytes).into_owned())
    };
    let class = |number: &str| {
        let spec =
            format!(r#"{{"config":[{{"opaque":{{"driver":"a.test","parameters":{{"n":{number}}}}}}}]}}"#);
        format!(
            r#"{{"kind":"DeviceClass","apiVersion":"resource.k8s.io/v1","metadata":{{"name":"a"}},"spec":{spec}}}"#
        )
    };
    let created = send(
        Method::POST,
        CLASSES,
        ("content-type", "application/json"),
        class(LONG),
    )
    .await;
    assert_eq!(created.0, StatusCode::CREATED, "{created:?}");

    let path = format!("{CLASSES}/a?fieldManager=other");
    let label = r#"{"metadata":{"labels":{"a":"b"}}}"#;
    let test = format!(r#"[{{"op":"test","path":"/spec/config/0/opaque/parameters/n","value":{OTHER}}}]"#);
    for (form, body, expected) in [
        ("application/strategic-merge-patch+json", label.to_owned(), LONG),
        ("application/apply-patch+yaml", class(LONG), LONG),
        ("application/merge-patch+json", class(OTHER), OTHER),
        ("application/json-patch+json", test, OTHER),
    ] {
        let patched = send(Method::PATCH, &path, ("content-type", form), body).await;
        assert_eq!(patched.0, StatusCode::OK, "{form}: {patched:?}");
        for accept in ["application/json", "application/vnd.kubernetes.protobuf"] {
            let (_, read) = send(Method::GET, CLASSES, ("accept", accept), String::new()).await;
            assert!(read.contains(&format!(r#"{{"n":{expected}}}"#)), "{form}: {read}");
        }
    }
    server.stop().await;
}
