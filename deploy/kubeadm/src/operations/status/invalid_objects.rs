//! The stored objects that the API server cannot read, or that hold an invalid value.
//!
//! Most belong to tenants, so they never make the cluster unhealthy.

use std::time::Duration;

use kube::Client;
use serde::Deserialize;

use crate::io::text::printable;
use crate::operations::api;

const PATH: &str = "/debug/invalid_objects";
/// The server keeps its progress, so a large cluster is checked over several calls.
const TIMEOUT: Duration = Duration::from_secs(5);
const NAMED_MAX: usize = 5;
const TEXT_BYTES_MAX: usize = 600;

#[derive(Default, Deserialize)]
struct Report {
    count: usize,
    objects: Vec<Object>,
}

#[derive(Deserialize)]
struct Object {
    resource: String,
    key: String,
    problem: String,
}

/// The lines to show. There are none if the server has no such report, or if the user may not read it.
pub(crate) async fn lines(client: &Client) -> String {
    let Ok(answer) = tokio::time::timeout(TIMEOUT, api::get(client, PATH)).await else {
        return "Not measured: stored objects: the API server has not checked them all yet; run this again\n"
            .to_owned();
    };
    let report = answer.and_then(|text| Ok(serde_json::from_str(&text)?));
    render(&report.unwrap_or_default())
}

fn render(report: &Report) -> String {
    let mut text = String::new();
    for Object {
        resource,
        key,
        problem,
    } in report.objects.iter().take(NAMED_MAX)
    {
        let found = printable(&format!("{resource} {key}: {problem}"), TEXT_BYTES_MAX);
        text += &format!("Invalid object: {found}; repair or delete it\n");
    }
    if report.count > NAMED_MAX {
        let more = report.count - NAMED_MAX;
        text += &format!("Invalid object: {more} more; run 'kubectl get --raw {PATH}'\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn server(code: u16, body: String) -> Client {
        crate::testing::answering(move |request| {
            assert_eq!(request.uri().path(), PATH);
            (code, body.clone())
        })
    }

    #[tokio::test]
    async fn names_the_first_objects_and_counts_the_rest() {
        let object = json!({"resource": "pods", "key": "shop/web", "problem": "bad\n\u{1b}"});
        let text = lines(&server(
            200,
            json!({"count": 120, "objects": vec![object; 100]}).to_string(),
        ))
        .await;
        assert_eq!(text.lines().count(), NAMED_MAX + 1);
        assert!(
            text.starts_with("Invalid object: pods shop/web: bad") && !text.contains('\u{1b}'),
            "{text}"
        );
        assert!(text.contains("115 more"), "{text}");
    }

    #[tokio::test]
    async fn says_nothing_without_a_finding() {
        for (code, body) in [
            (200, r#"{"count":0,"objects":[]}"#),
            (403, "{}"),
            (404, "404 page not found"),
        ] {
            assert_eq!(lines(&server(code, body.to_owned())).await, "");
        }
    }
}
