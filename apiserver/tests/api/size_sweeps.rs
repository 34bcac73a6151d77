//! Lists and watches of objects of many sizes and entropies, read by decoders that share no code with the server's
//! encoders: prost, `serde_json`, libyaml and GNU gzip.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::StreamExt as _;
use http::Method;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use keelson_testkit::{gzip, sweep};
use prost::Message;
use serde_json::{Value, json};
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;

use crate::cluster::{Server, Store, next_frame};

const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const JSON: &str = "application/json";
const YAML: &str = "application/yaml";
const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";

/// A message of which only the first two fields matter. All that wrap a Secret's data have this form.
#[derive(Clone, PartialEq, Message)]
struct Fields {
    #[prost(bytes = "vec", tag = "1")]
    first: Vec<u8>,
    #[prost(bytes = "vec", repeated, tag = "2")]
    second: Vec<Vec<u8>>,
}

fn fields(message: &[u8]) -> Fields {
    Fields::decode(message).unwrap()
}

/// The message inside Kubernetes' envelope.
fn unwrapped(envelope: &[u8]) -> Vec<u8> {
    fields(envelope.strip_prefix(b"k8s\0").unwrap()).second.concat()
}

/// The only key of a Secret, and its value.
fn data_of(secret: &[u8]) -> (String, Vec<u8>) {
    let entry = fields(&fields(secret).second[0]);
    (String::from_utf8(entry.first).unwrap(), entry.second.concat())
}

/// The data of the next event. `rest` holds what has arrived beyond the last event.
async fn next_event(body: &mut Incoming, rest: &mut Vec<u8>) -> (String, Vec<u8>) {
    loop {
        let end = rest
            .first_chunk::<4>()
            .map(|length| 4 + u32::from_be_bytes(*length) as usize);
        if let Some(end) = end.filter(|end| *end <= rest.len()) {
            let event = fields(&rest[4..end]);
            rest.drain(..end);
            return data_of(&unwrapped(&fields(&event.second[0]).first));
        }
        rest.extend_from_slice(&next_frame(body).await);
    }
}

/// Each nested length passes the points where its varint grows, at 128 and 16,384 bytes.
fn values() -> impl Iterator<Item = Vec<u8>> {
    let entropies: Vec<Vec<u8>> = gzip::texts().take(4).collect();
    let sizes = (0..132).chain(16_050..16_388);
    let short = sizes.map(move |size: usize| entropies[size % 4][..size].to_vec());
    short.chain(gzip::texts().step_by(21))
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_and_watches_carry_any_size_and_entropy() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let get = async |path: &str, accept: &str, encoding: &str| {
        let headers = [("accept", accept), ("accept-encoding", encoding)];
        client.send(Method::GET, path, &headers, "").await.into_body()
    };
    let watch = format!("{SECRETS}?watch=true");
    let (mut events, mut rest) = (get(&watch, PROTOBUF, "identity").await, Vec::new());
    let mut written = BTreeMap::new();
    for (number, value) in values().enumerate() {
        let name = format!("s{number:03}");
        let secret = json!({"metadata": {"name": name}, "data": {name.as_str(): STANDARD.encode(&value)}});
        assert_eq!(client.post(SECRETS, &secret).await.0, 201);
        let (key, seen) = next_event(&mut events, &mut rest).await;
        assert!(key == name && seen == value, "event of {} bytes", value.len());
        written.insert(name, value);
    }

    let (mut events, mut initial) = (get(&watch, PROTOBUF, "identity").await, BTreeMap::new());
    while initial.len() < written.len() {
        let (key, value) = next_event(&mut events, &mut rest).await;
        initial.insert(key, value);
    }
    assert!(initial == written, "initial events");

    for encoding in ["identity", "gzip"] {
        let list = async |accept: &str| {
            let body = get(SECRETS, accept, encoding)
                .await
                .collect()
                .await
                .unwrap()
                .to_bytes();
            match encoding {
                // gzip ignores what follows the end of a stream.
                "gzip" => gzip::decode_unfinished(&body),
                _ => body.to_vec(),
            }
        };
        let items = fields(&unwrapped(&list(PROTOBUF).await)).second;
        let listed: BTreeMap<_, _> = items.iter().map(|item| data_of(item)).collect();
        assert!(listed == written, "protobuf list, {encoding}");
        let listed: Value = serde_json::from_slice(&list("application/json").await).unwrap();
        for (index, (name, value)) in written.iter().enumerate() {
            let text = listed["items"][index]["data"][name].as_str().unwrap();
            assert!(STANDARD.decode(text).unwrap() == *value, "{name}, {encoding}");
        }
    }
}

/// The only key and value of the ConfigMap in one event.
fn entry_of(event: &[u8], encoding: &str) -> (String, Vec<u8>) {
    let event: Value = match encoding {
        PROTOBUF => return data_of(&unwrapped(&fields(&fields(event).second[0]).first)),
        YAML => serde_yaml::from_slice(event.strip_suffix(b"---\n").unwrap()).unwrap(),
        _ => serde_json::from_slice(event).unwrap(),
    };
    let data = event["object"]["data"].as_object().unwrap();
    let (key, value) = data.iter().next().unwrap();
    (key.clone(), value.as_str().unwrap().into())
}

/// Splits a response as clients do: JSON after each line, and YAML after each line that separates documents.
async fn text_events(mut body: Incoming, encoding: &str, count: usize) -> Vec<Vec<u8>> {
    let end: &[u8] = if encoding == YAML { b"\n---\n" } else { b"\n" };
    let (mut events, mut event) = (Vec::new(), Vec::new());
    while events.len() < count {
        for line in next_frame(&mut body).await.split_inclusive(|byte| *byte == b'\n') {
            event.extend_from_slice(line);
            if event.ends_with(end) {
                events.push(std::mem::take(&mut event));
            }
        }
    }
    events
}

#[tokio::test(flavor = "multi_thread")]
async fn watch_lines_and_websockets_carry_any_size_and_entropy() {
    let store = Store::start().await;
    let server = Server::start(&store).await;
    let client = server.client().await;
    let before = client.get(MAPS).await.1["metadata"]["resourceVersion"].take();
    let mut written = BTreeMap::new();
    // The short texts end at each of the separators in them.
    let values = [sweep::strings(&[16], 16), sweep::strings(&[16_384, 65_536], 0)].concat();
    for (number, value) in values.into_iter().enumerate() {
        let name = format!("m{number:03}");
        let map = json!({"metadata": {"name": name}, "data": {name.as_str(): value}});
        assert_eq!(client.post(MAPS, &map).await.0, 201);
        written.insert(name, value.into_bytes());
    }
    // Initial events are written in batches, and changes one by one.
    for start in ["", before.as_str().unwrap()] {
        let path = format!("{MAPS}?watch=true&resourceVersion={start}");
        for encoding in [JSON, YAML, PROTOBUF] {
            let check = |events: Vec<Vec<u8>>, transport: &str| {
                let seen: BTreeMap<_, _> = events.iter().map(|event| entry_of(event, encoding)).collect();
                assert!(seen == written, "{encoding} over {transport} from {start:?}");
            };
            let mut request = format!("wss://localhost{path}").into_client_request().unwrap();
            request.headers_mut().insert("accept", encoding.parse().unwrap());
            let (socket, _) = tokio_tungstenite::client_async(request, server.raw().await)
                .await
                .unwrap();
            let messages = socket
                .take(written.len())
                .map(|message| message.unwrap().into_data().to_vec());
            check(messages.collect().await, "WebSocket");
            if encoding != PROTOBUF {
                let headers = [("accept", encoding)];
                let body = client.send(Method::GET, &path, &headers, "").await.into_body();
                check(text_events(body, encoding, written.len()).await, "HTTP");
            }
        }
    }
}
