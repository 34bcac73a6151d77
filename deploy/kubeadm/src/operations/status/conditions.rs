//! What a Node and its kubelet say about the ability to take pods. The status and the health gate share these rules.

use std::collections::BTreeMap;

use anyhow::bail;
use http_body_util::{BodyExt, Limited};
use k8s_openapi::api::certificates::v1::CertificateSigningRequest;
use k8s_openapi::api::core::v1::Node;
use keelson_machinery::quantity::Quantity;
use kube::api::ListParams;
use kube::{Api, Client, ResourceExt};

use super::{PROBLEM_BYTES_MAX, Problems, advice};
use crate::io::text::{printable, word};

/// Node conditions that are bad when true, and what to do about them.
const PRESSURES: [(&str, &str); 4] = [
    ("DiskPressure", advice::DISK),
    ("MemoryPressure", "move pods away or add memory"),
    ("PIDPressure", "find the pod that starts too many processes"),
    (
        "NetworkUnavailable",
        "see the log of the pod network on that node",
    ),
];
const RESOURCES: [&str; 4] = ["cpu", "memory", "ephemeral-storage", "pods"];
const SERVING_SIGNER: &str = "kubernetes.io/kubelet-serving";
const ANSWER_BYTES_MAX: usize = 16 << 10;

/// A kubelet's answer, or the API server's in its place, with an unsuccessful status.
#[derive(Debug, thiserror::Error)]
#[error(
    "the API server does not get through to the kubelet, so 'kubectl logs' and 'exec' fail ({status}: {text})"
)]
pub(crate) struct Unreached {
    status: http::StatusCode,
    text: String,
}

impl Unreached {
    pub(crate) fn withhold_text(&mut self) {
        "the log of keelson-agent on a control node has the answer".clone_into(&mut self.text);
    }

    /// Whether the operator has switched the kubelet's debugging handlers off.
    pub(crate) fn is_by_choice(&self) -> bool {
        self.status == http::StatusCode::METHOD_NOT_ALLOWED
    }

    /// Whether the kubelet has answered that the container has not started.
    pub(crate) fn is_about_the_container(&self) -> bool {
        self.status == http::StatusCode::BAD_REQUEST
    }

    /// Whether every user is affected. Other refusals may concern only this client or this path.
    pub(super) fn is_general(&self) -> bool {
        match self.status.as_u16() {
            401 | 500.. => true,
            // In these words, a kubelet refuses the API server itself.
            403 => self.text.starts_with("Forbidden (user="),
            _ => false,
        }
    }
}

/// The status and message of a node's condition.
pub(crate) fn condition<'a>(node: &'a Node, kind: &str) -> Option<(&'a str, &'a str)> {
    let all = node.status.as_ref()?.conditions.as_ref()?;
    let found = all.iter().find(|one| one.type_ == kind)?;
    Some((&found.status, found.message.as_deref().unwrap_or_default()))
}

/// Each pressure, and each resource of which pods can have nothing, by row.
pub(crate) fn problems(node: &Node) -> Problems {
    let mut problems = Problems::new();
    for (kind, step) in PRESSURES {
        if let Some(("True", message)) = condition(node, kind) {
            let problem = format!("{}; {step}", printable(message, PROBLEM_BYTES_MAX / 2));
            problems.insert(kind.to_owned(), problem);
        }
    }
    let allocatable = node
        .status
        .as_ref()
        .and_then(|status| status.allocatable.as_ref());
    for resource in RESOURCES {
        let amount = allocatable.and_then(|all| all.get(resource));
        if amount.is_some_and(|amount| Quantity::parse_or_zero(&amount.0).is_zero()) {
            let problem = "nothing is left for pods; check the kubelet's reservations, thresholds and limits";
            problems.insert(format!("allocatable/{resource}"), problem.to_owned());
        }
    }
    problems
}

/// GETs a path that the API server passes on to a kubelet. The answer is a node's, so it is bounded and escaped.
pub(crate) async fn reach_kubelet(client: &Client, path: &str) -> anyhow::Result<()> {
    let response = client
        .send(http::Request::get(path).body(Vec::new().into())?)
        .await?;
    let status = response.status();
    if status.is_success() {
        return Ok(());
    }
    let body = Limited::new(response.into_body(), ANSWER_BYTES_MAX)
        .collect()
        .await;
    let body = body.map(|body| body.to_bytes()).unwrap_or_default();
    let (json, plain) = (
        serde_json::from_slice::<serde_json::Value>(&body).unwrap_or_default(),
        String::from_utf8_lossy(&body),
    );
    let text = printable(
        json["message"].as_str().unwrap_or(plain.trim()),
        PROBLEM_BYTES_MAX / 2,
    );
    bail!(Unreached { status, text })
}

/// The advice about each node's newest request for a serving certificate, if nobody has decided on it. By node.
pub(crate) async fn pending_requests(client: &Client) -> anyhow::Result<BTreeMap<String, String>> {
    let serving = ListParams::default().fields(&format!("spec.signerName={SERVING_SIGNER}"));
    let listed = Api::<CertificateSigningRequest>::all(client.clone())
        .list(&serving)
        .await?;
    Ok(pending_among(listed.items))
}

fn pending_among(mut requests: Vec<CertificateSigningRequest>) -> BTreeMap<String, String> {
    requests.sort_by_key(|request| request.creation_timestamp().map(|time| time.0));
    let mut pending = BTreeMap::new();
    for request in &requests {
        let user = request.spec.username.as_deref().unwrap_or_default();
        let Some(node) = user.strip_prefix("system:node:") else {
            continue;
        };
        let decisions = request
            .status
            .as_ref()
            .and_then(|status| status.conditions.as_ref());
        if decisions.is_some_and(|all| !all.is_empty()) {
            pending.remove(node);
            continue;
        }
        let advice = format!(
            "its request for a serving certificate awaits approval: review it, and run \
             'kubectl certificate approve {}'",
            shell_word(&request.name_any())
        );
        pending.insert(node.to_owned(), advice);
    }
    pending
}

/// A node chooses the name of its request, and the operator pastes the command.
fn shell_word(name: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-.".contains(c);
    if name.chars().all(is_plain) && !name.starts_with('-') {
        word(name)
    } else {
        "NAME".to_owned()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn reports_pressure_and_exhausted_resources() {
        let status = json!({
            "conditions": [{"type": "DiskPressure", "status": "True"}, {"type": "PIDPressure", "status": "False"}],
            "allocatable": {"cpu": "2", "memory": "0Ki"},
        });
        let node = serde_json::from_value(json!({"metadata": {}, "status": status})).unwrap();
        assert_eq!(
            Vec::from_iter(problems(&node).into_keys()),
            ["DiskPressure", "allocatable/memory"]
        );
    }

    #[test]
    fn tells_an_unreachable_kubelet_from_a_missing_pod_and_a_setting() {
        for (code, text, expected) in [
            (404, "pod does not exist", false),
            (403, "nodes is forbidden", false),
            (403, "Forbidden (user=api, verb=get)", true),
            (405, "Debug endpoints are disabled.", false),
            (503, "connection refused", true),
        ] {
            let (status, text) = (http::StatusCode::from_u16(code).unwrap(), text.to_owned());
            let answer = Unreached { status, text };
            assert_eq!(answer.is_general(), expected, "{code}");
            assert_eq!(answer.is_by_choice(), code == 405);
        }
    }

    #[test]
    fn names_only_undecided_requests_of_nodes() {
        let approved = json!([{"type": "Approved", "status": "True"}]);
        let requests: [CertificateSigningRequest; 4] = [
            ("csr-a", "system:node:a", json!([])),
            ("csr-b", "system:node:b", approved),
            ("$(c)", "system:node:c", json!([])),
            ("csr-d", "d", json!([])),
        ]
        .map(|(name, user, conditions)| {
            let spec = json!({"request": "", "signerName": SERVING_SIGNER, "username": user});
            let request =
                json!({"metadata": {"name": name}, "spec": spec, "status": {"conditions": conditions}});
            serde_json::from_value(request).unwrap()
        });
        let pending = pending_among(requests.into());
        assert_eq!(pending.len(), 2);
        assert!(pending["a"].ends_with("approve csr-a'") && pending["c"].ends_with("approve NAME'"));
    }
}
