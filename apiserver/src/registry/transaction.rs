//! Optimistic read-modify-write of one object.
//!
//! The first read comes from the cache and may be stale, so an error or a no-op is confirmed against the store.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use http::StatusCode;
use keelson_admission::AbridgePermit;
use keelson_encryption::Decrypted;
use keelson_machinery::{Status, Value, meta};
use keelson_proto::etcd::mvccpb::KeyValue;
use keelson_schema::managed::packed;
use keelson_schema::{decode, json, long_numbers};

use crate::cache::Entry;
use crate::cache::feed::Decode;
use crate::limits::{OBJECT_DEPTH_MAX, UPDATE_ATTEMPTS_MAX};
use crate::metrics::Issuance;
use crate::registry::Backend;
use crate::registry::Hub;
use crate::registry::convert;
use crate::registry::fixed_spec::FixedSpec;
use crate::registry::hooks::{self, Reservation};
use crate::registry::stored;
use crate::storage::{StoreError, Written, codec};

/// The object as read.
#[derive(Clone, Debug)]
pub struct Current {
    /// [Packed](packed), unless it is a custom resource.
    pub value: Arc<Value>,
    pub revision: i64,
    /// As served, in the cached version.
    pub json: Bytes,
}

impl Current {
    fn of(entry: &Entry, hub: &Hub) -> Option<Self> {
        Self::parse(entry.json(), entry.revision, hub)
    }

    /// A pod whose `value` has an abridged spec.
    fn abridged(
        json: Bytes,
        spec: Range<usize>,
        revision: i64,
        hub: &Hub,
        permit: AbridgePermit,
    ) -> Option<(Self, FixedSpec)> {
        let (short, spec) = FixedSpec::abridge(&json, spec, permit);
        Some((
            Self {
                json,
                ..Self::parse(short, revision, hub)?
            },
            spec,
        ))
    }

    fn parse(json: Bytes, revision: i64, hub: &Hub) -> Option<Self> {
        let mut value = match hub.def.custom {
            Some(_) => serde_json::from_slice(&json).ok()?,
            None => packed::parse(&json, &codec::field_sets(&json)?)?,
        };
        long_numbers::restore(&mut value, &json, &hub.def);
        Some(Self {
            value: Arc::new(value),
            revision,
            json,
        })
    }
}

/// The decision to commit.
#[derive(Debug)]
pub enum Outcome {
    /// Store this.
    Put(Value),
    /// Remove it; the answer shows it as it was, or as given.
    Remove(Option<Value>),
    /// Show this, store nothing.
    Show(Value),
}

/// The result of a commit.
#[derive(Debug)]
pub struct Done {
    /// The object as served, in the cached version.
    pub json: Bytes,
    pub created: bool,
    pub removed: bool,
}

/// One read-modify-write of one key.
pub struct Transaction<'a> {
    backend: &'a Backend,
    hub: &'a Hub,
    key: String,
    current: Option<Current>,
    /// Set while `current` has an abridged spec.
    fixed_spec: Option<FixedSpec>,
    /// Set while the write can do with an abridged spec, so that a repeated attempt costs no more than the first.
    permit: Option<AbridgePermit>,
    /// `current` as it is stored, where it was read from the store.
    stored: Option<Decrypted>,
    /// Whether `current` was read from the store.
    fresh: bool,
    attempts: usize,
    /// Otherwise, as upstream, an object that is too large for the store loses its managedFields.
    needs_owners: bool,
}

impl<'a> Transaction<'a> {
    /// Starts from the cached object.
    pub fn begin(backend: &'a Backend, hub: &'a Hub, key: String) -> Self {
        Self {
            current: cached(hub, &key).and_then(|entry| Current::of(&entry, hub)),
            fresh: false,
            ..Self::create(backend, hub, key)
        }
    }

    /// As [`Self::begin`], for a write that changes no existing field of a pod's [spec](FixedSpec). It must end in a commit.
    pub(crate) fn begin_with_fixed_spec(
        backend: &'a Backend,
        hub: &'a Hub,
        key: String,
        permit: AbridgePermit,
    ) -> Self {
        let (current, fixed_spec) = cached(hub, &key)
            .and_then(|entry| {
                let json = entry.json();
                let spec = codec::member_after(&json, entry.metadata_end(), "spec")?;
                Current::abridged(json, spec, entry.revision, hub, permit)
            })
            .unzip();
        Self {
            current,
            fixed_spec,
            permit: Some(permit),
            fresh: false,
            ..Self::create(backend, hub, key)
        }
    }

    /// Starts a write of a key that should not exist.
    pub fn create(backend: &'a Backend, hub: &'a Hub, key: String) -> Self {
        Self {
            backend,
            hub,
            key,
            current: None,
            fixed_spec: None,
            permit: None,
            stored: None,
            fresh: true,
            attempts: 0,
            needs_owners: false,
        }
    }

    /// An apply cannot do without managedFields.
    pub(crate) fn set_needs_owners(&mut self, needs_owners: bool) {
        self.needs_owners = needs_owners;
    }

    pub fn current(&self) -> Option<&Current> {
        self.current.as_ref()
    }

    pub(crate) fn fixed_spec(&self) -> Option<&FixedSpec> {
        self.fixed_spec.as_ref()
    }

    /// Continues with the whole spec. Returns whether it was abridged.
    pub(crate) fn parse_whole_spec(&mut self) -> bool {
        if self.fixed_spec.take().is_none() {
            return false;
        }
        self.permit = None;
        let abridged = self.current.take();
        self.current = abridged.and_then(|pod| Current::parse(pod.json, pod.revision, self.hub));
        true
    }

    /// An encoded object with its whole spec.
    fn restored(&self, json: Bytes) -> Result<Bytes, Status> {
        let Some(spec) = &self.fixed_spec else {
            return Ok(json);
        };
        spec.restore(&json, &self.hub.def)
            .ok_or_else(|| Status::internal("a pod without a spec cannot be stored"))
    }

    /// After an error, rereads from the store if the cache may be stale. `true`: decide again.
    pub async fn reconsider(&mut self) -> Result<bool, Status> {
        if self.fresh {
            return Ok(false);
        }
        let before = self.current.as_ref().map(|current| current.revision);
        self.refresh().await?;
        Ok(before != self.current.as_ref().map(|current| current.revision))
    }

    async fn refresh(&mut self) -> Result<(), Status> {
        let key = self.full_key();
        let call = self.hub.store().get(&key);
        let found = self.counted("get", call).await?;
        self.take(found).await
    }

    /// Replaces the current object with the store's.
    async fn take(&mut self, found: Option<KeyValue>) -> Result<(), Status> {
        // The earlier version is freed before the next one is parsed.
        (self.current, self.fixed_spec, self.stored) = (None, None, None);
        if let Some(kv) = found {
            let stored = self
                .hub
                .store()
                .encryption()
                .decrypt(&self.hub.resource(), &kv.key, &kv.value)
                .await;
            let stored = stored
                .map_err(|error| Status::internal(format!("unable to read {}: {error}", self.full_key())))?;
            let (current, fixed_spec) = self.read(&stored.plain, kv.mod_revision).await?;
            (self.current, self.fixed_spec, self.stored) = (Some(current), fixed_spec, Some(stored));
        }
        self.fresh = true;
        Ok(())
    }

    async fn counted<T>(
        &self,
        operation: &'static str,
        call: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        let calls = &self.backend.metrics.store;
        calls.observe(operation, self.hub.kind.info(), call).await
    }

    fn full_key(&self) -> String {
        format!(
            "{}{}/{}",
            self.backend.keys.root(),
            self.hub.storage_prefix,
            self.key
        )
    }

    async fn read(&self, stored: &[u8], revision: i64) -> Result<(Current, Option<FixedSpec>), Status> {
        let json = self.read_json(stored, revision).await?;
        let abridged = self.permit.and_then(|permit| {
            let spec = codec::member(&json, 0, "spec")?;
            Current::abridged(json.clone(), spec, revision, self.hub, permit)
        });
        match abridged {
            Some((current, spec)) => Ok((current, Some(spec))),
            None => Ok((
                Current::parse(json, revision, self.hub).ok_or_else(unreadable)?,
                None,
            )),
        }
    }

    /// A stored value as it is served.
    async fn read_json(&self, stored: &[u8], revision: i64) -> Result<Bytes, Status> {
        if self.hub.converted.is_some() {
            // Converting the cached entry lets other readers share the result.
            let cached = self.hub.cache.get(&self.key);
            let entry = cached
                .filter(|entry| entry.revision == revision)
                .or_else(|| self.hub.entry(&self.key, stored, revision).map(Arc::new))
                .ok_or_else(unreadable)?;
            return Ok(self.hub.shown(self.backend, entry).await?.json());
        }
        let served = self.hub.serve(stored, revision);
        Ok(served.map_err(|error| Status::internal(error.to_string()))?.json)
    }

    /// Carries the decision out. `None`: the object changed meanwhile; decide again. Any other result ends the transaction.
    pub async fn commit(&mut self, outcome: Outcome) -> Result<Option<Done>, Status> {
        self.attempts += 1;
        if self.attempts > UPDATE_ATTEMPTS_MAX {
            return Err(Status::modified(
                &self.hub.kind.info().group_resource(),
                &self.key,
            ));
        }
        match outcome {
            Outcome::Put(value) => self.put(value).await,
            Outcome::Remove(last) => self.remove(last).await,
            Outcome::Show(mut value) => {
                let json = self.restored(encode_defaulted(&mut value, self.hub))?;
                check_depth(&json, self.current())?;
                Ok(Some(Done {
                    json,
                    created: false,
                    removed: false,
                }))
            }
        }
    }

    /// The result of a decision without a write.
    pub fn simulate(&self, outcome: Outcome) -> Done {
        let removed = matches!(outcome, Outcome::Remove(_));
        let json = match outcome {
            Outcome::Put(mut value) | Outcome::Show(mut value) | Outcome::Remove(Some(mut value)) => {
                encoded(&mut value, self.hub)
            }
            Outcome::Remove(None) => self
                .current()
                .map(|current| current.json.clone())
                .unwrap_or_default(),
        };
        Done {
            json,
            created: false,
            removed,
        }
    }

    /// As [`Self::commit`], for a decision that something was taken for, which is kept or given back as it turns out.
    pub async fn commit_reserved(
        &mut self,
        (outcome, reservation): (Outcome, Reservation),
    ) -> Result<Option<Done>, Status> {
        let issuance = self.issuance(&outcome);
        let written = self.commit(outcome).await;
        reservation.settle(self.backend, &written).await;
        if let (Some(issuance), Ok(Some(_))) = (issuance, &written) {
            self.backend.metrics.certificates.record(issuance);
        }
        written
    }

    /// The certificate that the outcome adds to a CertificateSigningRequest.
    fn issuance(&self, outcome: &Outcome) -> Option<Issuance> {
        let info = self.hub.kind.info();
        let is_request = info.resource == "certificatesigningrequests" && info.group == "certificates.k8s.io";
        match (outcome, &self.current) {
            (Outcome::Put(new), Some(current)) if is_request => Issuance::of(new, &current.value),
            _ => None,
        }
    }

    async fn put(&mut self, mut value: Value) -> Result<Option<Done>, Status> {
        meta::of_mut(&mut value).remove("resourceVersion");
        // A write of a subresource brings the stored metadata along.
        meta::of_mut(&mut value).remove("selfLink");
        let bytes = self.restored(encode_defaulted(&mut value, self.hub))?;
        drop(value);
        check_depth(&bytes, self.current())?;
        let expected = self.current.as_ref().map_or(0, |current| current.revision);
        if self.may_be_unchanged(&bytes)? {
            if !self.fresh && self.reconsider().await? {
                return Ok(None);
            }
            if !self.is_outdated(&bytes) {
                return Ok(self.current.as_ref().map(|current| Done {
                    json: current.json.clone(),
                    created: false,
                    removed: false,
                }));
            }
        }
        // A parsed pod takes tens of kilobytes. Freed before the wait, that memory is reused while it is still in the CPU's cache.
        self.current = None;
        match self.write(bytes.clone(), expected).await {
            Err(status) if status.code == StatusCode::PAYLOAD_TOO_LARGE && !self.needs_owners => {
                Box::pin(self.write(codec::without_owners(&bytes).ok_or(status)?, expected)).await
            }
            written => written,
        }
    }

    async fn write(&mut self, bytes: Bytes, expected: i64) -> Result<Option<Done>, Status> {
        let lease = match self.hub.expires {
            true => self.backend.leases.get(self.hub.store()).await?,
            false => 0,
        };
        let stored = match &self.hub.converted {
            Some(converted) => {
                let stored = converted.to_stored(self.backend, self.hub, &bytes);
                stored.boxed().await?
            }
            None => stored_form(&bytes, self.hub),
        };
        let key = self.full_key();
        let stored = stored::stamped(stored::compact(stored, self.hub), self.hub);
        let encrypted =
            self.hub
                .store()
                .encryption()
                .encrypt(&self.hub.resource(), key.as_bytes(), stored.clone());
        let encrypted = encrypted.map_err(|error| Status::internal(error.to_string()))?;
        let call = self.hub.store().put_if(&key, expected, encrypted, lease);
        let operation = if expected == 0 { "create" } else { "update" };
        let written = self.counted(operation, call).await?;
        match written {
            Written::Done(revision) => {
                self.backend.wrote(self.hub, revision).await;
                let json = match self.hub.def.custom.is_some() {
                    // Read back, as upstream: conversion may drop fields, and defaults apply on read.
                    true => self.read_json(&stored, revision).await?,
                    false => served(&bytes, revision)?,
                };
                Ok(Some(Done {
                    json,
                    created: expected == 0,
                    removed: false,
                }))
            }
            Written::Conflict(found) => self.take(found).await.map(|()| None),
        }
    }

    /// Whether the object reads as before. Another version of a custom resource may add defaults that are not stored.
    fn may_be_unchanged(&self, bytes: &Bytes) -> Result<bool, Status> {
        let Some(current) = &self.current else {
            return Ok(false);
        };
        if self
            .hub
            .kind
            .other_schema(&self.hub.kind.info().storage_version)
            .is_some()
        {
            let read_back = self.hub.serve(&stored_form(bytes, self.hub), current.revision);
            return Ok(read_back.is_ok_and(|read_back| read_back.json == current.json));
        }
        Ok(may_be_equal(bytes, current) && served(bytes, current.revision)? == current.json)
    }

    /// Whether the object is stored under an earlier encryption key, version or schema, so that an unchanged write migrates it.
    fn is_outdated(&self, bytes: &Bytes) -> bool {
        let Some(found) = &self.stored else { return false };
        let hub = self.hub;
        let needs_webhook =
            hub.converted.is_some() && *hub.kind.info().storage_version != hub.gvk.api_version();
        let parsed = |json: &[u8]| serde_json::from_slice::<Value>(json).ok();
        found.is_stale
            || stored::has_other_version(&found.plain, hub)
            || hub.def.custom.is_some()
                && !needs_webhook
                && parsed(&found.plain) != parsed(&stored_form(bytes, hub))
    }

    async fn remove(&mut self, last: Option<Value>) -> Result<Option<Done>, Status> {
        let Some(Current { json, revision, .. }) = self.current.take() else {
            return Ok(None);
        };
        let json = match last {
            None => without_self_link(&json).unwrap_or(json),
            Some(mut value) => {
                meta::of_mut(&mut value).remove("resourceVersion");
                self.restored(encoded(&mut value, self.hub))?
            }
        };
        let key = self.full_key();
        let call = self.hub.store().delete_if(&key, revision);
        match self.counted("delete", call).await? {
            Written::Done(revision) => {
                let json = served(&json, revision)?;
                self.backend.wrote(self.hub, revision).await;
                hooks::of(self.hub).after_delete(self.backend, &json).await;
                Ok(Some(Done {
                    json,
                    created: false,
                    removed: true,
                }))
            }
            Written::Conflict(found) => self.take(found).await.map(|()| None),
        }
    }
}

/// Refuses an object that its readers could not parse. One that an earlier release has stored may keep its depth.
pub(crate) fn check_depth(json: &[u8], current: Option<&Current>) -> Result<(), Status> {
    let depth = codec::depth(json);
    if depth <= OBJECT_DEPTH_MAX || current.is_some_and(|current| depth <= codec::depth(&current.json)) {
        return Ok(());
    }
    Err(Status::bad_request(format!(
        "the object is nested {depth} levels deep, including its managedFields; the limit is {OBJECT_DEPTH_MAX}"
    )))
}

/// The object without the `selfLink` that old releases stored, if it has one. No write returns that field.
fn without_self_link(json: &[u8]) -> Option<Bytes> {
    memchr::memmem::find(json, br#""selfLink":"/"#)?;
    let mut value: Value = serde_json::from_slice(json).ok()?;
    meta::of_mut(&mut value).remove("selfLink")?;
    Some(value.to_string().into())
}

fn unreadable() -> Status {
    Status::internal("the stored object cannot be read")
}

fn cached(hub: &Hub, key: &str) -> Option<Arc<Entry>> {
    hub.at_hand(hub.cache.get(key).filter(|entry| entry.unreadable().is_none())?)
}

/// Admission and the kind's strategy may have added fields that have defaults of their own.
pub fn encode_defaulted(value: &mut Value, hub: &Hub) -> Bytes {
    if hub.def.custom.is_none() {
        hub.kind.set_defaults(value);
    }
    encoded(value, hub)
}

/// The object's bytes, in the form Go would give them.
pub fn encoded(value: &mut Value, hub: &Hub) -> Bytes {
    decode::complete(value, &hub.def);
    match hub.def.custom {
        Some(_) => json::to_vec(value, &hub.def).into(),
        None => packed::to_vec(value, &hub.def).into(),
    }
}

/// Whether the bytes are as many as those of the current object without its revision: most changes need no closer look.
fn may_be_equal(bytes: &[u8], current: &Current) -> bool {
    let revision = format!(r#","resourceVersion":"{}""#, current.revision);
    // Of metadata that hold nothing else there is no comma.
    [revision.len(), revision.len() - 1].contains(&current.json.len().saturating_sub(bytes.len()))
}

/// The object's bytes with its revision in place.
fn served(bytes: &[u8], revision: i64) -> Result<Bytes, Status> {
    codec::json_with_revision(bytes, revision)
        .ok_or_else(|| Status::internal("an object without metadata cannot be stored"))
}

/// The bytes as stored: with the `apiVersion` upstream stores, where that is another.
fn stored_form(bytes: &Bytes, hub: &Hub) -> Bytes {
    let stored = &hub.kind.info().storage_version;
    if let Some((convert, def)) = convert::to_stored(&hub.gvk.kind, stored)
        && let Ok(mut value) = serde_json::from_slice(bytes)
    {
        convert(&mut value);
        return json::to_vec(&value, def).into();
    }
    if let Some(schema) = hub.kind.other_schema(stored)
        && let Ok(mut value) = serde_json::from_slice::<Value>(bytes)
    {
        decode::prune(&mut value, schema);
        value["apiVersion"] = stored.as_ref().into();
        return json::to_vec(&value, &hub.def).into();
    }
    let is_kept = stored.is_empty() || **stored == hub.gvk.api_version() || !hub.alike;
    if is_kept || !bytes.starts_with(hub.head.as_bytes()) {
        return bytes.clone();
    }
    let head = codec::head(&hub.gvk.kind, stored);
    [head.as_bytes(), &bytes[hub.head.len()..]].concat().into()
}
