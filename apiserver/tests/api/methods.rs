//! Methods and paths that a resource does not have.

use http::Method;

use crate::cluster::{Server, Store};

#[tokio::test(flavor = "multi_thread")]
async fn refuses_head_and_names_of_resources_that_are_not_stored() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    for (method, path, code) in [
        (Method::HEAD, "/api/v1/namespaces", 405),
        (Method::HEAD, "/api/v1/namespaces/default/secrets/absent", 405),
        (Method::HEAD, "/livez", 200),
        (Method::GET, "/api/v1/namespaces/default/bindings", 405),
        (Method::GET, "/api/v1/namespaces/default/bindings/web", 404),
        (Method::POST, "/apis/authentication.k8s.io/v1/tokenreviews/x", 404),
    ] {
        let response = client.send(method.clone(), path, &[], "").await;
        assert_eq!(response.status().as_u16(), code, "{method} {path}");
    }
}
