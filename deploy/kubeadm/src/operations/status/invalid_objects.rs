//! The stored objects that the API server cannot read, or that hold an invalid value.
//!
//! Most belong to tenants, so they never stop a rollout. The status fails only for those that cannot be decrypted,
//! which no tenant can cause.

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
/// The API server's words for a stored value that none of its keys decrypts.
const MISSING_KEY: [&str; 2] = ["no matching prefix found", "decryption failed"];
const KEY_ADVICE: &str =
    "add its key to the file of encryption-provider-config, or delete it if the key is lost";

#[derive(Default, Deserialize)]
pub(crate) struct Report {
    count: usize,
    objects: Vec<Object>,
    /// How many of the objects cannot be decrypted. The server of 0.5 does not tell.
    #[serde(default)]
    undecryptable: usize,
    /// How many resources the report leaves out, because the server is still loading them.
    #[serde(default)]
    loading: usize,
}

#[derive(Deserialize)]
struct Object {
    resource: String,
    key: String,
    problem: String,
    #[serde(default)]
    undecryptable: bool,
}

impl Object {
    fn describe(&self) -> String {
        printable(
            &format!("{} {}: {}", self.resource, self.key, self.problem),
            TEXT_BYTES_MAX,
        )
    }
}

impl Report {
    pub(crate) async fn fetch(client: &Client) -> anyhow::Result<Self> {
        Ok(serde_json::from_str(&api::get(client, PATH).await?)?)
    }

    pub(crate) fn has_undecryptable(&self) -> bool {
        self.undecryptable > 0
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.loading == 0
    }

    /// Describes the objects that cannot be decrypted, unless another server's report has them all too.
    pub(crate) fn lost_since(&self, known: &Self) -> Option<String> {
        let is_known = |object: &Object| {
            let mut all = known.objects.iter();
            all.any(|other| other.resource == object.resource && other.key == object.key)
        };
        let first = self
            .objects
            .iter()
            .find(|object| object.undecryptable && !is_known(object));
        // A report names only its first objects.
        let is_surely_new = first.is_some() && known.count == known.objects.len();
        let has_more = self.has_undecryptable() && self.count > known.count;
        (is_surely_new || has_more).then(|| match first {
            Some(object) => format!(
                "{} of the stored objects, such as {}",
                self.undecryptable,
                object.describe()
            ),
            None => format!("{} of the stored objects", self.undecryptable),
        })
    }
}

pub(crate) struct Findings {
    /// There are none if the server has no such report, or if the user may not read it.
    pub(crate) lines: String,
    /// Whether the server cannot decrypt some objects.
    pub(crate) lacks_keys: bool,
}

pub(crate) async fn observe(client: &Client) -> Findings {
    let Ok(answer) = tokio::time::timeout(TIMEOUT, Report::fetch(client)).await else {
        let line =
            "Not measured: stored objects: the API server has not checked them all yet; run this again\n";
        return Findings {
            lines: line.to_owned(),
            lacks_keys: false,
        };
    };
    let report = answer.unwrap_or_default();
    Findings {
        lines: render(&report),
        lacks_keys: report.has_undecryptable(),
    }
}

/// Prepares the outcome of a read for [`api::retry`]. A missing key becomes the inner error, which ends the wait.
pub(crate) fn unless_key_is_missing<T>(outcome: anyhow::Result<T>) -> anyhow::Result<anyhow::Result<T>> {
    match outcome {
        Err(error) if MISSING_KEY.iter().any(|words| error.to_string().contains(words)) => Ok(Err(
            error.context("encryption-provider-config lacks the key of a stored object")
        )),
        outcome => outcome.map(Ok),
    }
}

fn render(report: &Report) -> String {
    let (mut text, mut objects) = (String::new(), Vec::from_iter(&report.objects));
    objects.sort_by_key(|object| !object.undecryptable);
    for object in objects.into_iter().take(NAMED_MAX) {
        let advice = if object.undecryptable {
            KEY_ADVICE
        } else {
            "repair or delete it"
        };
        text += &format!("Invalid object: {}; {advice}\n", object.describe());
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

    async fn lines(client: &Client) -> String {
        observe(client).await.lines
    }

    fn report(count: usize, objects: &[(&str, bool)]) -> serde_json::Value {
        let object = |(key, lacks_key): &(&str, bool)| {
            let problem = "bad";
            json!({"resource": "secrets", "key": key, "problem": problem, "undecryptable": lacks_key})
        };
        let undecryptable = objects.iter().filter(|(_, undecryptable)| *undecryptable).count();
        let objects = Vec::from_iter(objects.iter().map(object));
        json!({"count": count, "undecryptable": undecryptable, "objects": objects})
    }

    #[tokio::test]
    async fn fails_only_for_a_missing_key_and_names_it_first() {
        let found = observe(&server(200, report(2, &[("a", false), ("b", true)]).to_string())).await;
        assert!(found.lacks_keys);
        assert!(
            found
                .lines
                .starts_with("Invalid object: secrets b: bad; add its key"),
            "{}",
            found.lines
        );
        assert!(
            !observe(&server(200, report(1, &[("a", false)]).to_string()))
                .await
                .lacks_keys
        );
    }

    #[test]
    fn objects_that_were_unreadable_before_are_not_lost() {
        let parse =
            |count: usize, objects: &[(&str, bool)]| Report::deserialize(report(count, objects)).unwrap();
        let known = parse(1, &[("a", true)]);
        assert_eq!(known.lost_since(&known), None);
        assert_eq!(parse(2, &[("a", false), ("b", false)]).lost_since(&known), None);
        let lost = parse(1, &[("b", true)]).lost_since(&known).unwrap();
        assert_eq!(lost, "1 of the stored objects, such as secrets b: bad");
        let cut_short = parse(200, &[("a", true)]);
        assert_eq!(parse(200, &[("b", true)]).lost_since(&cut_short), None);
        assert!(parse(201, &[("a", true)]).lost_since(&cut_short).is_some());
    }

    #[test]
    fn waits_for_a_kms_plugin_but_not_for_a_missing_key() {
        let ends_the_wait =
            |text: &'static str| unless_key_is_missing::<()>(Err(anyhow::anyhow!(text))).is_ok();
        assert!(ends_the_wait(
            "unable to read /registry/secrets/a/b: no matching prefix found"
        ));
        assert!(!ends_the_wait(
            "unable to read /registry/secrets/a/b: KMS provider vault: timed out"
        ));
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
