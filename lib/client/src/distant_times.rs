//! Replaces the times that k8s-openapi cannot hold with the nearest ones that it can.
//!
//! Its range ends on 30 December 9999, but `9999-12-31T23:59:59Z` is the usual way to write "never", and upstream stores
//! any year. One such time would otherwise make a whole object or list undecodable.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use http::header::CONTENT_TYPE;
use http::{Request, Response};
use hyper::body::{Body, Bytes, Frame, SizeHint};
use serde_json::Value;

use crate::selection;

/// Both can be written back to the API. They lack the fraction and the zone.
const EARLIEST: &str = "0000-01-01T00:00:00";
const LATEST: &str = "9999-12-30T22:00:00";
/// The length of a time with twelve digits of a year, and its quotes.
const TEXT_BYTES_MAX: usize = 40;

/// The names of the API's fields that hold a time, or a map of times.
const TIME_FIELDS: &str = "acquireTime allocationTimestamp beginRefreshAt completionTime creationTimestamp \
    deletionTimestamp deprecatedFirstTimestamp deprecatedLastTimestamp disruptedPods eventTime evictionTime \
    expirationTimestamp finishedAt firstTimestamp lastHeartbeatTime lastObservedTime lastPhaseTransitionTime \
    lastProbeTime lastScaleTime lastScheduleTime lastSuccessfulTime lastTimestamp lastTransitionTime lastUpdateTime \
    notAfter notBefore pingTime renewTime sinceTime startTime startedAt time timeAdded";
/// The fields in which users choose both keys and texts. They must not change, whatever they look like.
const FREE_FIELDS: &str = "annotations attachmentMetadata data default enum example fieldsV1 options parameters \
    stringData unverifiedUserAnnotations userAnnotations volumeAttributes";

fn is_in(names: &str, name: &str) -> bool {
    names.split(' ').any(|one| one == name)
}

/// The replacement for a time in UTC that is out of range. `None` for any other text.
fn nearest(text: &str) -> Option<String> {
    let (date, clock) = text.strip_suffix('Z')?.split_once('T')?;
    let (year, _) = date.split_at_checked(date.len().checked_sub("-12-31".len())?)?;
    let bound = match year.parse::<i64>().ok()? {
        ..0 => EARLIEST,
        9999 if text.get(..LATEST.len())? > LATEST => LATEST,
        10_000.. => LATEST,
        _ => return None,
    };
    let fraction = if clock.contains('.') { ".000000" } else { "" };
    Some(format!("{bound}{fraction}Z"))
}

/// Replaces the distant times of an object or a list.
pub(crate) fn replace(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(replace),
        Value::Object(fields) => {
            for (name, field) in fields {
                if is_in(TIME_FIELDS, name) {
                    replace_times(field);
                } else if !is_in(FREE_FIELDS, name) {
                    replace(field);
                }
            }
        }
        _ => {}
    }
}

fn replace_times(field: &mut Value) {
    match field {
        Value::Object(times) => times.values_mut().for_each(replace_times),
        Value::String(text) => {
            if let Some(time) = nearest(text) {
                *text = time;
            }
        }
        _ => {}
    }
}

/// The JSON with its distant times replaced. `None` if no text in it looks like one, which is found without parsing.
fn replaced(json: &[u8]) -> Option<Vec<u8>> {
    let text = str::from_utf8(json).ok()?;
    let ends_distant_time = |end: usize| {
        let before = &json[end.saturating_sub(TEXT_BYTES_MAX)..end];
        let length = before.iter().rev().position(|byte| *byte == b'"');
        length.is_some_and(|length| nearest(&text[end - length..=end]).is_some())
    };
    text.match_indices('Z')
        .find(|(end, _)| json.get(end + 1) == Some(&b'"') && ends_distant_time(*end))?;
    let mut value = serde_json::from_str(text).ok()?;
    replace(&mut value);
    Some(value.to_string().into())
}

/// Whether the answer will be decoded into types. `kube::Api` marks its requests with their verb.
///
/// Other callers get the server's own text. A watch is mended by its decoder, one object at a time.
pub(crate) fn is_typed<B>(request: &Request<B>) -> bool {
    request.extensions().get::<&'static str>().is_some() && !selection::is_watch(request.uri())
}

/// A response body. That of a typed request arrives whole, with its distant times replaced.
pub(crate) struct Mended<B> {
    body: B,
    state: State,
}

enum State {
    Passing,
    Gathering(Vec<u8>),
    Ended,
}

impl<B> Mended<B> {
    pub(crate) fn response(response: Response<B>, is_typed: bool) -> Response<Self> {
        let kind = response.headers().get(CONTENT_TYPE);
        let state =
            match is_typed && kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/json")) {
                true => State::Gathering(Vec::new()),
                false => State::Passing,
            };
        response.map(|body| Self { body, state })
    }
}

impl<B: Body<Data = Bytes> + Unpin> Body for Mended<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let Self { body, state } = self.get_mut();
        let gathered = match state {
            State::Passing => return Pin::new(body).poll_frame(cx),
            State::Gathering(gathered) => gathered,
            State::Ended => return Poll::Ready(None),
        };
        while let Some(frame) = ready!(Pin::new(&mut *body).poll_frame(cx)?) {
            gathered.extend_from_slice(&frame.into_data().unwrap_or_default());
        }
        let whole = replaced(gathered).unwrap_or_else(|| std::mem::take(gathered));
        *state = State::Ended;
        Poll::Ready(Some(Ok(Frame::data(whole.into()))))
    }

    fn is_end_stream(&self) -> bool {
        match self.state {
            State::Passing => self.body.is_end_stream(),
            State::Gathering(_) => false,
            State::Ended => true,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self.state {
            State::Passing => self.body.size_hint(),
            _ => SizeHint::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use http_body_util::StreamBody;
    use k8s_openapi::api::core::v1::Pod;
    use serde_json::json;

    use super::*;

    const NEVER: &str = "9999-12-31T23:59:59Z";

    #[test]
    fn only_times_out_of_range_change() {
        for (text, expected) in [
            (NEVER, Some("9999-12-30T22:00:00Z")),
            ("9999-12-30T22:00:01.000001Z", Some("9999-12-30T22:00:00.000000Z")),
            ("292277026596-12-04T15:30:07Z", Some("9999-12-30T22:00:00Z")),
            ("-001-12-31T10:00:00Z", Some("0000-01-01T00:00:00Z")),
            ("-0001-12-31T10:00:00Z", Some("0000-01-01T00:00:00Z")),
            ("9999-12-30T22:00:00.999999Z", None),
            ("0000-01-01T00:00:00Z", None),
            ("TZ", None),
            ("ééé1TZ", None),
        ] {
            assert_eq!(nearest(text).as_deref(), expected, "{text}");
            let json = replaced(json!({"time": text}).to_string().as_bytes());
            assert_eq!(
                json,
                expected.map(|time| json!({"time": time}).to_string().into())
            );
        }
    }

    #[test]
    fn knows_every_time_field_of_the_api() {
        for row in include_str!("../../schema/tables/types.tsv").lines() {
            if let [name, _, shape, ..] = row.split('\t').collect::<Vec<_>>()[..] {
                let is_time = shape.ends_with("meta.v1.Time") || shape.ends_with("meta.v1.MicroTime");
                assert!(!is_time || is_in(TIME_FIELDS, name), "{row}");
            }
        }
    }

    #[tokio::test]
    async fn typed_answers_are_mended_and_users_texts_stay() {
        let pod = json!({"metadata": {"annotations": {"startTime": NEVER}}, "status": {"startTime": NEVER},
            "spec": {"containers": [{"name": "c", "env": [{"name": "time", "value": NEVER}]}]}});
        let text = pod.to_string();
        let server = tower::service_fn(move |request: Request<kube::client::Body>| {
            let chunks = text.as_bytes().chunks(7).map(Bytes::copy_from_slice);
            let frames = Vec::from_iter(chunks.map(|chunk| Ok::<_, Infallible>(Frame::data(chunk))));
            let response = Response::builder().header(CONTENT_TYPE, "application/json");
            let response = response.body(StreamBody::new(futures::stream::iter(frames)));
            std::future::ready(response.map(|response| Mended::response(response, is_typed(&request))))
        });
        let client = kube::Client::new(server, "default");
        let raw = client.request::<Value>(Request::get("/").body(Vec::new()).unwrap());
        assert_eq!(raw.await.unwrap(), pod);
        let typed = json!(
            kube::Api::<Pod>::default_namespaced(client)
                .get("p")
                .await
                .unwrap()
        );
        assert_eq!(typed["status"]["startTime"], "9999-12-30T22:00:00Z");
        assert_eq!(
            [&typed["metadata"], &typed["spec"]],
            [&pod["metadata"], &pod["spec"]]
        );
    }
}
