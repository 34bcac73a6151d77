//! Calls to an extender on a loopback port.

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

use super::*;
use crate::testing::{object, pod};

/// Extenders with this configuration. The same server stands in for the API server.
async fn extenders(mut config: Value) -> Extenders {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    config["urlPrefix"] = format!("http://{}/prefix/", listener.local_addr().unwrap()).into();
    config["nodeCacheCapable"] = true.into();
    tokio::spawn(async move {
        loop {
            let mut stream = BufReader::new(listener.accept().await.unwrap().0);
            let mut line = String::new();
            stream.read_line(&mut line).await.unwrap();
            let body = match line.split(' ').nth(1).unwrap() {
                "/prefix/filter" => {
                    r#"{"nodenames": ["a", "b", "unknown"], "failedNodes": {"c": "too hot"}}"#
                }
                "/prefix/score" => r#"[{"Host": "b", "Score": 7}]"#,
                "/prefix/broken" => r#"{"Error": "out of order"}"#,
                _ => "{}",
            };
            let response = format!(
                "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
                body.len()
            );
            stream.write_all(response.as_bytes()).await.unwrap();
            _ = tokio::io::copy(&mut stream, &mut tokio::io::sink()).await;
        }
    });
    keelson_base::tls::install_provider();
    let config: ExtenderConfig = object(config);
    let api = Extender::new(config.clone()).await.unwrap().client;
    Extenders::new(&[config], api).await.unwrap()
}

async fn consult(config: Value) -> Result<Advice, ExtenderError> {
    extenders(config)
        .await
        .consult(&pod("p", "{}"), ["a", "b", "c"].map(Into::into).into())
        .await
}

#[tokio::test]
async fn filters_then_scores() {
    let advice = consult(json!({"filterVerb": "filter", "prioritizeVerb": "score", "weight": 2}))
        .await
        .unwrap();
    assert_eq!(advice.rejected, [("c".into(), "too hot".to_owned())].into());
    assert_eq!(advice.scores, [("b".into(), 140)].into());
}

#[tokio::test]
async fn failure_is_skipped_only_if_ignorable_or_uninterested() {
    let error = consult(json!({"filterVerb": "broken"})).await.unwrap_err();
    assert!(keelson_base::error::chain(&error).ends_with("out of order"));
    for (field, value) in [
        ("ignorable", json!(true)),
        ("managedResources", json!([{"name": "example.com/gpu"}])),
    ] {
        assert!(
            consult(json!({"filterVerb": "broken", field: value}))
                .await
                .unwrap()
                .rejected
                .is_empty()
        );
    }
}
