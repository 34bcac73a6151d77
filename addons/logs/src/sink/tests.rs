//! Sends batches to mock servers on loopback.

use std::collections::BTreeSet;

use bytes::Bytes;
use http_body_util::{BodyExt, Empty, Full};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, UdpSocket};

use super::*;
use crate::config::tests::parse;
use crate::limits::{DATAGRAM_BYTES, LABEL_FIELDS_MAX};
use crate::record::tests::{labelled, record};

fn sink(settings: &str, secret: &str) -> Sink {
    Sink::new(parse(settings, secret).unwrap(), "one".into(), None).unwrap()
}

async fn accept_small_pushes(request: http::Request<Incoming>) -> http::Result<http::Response<Empty<Bytes>>> {
    assert_eq!(request.uri(), "/loki/api/v1/push");
    assert_eq!(request.headers()["authorization"], "Basic YTpi");
    assert_eq!(request.headers()["x-scope-orgid"], "team");
    let bytes = request.into_body().collect().await.unwrap().to_bytes().len();
    http::Response::builder()
        .status(if bytes > 1000 { 413 } else { 204 })
        .body(Empty::new())
}

#[tokio::test]
async fn oversized_line_is_rejected_alone() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let settings = format!(
        "sink=loki tenant=team url=http://{}",
        listener.local_addr().unwrap()
    );
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let service = hyper::service::service_fn(accept_small_pushes);
            tokio::spawn(
                hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service),
            );
        }
    });
    let sink = sink(&settings, "username=a password=b\n");
    let records = ["a", "b", &"c".repeat(1000), "d"].map(record);
    for (first, expected) in [(0, (2, false)), (2, (1, true)), (3, (1, false))] {
        let outcome = sink.send(&records[first..]).await.unwrap();
        assert_eq!((outcome.count, outcome.rejection.is_some()), expected);
    }
}

#[tokio::test]
async fn syslog_batch_fails_if_the_receiver_exits_without_reading() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let sink = sink(
        &format!("sink=syslog url=tcp://{}", listener.local_addr().unwrap()),
        "",
    );
    tokio::spawn(async move { listener.accept().await.unwrap().0.peek(&mut [0]).await });
    assert!(matches!(sink.send(&[record("a")]).await, Err(SendError::Io(_))));
}

#[tokio::test]
async fn datagrams_are_unframed_and_split() {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let sink = sink(
        &format!("sink=syslog url=udp://{}", socket.local_addr().unwrap()),
        "",
    );
    sink.send(&[record(&"x".repeat(70_000))]).await.unwrap();
    let mut datagram = vec![0; 70_000];
    assert_eq!(socket.recv(&mut datagram).await.unwrap(), DATAGRAM_BYTES);
    assert!(datagram.starts_with(b"<14>1 "));
}

#[tokio::test]
async fn syslog_frames_stay_below_64_kib_by_default() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let sink = sink(
        &format!("sink=syslog url=tcp://{}", listener.local_addr().unwrap()),
        "",
    );
    let receive = async {
        let mut frames = String::new();
        listener
            .accept()
            .await
            .unwrap()
            .0
            .read_to_string(&mut frames)
            .await
            .unwrap();
        frames
    };
    let records = [record(&"~".repeat(100_000))];
    let (outcome, frames) = tokio::join!(sink.send(&records), receive);
    assert_eq!(outcome.unwrap().count, 1);
    assert!(frames.split_once(' ').unwrap().0.parse::<usize>().unwrap() < 65_536);
    assert_eq!(frames.matches('~').count(), 100_000);
}

/// The messages of a stream with octet counting (RFC 6587, 3.4.1).
fn counted_messages(mut stream: &str) -> Vec<&str> {
    let mut messages = Vec::new();
    while !stream.is_empty() {
        let (length, rest) = stream.split_once(' ').unwrap();
        assert!(!length.starts_with('0'));
        let (message, rest) = rest.split_at(length.parse().unwrap());
        messages.push(message);
        stream = rest;
    }
    messages
}

#[tokio::test]
async fn syslog_frames_carry_any_size_and_entropy() {
    const LIMIT: usize = 10_001;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let sink = sink(
        &format!("sink=syslog url=tcp://{address} maxMessageBytes={LIMIT}"),
        "",
    );
    let header = super::syslog::encode(&record(""), "one", LIMIT).remove(0);
    // The length gains a digit twice, and then the line takes two and three messages.
    let boundaries = [header.len(), 1_000, 10_000, 2 * LIMIT - header.len()].map(|size| size - header.len());
    for line in keelson_testkit::sweep::strings(&boundaries, 4) {
        let receive = async {
            let (mut stream, mut frames) = (listener.accept().await.unwrap().0, String::new());
            stream.read_to_string(&mut frames).await.unwrap();
            frames
        };
        let records = [record(&line)];
        let (outcome, frames) = tokio::join!(sink.send(&records), receive);
        assert_eq!(outcome.unwrap().count, 1);
        let messages = counted_messages(&frames);
        assert!(!messages.is_empty() && messages.iter().all(|message| message.len() <= LIMIT));
        let parts = messages
            .iter()
            .map(|message| message.strip_prefix(header.as_str()).unwrap());
        assert!(parts.collect::<String>() == line, "{} bytes", line.len());
    }
}

/// Starts a server that answers each path and body with a status and a body, and returns its URL.
async fn server(respond: impl Fn(&str, &str) -> (u16, String) + Clone + Send + Sync + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let service = hyper::service::service_fn(|request: http::Request<Incoming>| async {
                let (head, body) = request.into_parts();
                let body = body.collect().await.unwrap().to_bytes();
                let (status, text) = respond(head.uri.path(), str::from_utf8(&body).unwrap());
                http::Response::builder()
                    .status(status)
                    .body(Full::<Bytes>::from(text))
            });
            _ = hyper::server::conn::http1::Builder::new()
                .serve_connection(TokioIo::new(stream), service)
                .await;
        }
    });
    url
}

const FIELD_LIMIT: &str = "Limit of total fields [1000] has been exceeded";

#[derive(Default)]
struct Index {
    paths: Vec<String>,
    label_fields: BTreeSet<String>,
    documents: Vec<Value>,
}

impl Index {
    /// An index with room for `fields_max` labels, on a server that allows no templates.
    async fn start(fields_max: usize) -> (Sink, Arc<Mutex<Self>>) {
        let index = Arc::new(Mutex::new(Self::default()));
        let shared = index.clone();
        let url = server(move |path, body| {
            let mut index = shared.lock();
            index.paths.push(path.to_owned());
            if !path.ends_with("/_bulk") {
                return (403, json!({"error": {"type": "security_exception"}}).to_string());
            }
            let documents = body.lines().skip(1).step_by(2);
            let items = Vec::from_iter(documents.map(|line| index.create(line.parse().unwrap(), fields_max)));
            (200, json!({"items": items}).to_string())
        });
        (
            sink(&format!("sink=elasticsearch url={}/search", url.await), ""),
            index,
        )
    }

    fn create(&mut self, document: Value, fields_max: usize) -> Value {
        let metadata = &document["kubernetes"];
        let mut fields = self.label_fields.clone();
        fields.extend(
            metadata["labels"]
                .as_object()
                .into_iter()
                .flat_map(|labels| labels.keys().cloned()),
        );
        fields.extend(metadata.get("extra_labels").map(|_| "extra_labels".to_owned()));
        if fields.len() > fields_max {
            let error = json!({"type": "illegal_argument_exception", "reason": FIELD_LIMIT});
            return json!({"create": {"status": 400, "error": error}});
        }
        self.label_fields = fields;
        self.documents.push(document);
        json!({"create": {"status": 201}})
    }
}

#[tokio::test]
async fn one_namespaces_labels_leave_fields_for_others() {
    let (sink, index) = Index::start(490).await;
    for round in 0..20 {
        let record = labelled("b", (0..32).map(|n| format!("key-{round}-{n}")), "noise");
        assert_eq!(sink.send(&[record]).await.unwrap().rejection, None);
    }
    let outcome = sink
        .send(&[labelled("a", ["team".to_owned()], "hello")])
        .await
        .unwrap();
    assert_eq!(
        outcome,
        Outcome {
            count: 1,
            ..Outcome::default()
        }
    );
    let index = index.lock();
    assert_eq!(index.documents[20]["kubernetes"]["labels"], json!({"team": "x"}));
    assert_eq!(index.documents[19]["kubernetes"]["extra_labels"][0], "key-19-0=x");
    assert_eq!(index.label_fields.len(), LABEL_FIELDS_MAX + 2);
    assert_eq!(
        Vec::from_iter(sink.take_label_offenders().into_iter().map(|pod| pod.namespace)),
        ["b"]
    );
    assert_eq!(
        index.paths[..3],
        [
            "/search/_template/keelson-logs-keelson-date",
            "/search/_bulk",
            "/search/_bulk"
        ]
    );
}

#[tokio::test]
async fn line_that_a_full_index_refuses_is_stored_without_label_fields() {
    for (fields_max, extra_labels) in [(1, json!(["a=x", "b=x"])), (0, Value::Null)] {
        let (sink, index) = Index::start(fields_max).await;
        let records = [
            labelled("a", [], "plain"),
            labelled("a", ["a", "b"].map(String::from), "labelled"),
        ];
        let outcome = sink.send(&records).await.unwrap();
        assert_eq!((outcome.count, outcome.rejection), (2, None));
        assert_eq!(outcome.warnings[0].0, "TemplateRefused");
        assert!(
            outcome.warnings[1].1.ends_with(FIELD_LIMIT),
            "{:?}",
            outcome.warnings
        );
        let documents = &index.lock().documents;
        assert_eq!(
            Vec::from_iter(documents.iter().map(|one| &one["log"])),
            ["plain", "labelled"]
        );
        assert_eq!(documents[1]["kubernetes"]["extra_labels"], extra_labels);
    }
}

#[tokio::test]
async fn lokis_stream_limits_hold_back_only_the_refused_source() {
    let records = ["a", "new", "b", "new"].map(|namespace| labelled(namespace, [], "line"));
    for (refusal, concerns_stream) in [
        (
            "Maximum active stream limit exceeded, reduce the number of active streams",
            true,
        ),
        (
            "maximum active stream limit exceeded when trying to create stream",
            true,
        ),
        ("Per stream rate limit exceeded (limit: 3MB/sec)", true),
        ("ingestion rate limit exceeded", false),
    ] {
        let url = server(move |_, body| match body.contains("new") {
            true => (429, refusal.to_owned()),
            false => (204, String::new()),
        });
        let outcome = sink(&format!("sink=loki url={}", url.await), "")
            .send(&records)
            .await;
        let expected = concerns_stream.then(|| (4, vec![records[1].origin.clone()], "StreamsRefused"));
        assert_eq!(
            outcome
                .ok()
                .map(|outcome| (outcome.count, outcome.held, outcome.warnings[0].0)),
            expected
        );
    }
}

#[tokio::test]
async fn one_namespaces_streams_leave_room_in_loki() {
    let streams = Arc::new(Mutex::new(BTreeMap::new()));
    let active = streams.clone();
    let url = server(move |_, body| {
        let (mut active, push) = (active.lock(), body.parse::<Value>().unwrap());
        for stream in push["streams"].as_array().unwrap() {
            active.insert(stream["stream"].to_string(), stream["values"][0][1].clone());
        }
        match active.len() {
            ..=300 => (204, String::new()),
            _ => (429, "maximum active stream limit exceeded".to_owned()),
        }
    });
    let sink = sink(&format!("sink=loki url={}", url.await), "");
    let line = |namespace: &str, pod: usize| {
        let container = Container {
            namespace: namespace.into(),
            pod: format!("pod-{pod}"),
            name: "main".into(),
            ..Container::default()
        };
        Record {
            origin: Arc::new(Origin::Container(container)),
            ..record("text")
        }
    };
    for batch in [
        Vec::from_iter((0..400).map(|pod| line("b", pod))),
        vec![line("a", 0), line("b", 0)],
    ] {
        assert_eq!(sink.send(&batch).await.unwrap().held, []);
    }
    let streams = streams.lock();
    let shared = json!({"namespace": "b", "node": "one", "overflow": "true"});
    assert_eq!(streams[&shared.to_string()], "pod-256/main stdout text");
    assert_eq!(streams.len(), 256 + 2);
}
