//! A browser's token must not reach the server behind a proxied WebSocket.

use http::HeaderMap;
use http::header::SEC_WEBSOCKET_PROTOCOL;
use keelson_identity::authn::bearer::strip;

#[test]
fn strips_the_token_from_websocket_subprotocols() {
    let token = "base64url.bearer.authorization.k8s.io.YWJj";
    for (offered, kept) in [
        (format!("v5.channel.k8s.io, {token}"), Some("v5.channel.k8s.io")),
        (token.to_owned(), None),
    ] {
        let mut headers = HeaderMap::from_iter([(SEC_WEBSOCKET_PROTOCOL, offered.parse().unwrap())]);
        strip(&mut headers);
        assert_eq!(
            headers
                .get(SEC_WEBSOCKET_PROTOCOL)
                .map(|value| value.to_str().unwrap()),
            kept
        );
    }
}
