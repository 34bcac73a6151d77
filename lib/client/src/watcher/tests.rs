//! The watcher against scripted answers. kube's watcher is the reference for requests and events.
#![expect(clippy::disallowed_methods, reason = "kube's watcher is the reference")]

use std::collections::VecDeque;
use std::sync::Arc;

use http::{Request, Response};
use http_body_util::StreamBody;
use hyper::body::{Bytes, Frame};
use k8s_openapi::api::core::v1::ConfigMap;
use kube::ResourceExt;
use kube::core::PartialObjectMeta;
use kube::runtime::watcher::{self, Error};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::Notify;

use super::*;

/// How the body of an answer ends.
#[derive(Clone, Copy)]
enum End {
    Close,
    Fail(std::io::ErrorKind),
    Silence,
}

type Answer = (u16, String, End);

#[derive(Default)]
struct Log {
    lines: Mutex<Vec<String>>,
    /// Notified by the first request that has no answer.
    exhausted: Notify,
}

/// A client that logs its requests and gets these answers, in chunks of seven bytes. Later requests get none.
fn scripted(answers: &[Answer], log: &Arc<Log>) -> Client {
    let (mut answers, log) = (VecDeque::from(answers.to_vec()), log.clone());
    let service = tower::service_fn(move |request: Request<kube::client::Body>| {
        log.lines
            .lock()
            .push(format!("{} {:?}", request.uri(), request.headers()));
        let (answer, log) = (answers.pop_front(), log.clone());
        async move {
            let Some((code, text, end)) = answer else {
                log.exhausted.notify_one();
                return std::future::pending().await;
            };
            let chunks = text.as_bytes().chunks(7).map(Bytes::copy_from_slice);
            let chunks = Vec::from_iter(chunks.map(|chunk| Ok(Frame::data(chunk))));
            let end = match end {
                End::Close => futures::stream::empty().boxed(),
                End::Fail(kind) => futures::stream::iter([Err(std::io::Error::from(kind))]).boxed(),
                End::Silence => futures::stream::pending().boxed(),
            };
            let body = StreamBody::new(futures::stream::iter(chunks).chain(end));
            Response::builder().status(code).body(body)
        }
    });
    Client::new(service, "default")
}

/// The requests and events in their order, until the answers run out.
async fn transcript<K: Resource, S: Stream<Item = Result<Event<K>>>>(
    answers: &[Answer],
    start: impl FnOnce(Client) -> S,
) -> Vec<String> {
    let log = Arc::<Log>::default();
    let mut events = std::pin::pin!(start(scripted(answers, &log)).take_until(log.exhausted.notified()));
    while let Some(next) = events.next().await {
        log.lines.lock().push(match next {
            Ok(event) => event.to_string(),
            Err(Error::WatchError(status)) => format!("status {}", status.code),
            Err(error) => format!("{error:?}").split('(').take(2).collect(),
        });
    }
    log.lines.lock().clone()
}

async fn ours(answers: &[Answer], config: Config) -> Vec<String> {
    transcript(answers, |client| watch(Api::<ConfigMap>::all(client), config)).await
}

fn object(name: &str, version: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name, "resourceVersion": version}})
}

fn status(code: u16) -> Value {
    json!({"kind": "Status", "status": "Failure", "code": code})
}

fn list(names: &[&str], version: &str, token: &str) -> Answer {
    let items = Vec::from_iter(names.iter().map(|name| object(name, "1")));
    let list = json!({"metadata": {"resourceVersion": version, "continue": token}, "items": items});
    (200, list.to_string(), End::Close)
}

fn event(change: &str, object: &Value) -> String {
    format!("{{\"type\": \"{change}\", \"object\": {object}}}\n")
}

fn refusal(code: u16) -> Answer {
    (code, status(code).to_string(), End::Close)
}

/// Watches that end in each way, the last with an expired version.
fn watches() -> Vec<Answer> {
    let changes = event("ADDED", &object("é", "6")) + "\n" + &event("DELETED", &object("a", "7"));
    let cut = event("MODIFIED", &object("b", "9")) + r#"{"type": "ADD"#;
    let undecodable = event("ADDED", &json!({"data": 1})) + &event("ADDED", &object("c", "11"));
    vec![
        (200, changes, End::Close),
        refusal(503),
        (200, event("BOOKMARK", &object("", "8")), End::Close),
        (200, cut, End::Close),
        (
            200,
            event("ADDED", &object("d", "10")),
            End::Fail(std::io::ErrorKind::UnexpectedEof),
        ),
        (200, String::new(), End::Fail(std::io::ErrorKind::ConnectionReset)),
        (
            200,
            event("ERROR", &status(500)) + &format!("{}\n", status(429)),
            End::Close,
        ),
        (200, event("ERROR", &status(410)), End::Silence),
        list(&["a"], "12", ""),
        (200, undecodable, End::Close),
    ]
}

#[tokio::test]
async fn paged_lists_and_watches_match_the_reference() {
    let mut answers = vec![
        refusal(403),
        list(&["a"], "5", "next"),
        refusal(410),
        list(&[], "", ""),
    ];
    answers.extend([list(&["a"], "5", "next"), list(&["b", "c"], "5", "")]);
    answers.extend(watches());
    answers.pop();
    answers.push((200, event("ADDED", &object("a", "")), End::Silence));
    let selective = Config::default().labels("a=b").fields("c=d").page_size(2);
    for config in [
        Config::default(),
        selective.any_semantic().timeout(9).disable_bookmarks(),
    ] {
        let start = |client| watcher::watcher(Api::<ConfigMap>::all(client), config.clone());
        let expected = transcript(&answers, start).await;
        assert_eq!(
            expected.iter().filter(|line| line.starts_with('/')).count(),
            answers.len() + 1
        );
        assert_eq!(ours(&answers, config).await, expected);
    }
}

#[tokio::test]
async fn streamed_lists_of_metadata_match_the_reference() {
    let mut end = object("", "5");
    end["metadata"]["annotations"] = json!({"k8s.io/initial-events-end": "true"});
    let begun = event("ADDED", &object("a", "1")) + &event("BOOKMARK", &object("", "2"));
    let mut answers = vec![refusal(422), (200, begun.clone(), End::Close)];
    answers.push((200, begun + &event("BOOKMARK", &end), End::Close));
    answers.extend(watches().into_iter().take(8));
    let api = |client| Api::<PartialObjectMeta<ConfigMap>>::namespaced(client, "shop");
    let config = || Config::default().streaming_lists();
    let expected = transcript(&answers, |client| watcher::watcher(api(client), config())).await;
    assert!(expected.contains(&"InitDone".to_owned()), "{expected:?}");
    assert_eq!(
        transcript(&answers, |client| watch(api(client), config())).await,
        expected
    );
}

#[tokio::test]
async fn continues_after_an_event_that_cannot_be_decoded() {
    let seen = ours(&watches()[8..], Config::default()).await;
    assert_eq!(seen[5..7], ["WatchFailedSerdeError", "Apply(c)"]);
}

#[tokio::test]
async fn resumes_a_watch_that_stays_silent_past_its_timeout() {
    let silent = (200, event("ADDED", &object("a", "6")), End::Silence);
    let seen = ours(&[list(&[], "5", ""), silent], Config::default().timeout(1)).await;
    assert!(seen[5].contains("resourceVersion=6"), "{seen:?}");
}

#[tokio::test]
async fn asks_for_a_current_streamed_list() {
    let start = |client| watch_current(Api::<ConfigMap>::all(client), Config::default().streaming_lists());
    let request = transcript(&[], start).await.remove(0);
    assert!(
        request.contains("sendInitialEvents=true") && request.contains("&resourceVersion= "),
        "{request}"
    );
}

#[tokio::test]
async fn lists_again_when_a_watch_request_is_gone() {
    let seen = ours(&[list(&[], "5", ""), refusal(410)], Config::default()).await;
    assert_eq!(seen[4..6], ["status 410", "Init"]);
}

#[tokio::test]
async fn lists_again_when_watches_keep_failing_at_one_version() {
    let lists = async |watches: &[Answer]| {
        let seen = ours(&[&[list(&[], "5", "")], watches].concat(), Config::default()).await;
        seen.iter().filter(|line| *line == "Init").count()
    };
    let failing = (200, event("ERROR", &status(500)), End::Close);
    let progress = (200, event("BOOKMARK", &object("", "6")), End::Close);
    assert_eq!(lists(&vec![failing.clone(); 3]).await, 2);
    assert_eq!(lists(&vec![refusal(403); 3]).await, 2);
    assert_eq!(lists(&vec![refusal(429); 5]).await, 1);
    assert_eq!(lists(&vec![refusal(503); 5]).await, 1);
    let interrupted = [failing.clone(), failing.clone(), progress, failing];
    assert_eq!(lists(&interrupted).await, 1);
}

#[tokio::test]
async fn follows_the_versions_of_one_object() {
    let changes = event("ADDED", &object("a", "6")) + &event("DELETED", &object("a", "7"));
    let expiry = (200, event("ERROR", &status(410)), End::Close);
    let mut answers = vec![list(&[], "5", ""), (200, changes, End::Close), expiry.clone()];
    answers.extend([list(&["a"], "8", ""), expiry, list(&[], "9", "")]);
    let log = Arc::<Log>::default();
    let versions = watch_object(Api::<ConfigMap>::all(scripted(&answers, &log)), "a,b");
    let shown = versions.map(|next| match next {
        Ok(version) => version
            .and_then(|object| object.resource_version())
            .unwrap_or("none".into()),
        Err(_) => "error".into(),
    });
    let shown: Vec<_> = shown.take(7).collect().await;
    assert_eq!(shown, ["none", "6", "none", "error", "1", "error", "none"]);
    assert!(log.lines.lock()[0].contains("fieldSelector=metadata.name%3Da%5C%2Cb"));

    let api = Api::<ConfigMap>::all(scripted(&answers, &log));
    let found = await_condition(api.clone(), "a", |object: Option<&ConfigMap>| object.is_some()).await;
    assert_eq!(found.unwrap().unwrap().resource_version().unwrap(), "6");
}

fn undecodable_version(name: &str, version: &str) -> Value {
    json!({"metadata": {"name": name, "uid": name, "resourceVersion": version}, "data": 1})
}

#[tokio::test]
async fn leaves_out_undecodable_versions_but_not_their_deletion() {
    let items = [undecodable_version("a", "1"), object("b", "2")];
    let list = json!({"metadata": {"resourceVersion": "5"}, "items": items});
    let changes =
        event("DELETED", &undecodable_version("a", "6")) + &event("ADDED", &undecodable_version("c", "7"));
    let seen = ours(
        &[(200, list.to_string(), End::Close), (200, changes, End::Close)],
        Config::default(),
    )
    .await;
    let (requests, events): (Vec<_>, Vec<_>) = seen.iter().partition(|line| line.starts_with('/'));
    assert_eq!(events, ["Init", "InitApply(b)", "InitDone", "Delete(a)"]);
    assert!(requests[2].contains("resourceVersion=7"), "{requests:?}");
}

#[tokio::test]
async fn informer_keeps_the_last_decodable_version_until_the_deletion() {
    let mut kept = object("kept", "1");
    kept["metadata"]["uid"] = "kept".into();
    let page = |items: &[Value]| {
        let list = json!({"metadata": {"resourceVersion": "5"}, "items": items});
        (200, list.to_string(), End::Close)
    };
    let [never, gone, deleted] = ["never", "gone", "deleted"].map(|name| undecodable_version(name, "2"));
    let answers = [
        page(&[kept, never.clone(), gone]),
        refusal(410),
        page(&[undecodable_version("kept", "3"), never, deleted.clone()]),
        (200, event("DELETED", &deleted), End::Close),
    ];
    let log = Arc::<Log>::default();
    let informer = crate::informer(Api::<ConfigMap>::all(scripted(&answers, &log)), Config::default());
    log.exhausted.notified().await;
    let versions = informer
        .list()
        .into_iter()
        .map(|object| (object.name_any(), object.resource_version()));
    assert_eq!(
        Vec::from_iter(versions),
        [("kept".to_owned(), Some("1".to_owned()))]
    );
    assert_eq!(informer.set_aside_uids(), ["kept", "never"]);
}
