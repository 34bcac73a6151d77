//! Exposes the server's authorizer to CEL expressions.

use std::sync::Arc;

use keelson_auth::{Attributes, Authorizer, Decision, UserInfo, user};
use keelson_cel::{Authorize, Question};
use keelson_machinery::fields;

use crate::handlers::Api;
use crate::request::context::Context;

/// Answers for the request's user, or for the service account that is asked about.
struct Asked {
    authorizer: Arc<dyn Authorizer>,
    user: Arc<UserInfo>,
}

pub fn of(api: &Api, context: &Context) -> Arc<dyn Authorize> {
    Arc::new(Asked {
        authorizer: api.auth.authorizer.clone(),
        user: context.user.clone(),
    })
}

impl Authorize for Asked {
    fn authorize(&self, question: &Question) -> (bool, String) {
        let account = question.service_account.as_ref();
        let user = account.map(|(namespace, name)| Arc::new(service_account(namespace, name)));
        let field_selector = fields::Selector::parse(&question.field_selector).map_or_else(
            |_| Vec::new(),
            |selector| Attributes::field_requirements(&selector),
        );
        let attributes = Attributes {
            user: user.unwrap_or_else(|| self.user.clone()),
            verb: question.verb.clone().into(),
            namespace: question.namespace.clone(),
            group: question.group.clone().into(),
            version: "*".into(),
            resource: question.resource.clone().into(),
            subresource: question.subresource.clone().into(),
            name: question.name.clone(),
            is_resource: question.path.is_empty(),
            path: question.path.clone(),
            field_selector,
            label_selector: Attributes::label_requirements(&question.label_selector),
        };
        let (decision, reason) = self.authorizer.authorize(&attributes);
        (decision == Decision::Allow, reason)
    }
}

fn service_account(namespace: &str, name: &str) -> UserInfo {
    let prefix = user::SERVICE_ACCOUNT_USER_PREFIX;
    let own = format!("{}:{namespace}", user::ALL_SERVICE_ACCOUNTS);
    let groups = [user::ALL_SERVICE_ACCOUNTS, &own, user::ALL_AUTHENTICATED];
    UserInfo::new(format!("{prefix}{namespace}:{name}"), &groups)
}
