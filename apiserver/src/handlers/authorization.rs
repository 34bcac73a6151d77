//! Authorization checks that handlers make in addition to the filter's.

use keelson_auth::Attributes;
use keelson_machinery::Status;

use crate::handlers::Api;
use crate::request::attributes;
use crate::request::context::Context;

/// Requires the verb `create` for a request that creates through another verb, such as apply or a WebSocket exec.
pub async fn may_create(api: &Api, context: &Context) -> Result<(), Status> {
    if context.info.verb == "create" {
        return Ok(());
    }
    let asked = Attributes {
        verb: "create".into(),
        ..attributes(context)
    };
    api.authorizers.decide(&asked).await.require(&asked)
}
