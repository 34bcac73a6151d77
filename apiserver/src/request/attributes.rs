//! Describes a request for authorizers and the audit policy.

use keelson_auth::Attributes;
use keelson_auth::authz::SelectorRequirement;
use keelson_machinery::fields;

use super::context::Context;

/// The request as authorizers see it.
pub fn attributes(context: &Context) -> Attributes {
    let info = &context.info;
    Attributes {
        user: context.user.clone(),
        verb: info.verb.clone().into(),
        namespace: info.namespace.clone(),
        group: info.group.clone().into(),
        version: info.version.clone().into(),
        resource: info.resource.clone().into(),
        subresource: info.subresource.clone().into(),
        name: info.name.clone(),
        path: info.path.clone(),
        is_resource: info.is_resource,
        field_selector: field_selector(context),
        label_selector: selector(context, "labelSelector")
            .map(Attributes::label_requirements)
            .unwrap_or_default(),
    }
}

fn selector<'a>(context: &'a Context, parameter: &str) -> Option<&'a str> {
    let selects = matches!(context.info.verb.as_str(), "list" | "watch" | "deletecollection");
    context.query.get(parameter).filter(|_| selects)
}

/// An invalid selector restricts nothing here; the handler rejects it.
fn field_selector(context: &Context) -> Vec<SelectorRequirement> {
    let text = selector(context, "fieldSelector");
    let selector = text.and_then(|text| fields::Selector::parse(text).ok());
    selector.map_or_else(Vec::new, |s| Attributes::field_requirements(&s))
}
