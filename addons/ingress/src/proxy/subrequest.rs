//! Sends the pipeline's request to an external authenticator.

use std::sync::Arc;

use http::{Request, response};
use http_body_util::{BodyExt, Limited};
use keelson_base::error::chain;

use super::body::Body;
use super::error::Error;
use super::headers;
use super::pipeline::{Server, Subrequest, Upstream};
use super::pool::Pool;
use super::shared::Shared;
use crate::limits::{AUTH_BODY_BYTES_MAX, AUTH_BODY_TIMEOUT};

impl Subrequest {
    pub async fn send(
        mut self,
        shared: &Shared,
        pool: &Arc<Pool>,
        namespace: &str,
    ) -> Result<response::Parts, Error> {
        let upstream = match self.server {
            Server::Known(upstream) => upstream,
            Server::Remote(host, port) => {
                let found = shared
                    .remotes
                    .find(&shared.offload, namespace, (host, port))
                    .await;
                let (endpoints, tls) =
                    found.ok_or_else(|| Error::authenticator("its name cannot be resolved"))?;
                let mut upstream = Upstream::of_authenticator(endpoints, 0, true);
                upstream.tls = Some(tls);
                upstream.is_named_host = true;
                upstream
            }
        };
        headers::convert(&mut self.head, &self.authority, upstream.protocol, false)
            .ok_or(Error::BadRequest)?;
        let sent = pool
            .send(Request::from_parts(self.head, Body::Empty), &upstream)
            .await;
        let (response, _lease) = sent.map_err(|error| Error::authenticator(chain(&error)))?;
        let (answer, body) = response.into_parts();
        // The connection can be used again only after the body.
        _ = tokio::time::timeout(
            AUTH_BODY_TIMEOUT,
            Limited::new(body, AUTH_BODY_BYTES_MAX).collect(),
        )
        .await;
        Ok(answer)
    }
}
