//! ClusterRole aggregation: a ClusterRole with an aggregation rule has the rules of all it selects.

use std::sync::Arc;

use k8s_openapi::api::rbac::v1::{ClusterRole, PolicyRule};
use keelson_client::Key;
use keelson_controller::runtime::WorkError;
use keelson_controller::{Queue, Target};
use keelson_rules::selector;
use kube::Client;
use serde_json::json;

use crate::context::Context;
use crate::triggers;

const NAME: &str = "clusterrole-aggregation-controller";

/// Starts the controller.
pub fn start(context: &Context) {
    let roles = context.informer::<ClusterRole>();
    let queue = Queue::default();
    let (all, changed) = (roles.clone(), queue.clone());
    roles.on(move |_| {
        let aggregated = all
            .list()
            .into_iter()
            .filter(|role| role.aggregation_rule.is_some());
        aggregated.for_each(|role| changed.add(Key::of(role.as_ref())));
    });
    triggers::on_slow_pass(&roles, &queue, |role| role.aggregation_rule.is_some());
    let client = context.client.clone();
    context.drive(NAME, queue, 5, move |key: Key| {
        let request = roles.get_key(&key).and_then(|role| {
            let rules = changed_rules(&role, &roles.list())?;
            Some(apply_request(&role, &rules))
        });
        let client = client.clone();
        async move {
            if let Some(request) = request {
                send(&client, request).await?;
            }
            Ok::<_, WorkError>(None)
        }
    });
}

type Request = Result<http::Request<Vec<u8>>, http::Error>;

async fn send(client: &Client, request: Request) -> Result<(), kube::Error> {
    let request = request.map_err(kube::Error::HttpError)?;
    client.request_text(request).await.map(|_| ())
}

/// Applies under upstream's manager name, by which deployment tools recognize rules that they did not write.
///
/// An empty list is sent too: leaving it out would keep rules that another manager also owns.
fn apply_request(role: &ClusterRole, rules: &[PolicyRule]) -> Request {
    let own = &role.metadata;
    let body = json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "rules": rules,
        "metadata": {"name": own.name, "uid": own.uid, "resourceVersion": own.resource_version}});
    let path = Target::of(role).path(true);
    http::Request::patch(format!("{path}?fieldManager={NAME}&force=true"))
        .header(http::header::CONTENT_TYPE, "application/apply-patch+yaml")
        .body(body.to_string().into_bytes())
}

/// The rules that the role should have, if it has others. `all` is in order of name.
fn changed_rules(role: &ClusterRole, all: &[Arc<ClusterRole>]) -> Option<Vec<PolicyRule>> {
    let aggregation = role.aggregation_rule.as_ref()?;
    let mut rules: Vec<PolicyRule> = Vec::new();
    for selector in aggregation.cluster_role_selectors.iter().flatten() {
        let selected = all.iter().filter(|other| {
            other.metadata.name != role.metadata.name
                && selector::matches(selector, other.metadata.labels.as_ref())
        });
        for rule in selected.flat_map(|other| other.rules.iter().flatten()) {
            if !rules.contains(rule) {
                rules.push(rule.clone());
            }
        }
    }
    (role.rules.as_deref().unwrap_or_default() != rules).then_some(rules)
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::rbac::v1::AggregationRule;
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;

    fn role(name: &str, label: &str, verb: &str) -> Arc<ClusterRole> {
        let mut role = ClusterRole::default();
        role.metadata.name = Some(name.into());
        role.metadata.labels = Some([(label.to_owned(), "true".to_owned())].into());
        role.rules = Some(vec![PolicyRule {
            verbs: vec![verb.into()],
            ..PolicyRule::default()
        }]);
        Arc::new(role)
    }

    #[test]
    fn selected_rules_are_joined_once() {
        let mut sum = ClusterRole::default();
        sum.metadata.name = Some("sum".into());
        sum.aggregation_rule = Some(AggregationRule {
            cluster_role_selectors: Some(vec![LabelSelector {
                match_labels: Some([("to".to_owned(), "true".to_owned())].into()),
                match_expressions: None,
            }]),
        });
        let all = [
            role("a", "to", "get"),
            role("b", "to", "get"),
            role("c", "to", "list"),
            role("d", "x", "watch"),
        ];
        sum.rules = changed_rules(&sum, &all);
        let verbs: Vec<_> = sum.rules.iter().flatten().map(|r| r.verbs[0].as_str()).collect();
        assert_eq!(verbs, ["get", "list"]);
        assert_eq!(changed_rules(&sum, &all), None);
    }

    #[test]
    fn applies_even_empty_rules_as_upstreams_manager() {
        let request = apply_request(&role("sum", "x", "get"), &[]).unwrap();
        assert_eq!(
            request.uri().query(),
            Some("fieldManager=clusterrole-aggregation-controller&force=true")
        );
        let body: serde_json::Value = serde_json::from_slice(request.body()).unwrap();
        assert_eq!(body["rules"], json!([]));
    }
}
