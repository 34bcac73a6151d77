//! Lists a collection and follows its changes, with the events and errors of kube's `watcher`.
//!
//! kube compiles its watcher and two decoders again for each kind in each program. Here only the decoder depends on
//! the kind, and `keelson_codec` already holds it.

mod reflector;
mod wire;

use std::any::Any;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use kube::api::ObjectMeta;
use kube::runtime::wait::{self, Condition};
use kube::runtime::watcher::{Config, Event, Result};
use kube::{Api, Client, Resource};
use serde::de::DeserializeOwned;

use crate::set_aside::Undecodable;
use reflector::{Reflector, Source};

/// What a watch can deliver.
pub trait Watched: Resource + DeserializeOwned + Send + Sync + 'static {}
impl<K: Resource + DeserializeOwned + Send + Sync + 'static> Watched for K {}

/// An object of any kind.
pub(crate) trait AnyObject: Any + Send + Sync {
    fn metadata(&self) -> &ObjectMeta;
}

impl<K: Resource + Send + Sync + 'static> AnyObject for K {
    fn metadata(&self) -> &ObjectMeta {
        self.meta()
    }
}

pub(crate) type Events = BoxStream<'static, Result<Event<Box<dyn AnyObject>>>>;

/// The events of a collection of `K`s, through the client that `adapt` makes of the API's.
pub(crate) fn events<K: Watched>(api: Api<K>, config: Config, adapt: fn(Client) -> Client) -> Events {
    Reflector::new(source(api, adapt), config).into_stream()
}

fn source<K: Watched>(api: Api<K>, adapt: fn(Client) -> Client) -> Source {
    Source {
        collection: kube::core::Request::new(api.resource_url()),
        client: adapt(api.into_client()),
        is_metadata_only: K::metadata_api(),
        decode: |text| Ok(Box::new(keelson_codec::decode_next::<K>(text)?)),
        streams_from: "0",
    }
}

/// Takes an object out of the events of its own kind.
pub(crate) fn downcast<K: 'static>(object: Box<dyn AnyObject>) -> K {
    let object: Box<dyn Any> = object;
    *object
        .downcast()
        .expect("a watch delivers the kind that it decodes")
}

/// What the event carries in place of an object, if that cannot be decoded.
pub(crate) fn undecodable(event: &Event<Box<dyn AnyObject>>) -> Option<&Undecodable> {
    match event {
        Event::InitApply(object) | Event::Apply(object) | Event::Delete(object) => Undecodable::of(&**object),
        Event::Init | Event::InitDone => None,
    }
}

pub(crate) fn map_event<A, B>(event: Event<A>, convert: fn(A) -> B) -> Event<B> {
    match event {
        Event::Init => Event::Init,
        Event::InitApply(object) => Event::InitApply(convert(object)),
        Event::InitDone => Event::InitDone,
        Event::Apply(object) => Event::Apply(convert(object)),
        Event::Delete(object) => Event::Delete(convert(object)),
    }
}

/// The events of a collection. The stream never ends: after an error it tries again at once, so its user must pause.
///
/// A version of an object that cannot be decoded is logged and left out.
pub struct Watch<K> {
    events: Events,
    kind: PhantomData<fn() -> K>,
}

impl<K> Watch<K> {
    /// All objects of `events` must be `K`s.
    pub(crate) fn of(events: Events) -> Self {
        let kind = PhantomData;
        Self { events, kind }
    }
}

impl<K: 'static> Stream for Watch<K> {
    type Item = Result<Event<K>>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            match ready!(self.events.poll_next_unpin(context)) {
                Some(Ok(event)) if undecodable(&event).is_some() => {}
                next => return Poll::Ready(next.map(|next| next.map(|event| map_event(event, downcast)))),
            }
        }
    }
}

/// Watches the objects of `api` that `config` selects.
pub fn watch<K: Watched>(api: Api<K>, config: Config) -> Watch<K> {
    Watch::of(events(api, config, |client| client))
}

/// As [`watch`], but a streamed list is current. Otherwise it may be as old as the API server's cache.
pub fn watch_current<K: Watched>(api: Api<K>, config: Config) -> Watch<K> {
    let source = Source {
        streams_from: "",
        ..source(api, |client| client)
    };
    Watch::of(Reflector::new(source, config).into_stream())
}

/// The field selector for one object. A name may be any text: without escapes, `db,` would select the object `db`.
pub fn name_selector(name: &str) -> String {
    let escaped = name.replace('\\', r"\\").replace(',', r"\,").replace('=', r"\=");
    format!("metadata.name={escaped}")
}

/// The versions of one object, with `None` while it does not exist. Errors are as in [`Watch`].
pub struct Versions<K> {
    watch: Watch<K>,
    /// Whether the current list has shown the object.
    is_listed: bool,
}

impl<K: 'static> Stream for Versions<K> {
    type Item = Result<Option<K>>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        while let Some(event) = ready!(self.watch.poll_next_unpin(context)) {
            let version = match event? {
                Event::Init => {
                    self.is_listed = false;
                    continue;
                }
                Event::InitDone if self.is_listed => continue,
                Event::InitDone | Event::Delete(_) => None,
                Event::InitApply(object) | Event::Apply(object) => {
                    self.is_listed = true;
                    Some(object)
                }
            };
            return Poll::Ready(Some(Ok(version)));
        }
        Poll::Ready(None)
    }
}

/// Watches the object `name`. For a namespaced kind, `api` must name the namespace.
pub fn watch_object<K: Watched>(api: Api<K>, name: &str) -> Versions<K> {
    Versions {
        watch: watch(api, Config::default().fields(&name_selector(name))),
        is_listed: false,
    }
}

/// Returns the first version of the object `name` that meets `condition`, or the first error of its watch.
pub async fn await_condition<K: Watched>(
    api: Api<K>,
    name: &str,
    condition: impl Condition<K>,
) -> Result<Option<K>, wait::Error> {
    let mut versions = watch_object(api, name);
    loop {
        let version = versions.next().await.expect("a watch never ends");
        let version = version.map_err(wait::Error::ProbeFailed)?;
        if condition.matches_object(version.as_ref()) {
            return Ok(version);
        }
    }
}

#[cfg(test)]
mod tests;
