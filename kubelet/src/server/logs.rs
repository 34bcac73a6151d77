//! `/containerLogs`: a container's log file, without the runtime's own prefixes.
//!
//! CRI's format is `TIME STREAM TAG MESSAGE`; `P` marks a part of a line whose rest follows. Rotation is followed by
//! looking at the path again when its directory changes.

mod unit;
mod watch;

use super::streams::Query;
use super::{Answer, Body, Server, text};
use crate::rules::pod;
use crate::rules::runtime::{container_config, log_line, sandbox_config};
use bytes::Bytes;
use http::{Response, StatusCode};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{ContainerStatus, PodStatus};
use keelson_proto::cri::v1::ContainerState;
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::mpsc;
use watch::Watch;

const CHUNK_BYTES: usize = 32 * 1024;
/// Chunks on their way to a slow reader.
const CHUNKS_QUEUED: usize = 8;
/// How often a quiet follower looks whether its container has ended.
const INTERVAL: std::time::Duration = std::time::Duration::from_secs(1);
/// The age until which a running container's empty log is waited for.
const FIRST_OUTPUT: SignedDuration = SignedDuration::from_secs(1);

/// Why a request has no log, in upstream's words.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("unable to decode the request for container logs: {0} {1:?}")]
    Number(String, String),
    #[error("{{\"message\": \"Invalid request.\"}}")]
    Invalid,
    #[error("invalid sinceTime {0:?}")]
    SinceTime(String),
    #[error("previous terminated {0} not found")]
    NoPrevious(String),
    #[error("{0} is waiting to start: {1}")]
    Waiting(String, String),
    #[error("{0} is not available")]
    Unavailable(String),
    #[error("unable to retrieve container logs for {0}")]
    Removed(String),
    #[error("{0} is terminated")]
    Terminated(String),
    #[error("{}", crate::resources::cri::describe(.0))]
    Runtime(#[from] tonic::Status),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Options {
    follow: bool,
    previous: bool,
    timestamps: bool,
    tail: Option<usize>,
    since: Option<Timestamp>,
    limit: Option<usize>,
    /// `Stdout` or `Stderr` only.
    stream: Option<&'static str>,
}

/// Serves one log.
pub(super) async fn serve(server: Arc<Server>, of: (&str, &str, &str), query: Option<&str>) -> Answer {
    let (namespace, name, container) = of;
    let options = match parse(&Query::parse(query), Timestamp::now()) {
        Ok(options) => options,
        Err(why @ Error::Invalid) => return text(StatusCode::UNPROCESSABLE_ENTITY, why.to_string()),
        Err(why) => return text(StatusCode::BAD_REQUEST, why.to_string()),
    };
    if let Some(stand_in) = server.find_stand_in(namespace, name, None) {
        return unit::serve(&stand_in, container, options, server.inputs.stand_ins.subscribe());
    }
    let Some(pod) = server.find(namespace, name, None) else {
        return text(StatusCode::NOT_FOUND, format!("pod \"{name}\" does not exist\n"));
    };
    if pod::find(&pod, container).is_none() {
        return text(
            StatusCode::NOT_FOUND,
            format!("container \"{container}\" not found in pod \"{name}\"\n"),
        );
    }
    let (id, path, ended) = match locate(&server, &pod, container, options.previous).await {
        Ok(found) => found,
        // Upstream has sent its status code by the time it notices.
        Err(why @ Error::Removed(_)) => return text(StatusCode::OK, why.to_string()),
        Err(why) => return text(StatusCode::BAD_REQUEST, why.to_string()),
    };
    let file = match File::open(&path) {
        Ok(file) => file,
        Err(error) => {
            let message = format!("failed to open log file \"{}\": {error}", path.display());
            return text(StatusCode::INTERNAL_SERVER_ERROR, message);
        }
    };
    if !ended
        && !options.follow
        && is_empty(&file)
        && let Ok(status) = server.inputs.cri.container_status(&id).await
        && let Some(wait) = first_output_wait(status.started_at, Timestamp::now())
        && let Ok(Err(error)) = tokio::time::timeout(wait, first_output(&path, &file)).await
    {
        tracing::debug!(%error, "failed to wait for a container's first output");
    }
    let (sender, receiver) = mpsc::channel::<Result<Frame<Bytes>, std::io::Error>>(CHUNKS_QUEUED);
    let follow = options.follow && !ended;
    tokio::spawn(async move {
        let reader = Reader {
            path,
            file,
            options,
            rest: Vec::new(),
            is_mid_line: false,
            sent: 0,
            sender,
        };
        if let Err(error) = reader.run(follow, &server, &id).await {
            tracing::debug!(%error, "log stream ended");
        }
    });
    streamed(receiver)
}

fn streamed(receiver: mpsc::Receiver<std::io::Result<Frame<Bytes>>>) -> Answer {
    let stream = futures::stream::unfold(receiver, |mut receiver| async move {
        receiver.recv().await.map(|frame| (frame, receiver))
    });
    let body: Body =
        StreamBody::new(Box::pin(stream) as std::pin::Pin<Box<dyn futures::Stream<Item = _> + Send + Sync>>)
            .boxed();
    let mut answer = Response::new(body);
    answer.headers_mut().insert(
        http::header::CONTENT_TYPE,
        http::HeaderValue::from_static("text/plain"),
    );
    answer
}

/// Upstream reports a start up to a second late, so clients expect a running container to have written its first line.
fn first_output_wait(started_at_ns: i64, now: Timestamp) -> Option<std::time::Duration> {
    let age = now.duration_since(Timestamp::from_nanosecond(started_at_ns.into()).ok()?);
    (FIRST_OUTPUT - age).min(FIRST_OUTPUT).try_into().ok()
}

async fn first_output(path: &Path, file: &File) -> std::io::Result<()> {
    let mut watch = Watch::new(path);
    while is_empty(file) {
        watch.changed().await?;
    }
    Ok(())
}

fn is_empty(file: &File) -> bool {
    file.metadata().is_ok_and(|metadata| metadata.len() == 0)
}

fn parse(query: &Query, now: Timestamp) -> Result<Options, Error> {
    let number = |key: &str| -> Result<Option<i64>, Error> {
        query
            .get(key)
            .map(|v| v.parse().map_err(|_| Error::Number(key.into(), v.into())))
            .transpose()
    };
    // Old clients send `tail`.
    let tail = match query.get("tail") {
        None | Some("") => number("tailLines")?,
        Some("all") => None,
        Some(_) => number("tail")?,
    };
    if tail.is_some_and(i64::is_negative) {
        return Err(Error::Invalid);
    }
    for (key, least) in [("limitBytes", 1), ("sinceSeconds", 1)] {
        if number(key)?.is_some_and(|value| value < least) {
            return Err(Error::Invalid);
        }
    }
    let since = match (number("sinceSeconds")?, query.get("sinceTime")) {
        (Some(_), Some(text)) if !text.is_empty() => return Err(Error::Invalid),
        (Some(s), _) => now.checked_sub(SignedDuration::from_secs(s)).ok(),
        (None, Some(text)) if !text.is_empty() => {
            Some(text.parse().map_err(|_| Error::SinceTime(text.into()))?)
        }
        _ => None,
    };
    Ok(Options {
        follow: query.on(&["follow"]),
        previous: query.on(&["previous"]),
        timestamps: query.on(&["timestamps"]),
        tail: tail.and_then(|n| usize::try_from(n).ok()),
        limit: number("limitBytes")?.and_then(|n| usize::try_from(n).ok()),
        since,
        stream: match query.get("stream") {
            Some("Stdout") => Some("stdout"),
            Some("Stderr") => Some("stderr"),
            _ => None,
        },
    })
}

/// Id, log file and whether the container has ended; or upstream's words for why there is no log.
async fn locate(
    server: &Server,
    pod: &k8s_openapi::api::core::v1::Pod,
    container: &str,
    previous: bool,
) -> Result<(String, PathBuf, bool), Error> {
    use crate::rules::runtime::labels;
    use keelson_proto::cri::v1::ContainerFilter;
    let selector = std::collections::HashMap::from([
        (labels::POD_UID.to_owned(), pod::uid(pod).to_owned()),
        (labels::CONTAINER_NAME.to_owned(), container.to_owned()),
    ]);
    let filter = ContainerFilter {
        label_selector: selector,
        ..ContainerFilter::default()
    };
    let mut found = server.inputs.cri.list_containers(filter).await?;
    found.sort_by_key(|c| std::cmp::Reverse(c.created_at));
    let subject = format!("container \"{container}\" in pod \"{}\"", pod::name(pod));
    let status = server.inputs.sender.latest(pod::uid(pod));
    let status = status.or_else(|| pod.status.clone()).unwrap_or_default();
    let status = container_status(&status, container);
    let state = status.and_then(|status| {
        if previous {
            &status.last_state
        } else {
            &status.state
        }
        .as_ref()
    });
    // With the runtime's name. During a back-off, `lastState` has the newest instance.
    let ended = state.and_then(|state| state.terminated.as_ref()?.container_id.as_deref());
    let chosen = found.into_iter().find(|one| match previous {
        true => ended
            .and_then(|id| id.split_once("://"))
            .is_some_and(|(_, id)| id == one.id),
        // An instance has no log until it starts.
        false => one.state() != ContainerState::ContainerCreated,
    });
    let Some(one) = chosen else {
        let waiting = state.and_then(|state| state.waiting.as_ref()?.reason.as_deref());
        return Err(match (ended, waiting) {
            (Some(id), _) => Error::Removed(id.into()),
            _ if previous && status.is_some() => Error::NoPrevious(subject),
            (_, Some("ErrImagePull")) => Error::Waiting(subject, "image can't be pulled".into()),
            (_, Some("ImagePullBackOff")) => {
                Error::Waiting(subject, "trying and failing to pull image".into())
            }
            (_, Some(why)) => Error::Waiting(subject, why.into()),
            _ if state.is_some_and(|state| state.terminated.is_some()) => Error::Terminated(subject),
            _ => Error::Unavailable(subject),
        });
    };
    let attempt = one.metadata.as_ref().map_or(0, |m| m.attempt);
    let dir = sandbox_config::log_directory(&server.inputs.settings.pod_logs_dir, pod);
    let path = Path::new(&dir).join(container_config::log_path(container, attempt));
    let ended = one.state() == ContainerState::ContainerExited;
    Ok((one.id, path, ended))
}

fn container_status<'a>(status: &'a PodStatus, container: &str) -> Option<&'a ContainerStatus> {
    let lists = [
        &status.container_statuses,
        &status.init_container_statuses,
        &status.ephemeral_container_statuses,
    ];
    lists
        .into_iter()
        .flatten()
        .flatten()
        .find(|one| one.name == container)
}

/// Reads one log file to a client.
struct Reader {
    path: PathBuf,
    file: File,
    options: Options,
    /// Bytes of a line that has not ended yet.
    rest: Vec<u8>,
    /// The last record sent was part of a longer line.
    is_mid_line: bool,
    sent: usize,
    sender: mpsc::Sender<Result<Frame<Bytes>, std::io::Error>>,
}

impl Reader {
    async fn run(mut self, follow: bool, server: &Server, id: &str) -> std::io::Result<()> {
        // Watched before the first read, so that nothing written in between is missed.
        let mut watch = follow.then(|| Watch::new(&self.path));
        if let Some(lines) = self.options.tail {
            let at = tail_offset(&mut self.file, lines).await?;
            self.file.seek(SeekFrom::Start(at))?;
        }
        let mut last_read = false;
        loop {
            if !self.drain().await? {
                return Ok(());
            }
            let Some(watch) = &mut watch else { return Ok(()) };
            if self.rotated() {
                // The runtime may have written to the old file since the last read.
                if !self.drain().await? {
                    return Ok(());
                }
                self.file = File::open(&self.path)?;
                continue;
            }
            if last_read {
                return Ok(());
            }
            tokio::select! {
                changed = watch.changed() => changed?,
                () = self.sender.closed() => return Ok(()),
                () = tokio::time::sleep(INTERVAL) => {
                    // After its end everything it wrote is read once more.
                    last_read = has_ended(server.inputs.cri.container_status(id).await.map(|one| one.state()));
                }
            }
        }
    }

    /// Sends everything up to the end of the file; false when the client wants no more.
    async fn drain(&mut self) -> std::io::Result<bool> {
        let mut buffer = vec![0; CHUNK_BYTES];
        loop {
            let read = self.file.read(&mut buffer)?;
            if read == 0 {
                return Ok(true);
            }
            // A filter may leave nothing to send, and so nothing else to wait for.
            tokio::task::yield_now().await;
            if self.sender.is_closed() {
                return Ok(false);
            }
            self.rest.extend_from_slice(&buffer[..read]);
            let Some(end) = self.rest.iter().rposition(|b| *b == b'\n') else {
                continue;
            };
            let whole: Vec<u8> = self.rest.drain(..=end).collect();
            let mut out = Vec::with_capacity(whole.len());
            for line in whole.split_inclusive(|b| *b == b'\n') {
                render(line, &self.options, &mut self.is_mid_line, &mut out);
            }
            let left = self.options.limit.map(|limit| limit - self.sent.min(limit));
            out.truncate(left.unwrap_or(out.len()).min(out.len()));
            self.sent += out.len();
            if !out.is_empty() && self.sender.send(Ok(Frame::data(Bytes::from(out)))).await.is_err() {
                return Ok(false);
            }
            if self.options.limit.is_some_and(|limit| self.sent >= limit) {
                return Ok(false);
            }
        }
    }

    fn rotated(&self) -> bool {
        match (std::fs::metadata(&self.path), self.file.metadata()) {
            (Ok(now), Ok(open)) => now.ino() != open.ino(),
            _ => false,
        }
    }
}

/// Containers keep running while their runtime restarts.
fn has_ended(state: Result<ContainerState, tonic::Status>) -> bool {
    match state {
        Ok(state) => state != ContainerState::ContainerRunning,
        Err(status) => status.code() != tonic::Code::Unavailable,
    }
}

/// Appends what a client sees of one line.
fn render(line: &[u8], options: &Options, is_mid_line: &mut bool, out: &mut Vec<u8>) {
    let Some(log_line::Record {
        time,
        stream,
        message,
    }) = log_line::parse(line)
    else {
        return;
    };
    if options.stream.is_some_and(|s| s.as_bytes() != stream) {
        return;
    }
    if let Some(since) = options.since {
        let at = std::str::from_utf8(time)
            .ok()
            .and_then(|t| t.parse::<Timestamp>().ok());
        if at.is_some_and(|at| at < since) {
            return;
        }
    }
    if options.timestamps && !*is_mid_line {
        push_time(time, out);
        out.push(b' ');
    }
    out.extend_from_slice(message);
    *is_mid_line = message.last().is_some_and(|last| *last != b'\n');
}

/// Appends an RFC 3339 time with nine fractional digits. Runtimes omit trailing zeros.
fn push_time(time: &[u8], out: &mut Vec<u8>) {
    let Some((seconds, rest)) = time.split_at_checked("2006-01-02T15:04:05".len()) else {
        return out.extend_from_slice(time);
    };
    let rest = rest.strip_prefix(b".").unwrap_or(rest);
    let (fraction, zone) = rest.split_at(rest.iter().take_while(|byte| byte.is_ascii_digit()).count());
    out.extend_from_slice(seconds);
    out.push(b'.');
    out.extend(fraction.iter().chain(b"000000000").take(9));
    out.extend_from_slice(zone);
}

/// Where the last `lines` lines begin.
async fn tail_offset(file: &mut File, lines: usize) -> std::io::Result<u64> {
    let length = file.metadata()?.len();
    if lines == 0 {
        return Ok(length);
    }
    let mut at = length;
    let mut found = 0;
    let mut buffer = vec![0; CHUNK_BYTES];
    while at > 0 {
        let take = at.min(CHUNK_BYTES as u64);
        at -= take;
        file.seek(SeekFrom::Start(at))?;
        let part = &mut buffer[..usize::try_from(take).unwrap_or(CHUNK_BYTES)];
        file.read_exact(part)?;
        for (i, byte) in part.iter().enumerate().rev() {
            if *byte == b'\n' && at + i as u64 + 1 != length {
                found += 1;
                if found == lines {
                    return Ok(at + i as u64 + 1);
                }
            }
        }
        tokio::task::yield_now().await;
    }
    Ok(0)
}

#[cfg(test)]
#[path = "logs_tests.rs"]
mod tests;
