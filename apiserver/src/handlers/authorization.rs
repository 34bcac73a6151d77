//! Authorization checks that handlers make in addition to the filter's.

use keelson_auth::{Attributes, Decision};
use keelson_machinery::Status;

use crate::handlers::Api;
use crate::request::attributes;
use crate::request::context::Context;

/// For requests that create although their method says otherwise: whether the user may do that, too.
pub fn may_create(api: &Api, context: &Context) -> Result<(), Status> {
    if context.info.verb == "create" {
        return Ok(());
    }
    let asked = Attributes {
        verb: "create".into(),
        ..attributes(context)
    };
    match api.auth.authorizer.authorize(&asked) {
        (Decision::Allow, _) => Ok(()),
        (_, reason) => Err(asked.forbidden(&reason)),
    }
}
