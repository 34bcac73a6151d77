//! Custom resources whose versions a webhook converts.
//!
//! Objects are cached in their stored version. Other versions are converted on demand, in batches, and cached with the
//! object. Only requests that need a conversion wait for the webhook. Their futures are boxed to keep all others small.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Instant;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt};
use keelson_machinery::{GroupVersionKind, Status, Value, meta};
use keelson_schema::{decode, json};
use parking_lot::Mutex;
use serde::Deserialize;
use tokio::sync::{OnceCell, Semaphore};

use super::review::{Failure, Webhook, kind_of};
use crate::cache::{Entry, Event};
use crate::limits::{
    CONVERSION_BYTES, CONVERSION_OBJECTS_MAX, CONVERSION_TIMEOUT, CONVERSIONS_AT_ONCE, CONVERSIONS_MAX,
};
use crate::metrics::Conversion;
use crate::outbound::webhook::Call;
use crate::registry::Backend;
use crate::registry::Hub;
use crate::storage::codec;

/// The versions of one definition, and the webhook between them.
pub struct Versions {
    webhook: Webhook,
    /// How what is stored in each version is read, without asking anyone.
    stored: Vec<Arc<Hub>>,
    places: Semaphore,
}

/// One version of a custom resource.
pub struct Converted {
    pub versions: Arc<Versions>,
    /// The lock is held for a look at the map.
    forms: Mutex<Forms>,
}

/// Conversions of cached objects, keyed by address. An address is not reused while its entry exists.
#[derive(Default)]
struct Forms {
    known: HashMap<usize, Arc<Form>>,
    /// Lookups left until the next sweep for conversions of dropped objects.
    inserts_until_sweep: usize,
    /// The size of the objects that were added since the last sweep.
    added_bytes: usize,
}

impl Forms {
    fn of(&mut self, entry: &Arc<Entry>) -> Arc<Form> {
        match self.inserts_until_sweep.checked_sub(1) {
            Some(left) if self.added_bytes < SWEEP_BYTES => self.inserts_until_sweep = left,
            _ => {
                self.known.retain(|_, form| form.of.strong_count() > 0);
                (self.inserts_until_sweep, self.added_bytes) = (self.known.len().max(SWEEP_MIN), 0);
            }
        }
        let form = self.known.entry(place(entry)).or_insert_with(|| {
            self.added_bytes += entry.text.len();
            Arc::new(Form {
                of: Arc::downgrade(entry),
                made: OnceCell::new(),
            })
        });
        form.clone()
    }
}

/// Fewer forms than this are not looked through.
const SWEEP_MIN: usize = 1_024;
/// A sweep is also due once objects of this size have been added.
const SWEEP_BYTES: usize = 8 << 20;

/// One object in another version. Concurrent requests share one conversion, and its failure.
struct Form {
    of: Weak<Entry>,
    made: OnceCell<Result<Arc<Entry>, Status>>,
}

impl Form {
    fn at_hand(&self) -> Option<Arc<Entry>> {
        self.made.get()?.as_ref().ok().cloned()
    }
}

impl Versions {
    pub fn new(webhook: Webhook, stored: Vec<Arc<Hub>>) -> Self {
        Self {
            webhook,
            stored,
            places: Semaphore::new(CONVERSIONS_MAX),
        }
    }

    /// The version with this name, as it is stored.
    pub fn find(&self, api_version: &str) -> Option<&Arc<Hub>> {
        self.stored
            .iter()
            .find(|hub| hub.gvk.api_version() == api_version)
    }

    /// The codec for a stored value. A value in a removed version is left unchanged.
    fn reader(&self, value: &[u8]) -> Option<&Arc<Hub>> {
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Type {
            api_version: String,
        }
        let own = self
            .stored
            .iter()
            .find(|hub| value.starts_with(hub.head.as_bytes()));
        own.or_else(|| {
            let stored: Type = serde_json::from_slice(value).ok()?;
            self.find(&stored.api_version)
        })
        .or_else(|| self.stored.first())
    }

    /// Converts objects, calling the webhook for those in other versions.
    ///
    /// # Errors
    /// As upstream: 500 with the reason the webhook gives, or the lack of an answer.
    pub async fn convert(
        &self,
        backend: &Backend,
        mut objects: Vec<Value>,
        desired: &str,
    ) -> Result<Vec<Value>, Status> {
        let unknown = |way: &str, version: &str| {
            refusal(format!(
                "request to convert CR {way} an invalid group/version: {version}"
            ))
        };
        let target = self.find(desired).ok_or_else(|| unknown("to", desired))?;
        let others: Vec<usize> = (0..objects.len())
            .filter(|index| meta::api_version(&objects[*index]) != desired)
            .collect();
        let asked: Vec<Value> = others.iter().map(|index| objects[*index].take()).collect();
        let Some(first) = asked.first() else {
            return Ok(objects);
        };
        let mut versions = asked.iter().map(meta::api_version);
        if let Some(version) = versions.find(|version| self.find(version).is_none()) {
            return Err(unknown("from", version));
        }
        let from = kind_of(first);
        let converted = self.ask(backend, &asked, &from, &target.gvk).await?;
        if let Some(building) = super::building::definition(&target.def) {
            building.await;
        }
        for (index, mut object) in others.into_iter().zip(converted) {
            decode::normalize(&mut object, &target.def).map_err(refusal)?;
            objects[index] = object;
        }
        Ok(objects)
    }

    async fn ask(
        &self,
        backend: &Backend,
        objects: &[Value],
        from: &GroupVersionKind,
        to: &GroupVersionKind,
    ) -> Result<Vec<Value>, Status> {
        // Each waiting request holds an in-flight slot.
        let _place = self.places.try_acquire().map_err(|_| {
            let of = &self.webhook.definition;
            let message = format!(
                "{CONVERSIONS_MAX} requests are already waiting for the conversion webhook of {of}, please \
                 try again later"
            );
            Status::too_many_requests(message, 1)
        })?;
        let (start, desired) = (Instant::now(), to.api_version());
        let uid = uuid::Uuid::new_v4().to_string();
        let review = self.webhook.review(objects, &desired, &uid).map_err(refusal)?;
        let call = Call {
            place: &self.webhook.place,
            ca_bundle: &self.webhook.ca_bundle,
            timeout: CONVERSION_TIMEOUT,
            identities: None,
        };
        let answer = match backend.webhooks.post(call, &review).await {
            Ok(body) => self.webhook.answer(&body, &uid, objects, &desired),
            Err(failure) => {
                let (definition, why) = (&self.webhook.definition, failure.logged);
                tracing::warn!(definition, why, "failed calling conversion webhook");
                Err(Failure::call(&failure.told))
            }
        };
        backend.metrics.conversions.asked(Conversion {
            definition: &self.webhook.definition,
            from: from.version.clone(),
            to: to.version.clone(),
            failure: answer.as_ref().err().map(|failure| failure.counted_as),
            took: start.elapsed(),
        });
        answer.map_err(|failure| refusal(format!("conversion webhook for {from} {}", failure.why)))
    }
}

/// Upstream's status for an error without a reason.
fn refusal(message: String) -> Status {
    Status::new(500, "", message, Value::Null)
}

impl Converted {
    pub fn new(versions: Arc<Versions>) -> Self {
        Self {
            versions,
            forms: Mutex::default(),
        }
    }

    fn form(&self, entry: &Arc<Entry>) -> Arc<Form> {
        self.forms.lock().of(entry)
    }

    /// Lets later requests retry.
    fn forget(&self, entry: &Arc<Entry>, failed: &Arc<Form>) {
        let mut forms = self.forms.lock();
        if forms
            .known
            .get(&place(entry))
            .is_some_and(|form| Arc::ptr_eq(form, failed))
        {
            forms.known.remove(&place(entry));
        }
    }

    async fn one(&self, backend: &Backend, hub: &Hub, entry: Arc<Entry>) -> Result<Arc<Entry>, Status> {
        let form = self.form(&entry);
        let make = || async {
            let mut made = self.make(backend, hub, &[&entry]).await?;
            made.pop()
                .ok_or_else(|| Status::internal("a converted object is missing"))
        };
        let made = form.made.get_or_init(make).await.clone();
        if made.is_err() {
            self.forget(&entry, &form);
        }
        made
    }

    async fn all(
        &self,
        backend: &Backend,
        hub: &Hub,
        entries: &[Arc<Entry>],
    ) -> Result<Vec<Arc<Entry>>, Status> {
        let mut shown: Vec<Option<Arc<Entry>>> =
            entries.iter().map(|entry| hub.at_hand(entry.clone())).collect();
        let missing: Vec<usize> = (0..entries.len())
            .filter(|index| shown[*index].is_none())
            .collect();
        let mut asked: Vec<BoxFuture<'_, Result<Vec<Arc<Entry>>, Status>>> = Vec::new();
        let batches: Vec<&[usize]> = batches(&missing, |index| entries[index].text.len()).collect();
        for batch in &batches {
            let of: Vec<&Arc<Entry>> = batch.iter().map(|index| &entries[*index]).collect();
            asked.push(async move { self.make(backend, hub, &of).await }.boxed());
        }
        let made: Vec<_> = futures::stream::iter(asked)
            .buffered(CONVERSIONS_AT_ONCE)
            .try_collect()
            .await?;
        for (batch, made) in batches.into_iter().zip(made) {
            for (index, made) in batch.iter().zip(made) {
                // A concurrent conversion of the same object takes precedence.
                let _ = self.form(&entries[*index]).made.set(Ok(made.clone()));
                shown[*index] = Some(made);
            }
        }
        Ok(shown.into_iter().flatten().collect())
    }

    /// An object of the version of `hub` as it is stored.
    ///
    /// # Errors
    /// The conversion failed.
    pub async fn to_stored(&self, backend: &Backend, hub: &Hub, object: &Bytes) -> Result<Bytes, Status> {
        let wanted = &hub.kind.info().storage_version;
        let Some(stored) = self.versions.find(wanted).filter(|stored| stored.gvk != hub.gvk) else {
            return Ok(object.clone());
        };
        let object = serde_json::from_slice(object).map_err(|error| Status::internal(error.to_string()))?;
        let converted = self.versions.convert(backend, vec![object], wanted).await?;
        let object = converted.first().unwrap_or(&Value::Null);
        Ok(json::to_vec(object, &stored.def).into())
    }

    async fn make(
        &self,
        backend: &Backend,
        hub: &Hub,
        entries: &[&Arc<Entry>],
    ) -> Result<Vec<Arc<Entry>>, Status> {
        let objects = entries.iter().map(|entry| Value::clone(&entry.value())).collect();
        let converted = self
            .versions
            .convert(backend, objects, &hub.gvk.api_version())
            .await?;
        let pairs = entries.iter().zip(converted);
        pairs
            .map(|(entry, object)| {
                let text = json::to_vec(&object, &hub.def);
                let served =
                    codec::serve(&text, entry.revision).map_err(|error| refusal(error.to_string()))?;
                Ok(Arc::new(hub.entry_of(&entry.key, entry.revision, served)))
            })
            .collect()
    }
}

fn place(entry: &Arc<Entry>) -> usize {
    Arc::as_ptr(entry).addr()
}

impl Hub {
    /// The codec for a stored value.
    pub fn reader(&self, value: &[u8]) -> &Self {
        let reader = self.converted.as_ref().and_then(|own| own.versions.reader(value));
        reader.map_or(self, |hub| &**hub)
    }

    /// The same resource as it is stored, in whichever version: for changes that mean the same in all.
    pub fn as_stored(self: &Arc<Self>) -> &Arc<Self> {
        let stored = self
            .converted
            .as_ref()
            .and_then(|own| own.versions.stored.first());
        stored.unwrap_or(self)
    }

    /// Whether a cached object is of this version.
    fn has(&self, entry: &Entry) -> bool {
        self.converted.is_none() || entry.text.front().starts_with(self.head.as_bytes())
    }

    /// A cached object in this version, if that needs no webhook call.
    pub fn at_hand(&self, entry: Arc<Entry>) -> Option<Arc<Entry>> {
        match &self.converted {
            Some(converted) if !self.has(&entry) => converted.form(&entry).at_hand(),
            _ => Some(entry),
        }
    }

    /// A cached object in this version.
    ///
    /// # Errors
    /// The conversion failed.
    pub async fn shown(&self, backend: &Backend, entry: Arc<Entry>) -> Result<Arc<Entry>, Status> {
        match self.converted.as_ref().filter(|_| !self.has(&entry)) {
            Some(converted) => converted.one(backend, self, entry).boxed().await,
            None => Ok(entry),
        }
    }

    /// The same for many.
    ///
    /// # Errors
    /// A conversion failed.
    pub async fn all_shown(
        &self,
        backend: &Backend,
        entries: &[Arc<Entry>],
    ) -> Result<Vec<Arc<Entry>>, Status> {
        match &self.converted {
            Some(converted) => converted.all(backend, self, entries).boxed().await,
            None => Ok(entries.to_vec()),
        }
    }

    /// Converts a watch event. `selects`: the watch filters on more than the object's key.
    ///
    /// # Errors
    /// The conversion failed.
    pub async fn change_shown(
        &self,
        backend: &Backend,
        event: &Event,
        selects: bool,
    ) -> Result<Arc<Event>, Status> {
        let new = match &event.new {
            Some(new) => Some(self.shown(backend, new.clone()).await?),
            None => None,
        };
        let old = match &event.old {
            Some(old) if selects || new.is_none() => Some(self.shown(backend, old.clone()).await?),
            // Only its existence matters.
            old => old.clone(),
        };
        Ok(Arc::new(Event::new(event.revision, old, new)))
    }
}

/// Limits for one conversion request, in objects and bytes.
fn batches(indexes: &[usize], weigh: impl Fn(usize) -> usize) -> impl Iterator<Item = &[usize]> {
    let mut rest = indexes;
    std::iter::from_fn(move || {
        let mut bytes = 0;
        let fits = rest.iter().take(CONVERSION_OBJECTS_MAX).take_while(|index| {
            let has_room = bytes < CONVERSION_BYTES;
            bytes += weigh(**index);
            has_room
        });
        let (batch, left) = rest.split_at(fits.count());
        rest = left;
        (!batch.is_empty()).then_some(batch)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_question_is_about_so_many_objects_and_so_many_bytes() {
        let indexes: Vec<usize> = (0..2 * CONVERSION_OBJECTS_MAX + 1).collect();
        let lengths =
            |weight: usize| -> Vec<usize> { batches(&indexes, |_| weight).map(<[usize]>::len).collect() };
        assert_eq!(lengths(1), [CONVERSION_OBJECTS_MAX, CONVERSION_OBJECTS_MAX, 1]);
        let heavy = lengths(CONVERSION_BYTES / 2);
        assert_eq!((heavy[0], heavy.iter().sum::<usize>()), (2, indexes.len()));
        assert_eq!(
            lengths(2 * CONVERSION_BYTES).len(),
            indexes.len(),
            "one is always asked about"
        );
    }

    #[test]
    fn forms_of_large_replaced_objects_are_dropped_early() {
        let text = format!(
            r#"{{"metadata":{{"name":"a"}},"data":"{}"}}"#,
            "x".repeat(SWEEP_BYTES / 8)
        );
        let mut forms = Forms::default();
        for revision in 1..20 {
            let served = codec::with_revision(text.as_bytes(), revision).unwrap();
            let entry = Entry::new(
                "a",
                revision,
                served,
                &[("a", String::new())],
                false,
                &Default::default(),
            );
            forms.of(&Arc::new(entry));
            assert!(forms.known.len() <= 8);
        }
    }
}
