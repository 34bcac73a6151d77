//! What a scrape shows after requests.

use super::*;

#[tokio::test]
async fn counts_forwarded_and_refused_requests_by_route() {
    let closed = annotated(
        ingress("one/closed", "a.test", &["/closed"]),
        "denylist-source-range",
        "127.0.0.0/8",
    );
    let backend = echo().await;
    let proxy = Proxy::with_table("", table(&[web(), closed]), |_| vec![backend]).await;
    for line in ["GET /a", "ODD /b", "GET /closed", "GET /.."] {
        proxy.ask(line, "\n").await;
    }
    let text = proxy.registry.render();
    assert_has(
        &text,
        &[
            r#"route_requests_total{namespace="one",kind="Ingress",route="web",code="2xx"} 2"#,
            r#"route_requests_total{namespace="one",kind="Ingress",route="closed",code="4xx"} 1"#,
            r#"route_request_duration_seconds_count{namespace="one",kind="Ingress",route="web"} 2"#,
        ],
    );
    assert_eq!(text.matches("duration_seconds_count").count(), 2);
}
