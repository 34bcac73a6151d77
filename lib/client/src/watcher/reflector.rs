//! The requests of a watch: a list in pages or as a stream, and then watches that resume at the last version.

use std::error::Error as _;
use std::io;
use std::pin::Pin;
use std::time::Duration;

use futures::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, StreamExt};
use http::HeaderValue;
use http::header::ACCEPT_ENCODING;
use kube::Client;
use kube::api::{ListParams, VersionMatch, WatchParams};
use kube::core::{Request, Status};
use kube::runtime::watcher::{Config, Error, Event, InitialListStrategy, ListSemantic};
use serde::de::Error as _;

use super::wire::{self, Decode, Line};
use super::{AnyObject, Events, undecodable};
use crate::limits::{WATCH_EVENT_BYTES_MAX, WATCH_TIMEOUT_DEFAULT_S, WATCH_TIMEOUT_GRACE};

/// The annotation of the bookmark that ends a streamed list.
const END_OF_LIST: &str = "k8s.io/initial-events-end";
const GONE: u16 = 410;
/// After this many errors at one version, the watch is given up for a new list. The server may be unable to send the
/// next event, for example because it cannot convert an object that has since been deleted.
const ERRORS_MAX: u8 = 3;

type Body = Pin<Box<dyn AsyncBufRead + Send>>;
/// The outcome of one step. `None` is progress that the user does not see.
type Step = Result<Option<Event<Box<dyn AnyObject>>>, Error>;

#[derive(Default)]
enum State {
    #[default]
    Unlisted,
    /// The items of a page that are not delivered yet, and what follows them.
    Page(std::vec::IntoIter<Box<dyn AnyObject>>, AfterPage),
    /// Everything up to this version is delivered.
    Disconnected(String),
    /// The last version is `None` while the list is streamed.
    Watching(Body, Option<String>),
}

enum AfterPage {
    /// The token of the next page, or `None` for the first.
    List(Option<String>),
    Watch(String),
}

pub(super) struct Source {
    pub(super) client: Client,
    pub(super) collection: Request,
    pub(super) is_metadata_only: bool,
    pub(super) decode: Decode,
    /// The `resourceVersion` of a streamed list's request.
    pub(super) streams_from: &'static str,
}

pub(super) struct Reflector {
    source: Source,
    config: Config,
    state: State,
    /// The errors that the server has answered since the last list or event.
    errors: u8,
}

impl Reflector {
    pub(super) fn new(source: Source, config: Config) -> Self {
        let state = State::Unlisted;
        Self {
            source,
            config,
            state,
            errors: 0,
        }
    }

    pub(super) fn into_stream(self) -> Events {
        let events = futures::stream::unfold(Box::new(self), |mut reflector| async {
            loop {
                if let Some(next) = reflector.step().await.transpose() {
                    if let Some(found) = next.as_ref().ok().and_then(undecodable) {
                        let (collection, object) = (&reflector.source.collection.url_path, found.key());
                        let error = &found.error;
                        tracing::error!(collection, %object, %error, "set aside an object that cannot be decoded");
                    }
                    return Some((next, reflector));
                }
            }
        });
        events.boxed()
    }

    /// A step that sets no other state leads to a new list.
    async fn step(&mut self) -> Step {
        match std::mem::take(&mut self.state) {
            State::Unlisted => {
                self.errors = 0;
                self.state = match self.config.initial_list_strategy {
                    InitialListStrategy::ListWatch => State::Page(Default::default(), AfterPage::List(None)),
                    InitialListStrategy::StreamingList => State::Watching(self.connect(None).await?, None),
                };
                Ok(Some(Event::Init))
            }
            State::Page(mut items, after) => match (items.next(), after) {
                (Some(item), after) => {
                    self.state = State::Page(items, after);
                    Ok(Some(Event::InitApply(item)))
                }
                (None, AfterPage::List(token)) => {
                    self.state = self.list(token).await?;
                    Ok(None)
                }
                (None, AfterPage::Watch(version)) => {
                    self.state = State::Disconnected(version);
                    Ok(Some(Event::InitDone))
                }
            },
            State::Disconnected(version) => match self.connect(Some(&version)).await {
                Ok(body) => {
                    self.state = State::Watching(body, Some(version));
                    Ok(None)
                }
                Err(Error::WatchStartFailed(kube::Error::Api(status))) if status.code == GONE => {
                    Err(Error::WatchError(status))
                }
                Err(Error::WatchStartFailed(kube::Error::Api(status))) if self.gives_up_after(&status) => {
                    Err(Error::WatchStartFailed(kube::Error::Api(status)))
                }
                Err(error) => {
                    self.state = State::Disconnected(version);
                    Err(error)
                }
            },
            State::Watching(body, version) => self.read(body, version).await,
        }
    }

    /// Counts an error, unless a list would meet it too: an invalid token, or a server that is busy or down.
    fn gives_up_after(&mut self, status: &Status) -> bool {
        self.errors += u8::from(!matches!(status.code, 401 | 429 | 502 | 503));
        self.errors >= ERRORS_MAX
    }

    async fn list(&mut self, continue_token: Option<String>) -> Result<State, Error> {
        let accepts_any = self.config.list_semantic == ListSemantic::Any;
        let params = ListParams {
            label_selector: self.config.label_selector.clone(),
            field_selector: self.config.field_selector.clone(),
            resource_version: accepts_any.then(|| "0".to_owned()),
            version_match: accepts_any.then_some(VersionMatch::NotOlderThan),
            limit: self.config.page_size,
            continue_token,
            ..ListParams::default()
        };
        let request = match self.source.is_metadata_only {
            true => self.source.collection.list_metadata(&params),
            false => self.source.collection.list(&params),
        };
        let failed = Error::InitialListFailed;
        let request = request.map_err(|error| failed(kube::Error::BuildRequest(error)))?;
        let text = self.source.client.request_text(request).await.map_err(failed)?;
        let page =
            wire::page(&text, self.source.decode).map_err(|error| failed(kube::Error::SerdeError(error)))?;
        let after = match given(page.metadata.continue_) {
            Some(token) => AfterPage::List(Some(token)),
            None => AfterPage::Watch(given(page.metadata.resource_version).ok_or(Error::NoResourceVersion)?),
        };
        Ok(State::Page(page.items.into_iter(), after))
    }

    /// Starts a watch after `version`. Without one, the watch begins with a streamed list.
    async fn connect(&mut self, version: Option<&str>) -> Result<Body, Error> {
        let params = WatchParams {
            label_selector: self.config.label_selector.clone(),
            field_selector: self.config.field_selector.clone(),
            timeout: self.config.timeout,
            bookmarks: self.config.bookmarks,
            send_initial_events: version.is_none(),
        };
        let from = version.unwrap_or(self.source.streams_from);
        let request = match self.source.is_metadata_only {
            true => self.source.collection.watch_metadata(&params, from),
            false => self.source.collection.watch(&params, from),
        };
        let failed = Error::WatchStartFailed;
        let mut request = request.map_err(|error| failed(kube::Error::BuildRequest(error)))?;
        let identity = HeaderValue::from_static("identity");
        request.headers_mut().insert(ACCEPT_ENCODING, identity);
        Ok(Box::pin(
            self.source.client.request_stream(request).await.map_err(failed)?,
        ))
    }

    async fn read(&mut self, mut body: Body, mut version: Option<String>) -> Step {
        let text = match read_line(&mut body, self.config.timeout).await {
            Ok(Some(text)) => text,
            end => {
                self.state = version.map_or(State::Unlisted, State::Disconnected);
                return end
                    .map(|_| None)
                    .map_err(|error| Error::WatchFailed(kube::Error::ReadEvents(error)));
            }
        };
        let line = wire::line(&text, self.source.decode);
        if matches!(line, Ok(Line::Applied(_) | Line::Deleted(_) | Line::Bookmark(_))) {
            self.errors = 0;
        }
        let step = match line {
            Ok(Line::Applied(object)) if version.is_none() => Ok(Some(Event::InitApply(object))),
            Ok(Line::Applied(object)) => {
                version = Some(version_of(&*object)?);
                Ok(Some(Event::Apply(object)))
            }
            Ok(Line::Deleted(_)) if version.is_none() => {
                let error = serde_json::Error::custom("a streamed list contains a deletion");
                return Err(Error::WatchFailed(kube::Error::SerdeError(error)));
            }
            Ok(Line::Deleted(object)) => {
                version = Some(version_of(&*object)?);
                Ok(Some(Event::Delete(object)))
            }
            Ok(Line::Bookmark(mark))
                if version.is_some() || mark.metadata.annotations.contains_key(END_OF_LIST) =>
            {
                let before = version.replace(mark.metadata.resource_version);
                Ok(before.is_none().then_some(Event::InitDone))
            }
            Ok(Line::Bookmark(_)) => Ok(None),
            Ok(Line::Error(status)) if status.code == GONE || self.gives_up_after(&status) => {
                return Err(Error::WatchError(status));
            }
            Ok(Line::Error(status)) => Err(Error::WatchError(status)),
            // An empty line, or the last one of a connection that was cut.
            Err(_) if text.trim_ascii().is_empty() || !text.ends_with('\n') => Ok(None),
            Err(error) => Err(Error::WatchFailed(match serde_json::from_str::<Status>(&text) {
                Ok(status) if status.code != 0 => kube::Error::Api(Box::new(status)),
                _ => kube::Error::SerdeError(error),
            })),
        };
        self.state = State::Watching(body, version);
        step
    }
}

fn given(text: Option<String>) -> Option<String> {
    text.filter(|text| !text.is_empty())
}

fn version_of(object: &dyn AnyObject) -> Result<String, Error> {
    given(object.metadata().resource_version.clone()).ok_or(Error::NoResourceVersion)
}

/// Returns `None` when the watch has ended, or has been silent for longer than the server would keep it open.
async fn read_line(body: &mut Body, timeout_s: Option<u32>) -> io::Result<Option<String>> {
    let (mut line, mut bounded) = (Vec::new(), body.take(WATCH_EVENT_BYTES_MAX));
    let silence_max = match timeout_s.unwrap_or(WATCH_TIMEOUT_DEFAULT_S) {
        0 => Duration::MAX,
        seconds => Duration::from_secs(seconds.into()) + WATCH_TIMEOUT_GRACE,
    };
    match tokio::time::timeout(silence_max, bounded.read_until(b'\n', &mut line)).await {
        Err(_) | Ok(Ok(0)) => Ok(None),
        Ok(Err(error)) if is_cut(&error) => Ok(None),
        Ok(Err(error)) => Err(error),
        Ok(Ok(_)) if bounded.limit() == 0 => Err(io::Error::other(format!(
            "a watch event has more than {WATCH_EVENT_BYTES_MAX} bytes"
        ))),
        Ok(Ok(_)) => String::from_utf8(line).map(Some).map_err(io::Error::other),
    }
}

/// Proxies close a long response without finishing it.
fn is_cut(error: &io::Error) -> bool {
    std::iter::successors(error.source(), |cause| (*cause).source())
        .filter_map(|cause| cause.downcast_ref::<io::Error>())
        .any(|cause| cause.kind() == io::ErrorKind::UnexpectedEof)
}
