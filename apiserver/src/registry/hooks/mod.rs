//! Per-kind steps of a write that need more than the object: the user, the server's settings or the store.
//!
//! Pure rules belong in `keelson-kinds`. To add hooks for a kind, add a file here and a row to `TABLE`.

mod certificate_request;
mod ip_families;
mod service;

use futures::future::BoxFuture;
use keelson_auth::UserInfo;
use keelson_machinery::{Status, Value};

use super::{Backend, Hub};

/// Hooks by storage prefix.
const TABLE: &[(&str, &dyn Hooks)] = &[
    (
        "certificatesigningrequests",
        &certificate_request::CertificateRequest,
    ),
    (super::allocators::SERVICES, &service::Service),
];

/// The hooks of a resource.
pub fn of(hub: &Hub) -> &'static dyn Hooks {
    let found = TABLE.iter().find(|(prefix, _)| hub.storage_prefix == *prefix);
    found.map_or(&NoHooks, |(_, hooks)| *hooks)
}

/// Every hook does nothing by default. `old` is `None` for a create.
pub trait Hooks: Sync {
    /// Completes the object before validation. Must call `strategy`, the kind's own preparation.
    fn prepare(
        &self,
        _backend: &Backend,
        new: &mut Value,
        _old: Option<&Value>,
        _user: &UserInfo,
        strategy: &dyn Fn(&mut Value),
    ) -> Result<(), Status> {
        strategy(new);
        Ok(())
    }

    /// Reserves what a valid object needs before it is stored.
    fn reserve<'a>(
        &self,
        _backend: &'a Backend,
        _new: &'a mut Value,
        _old: Option<&'a Value>,
        _dry_run: bool,
    ) -> BoxFuture<'a, Result<Reservation, Status>> {
        Box::pin(async { Ok(Reservation::default()) })
    }

    /// Runs after the object, given as JSON, was removed from the store.
    fn after_delete<'a>(&self, _backend: &'a Backend, _json: &'a [u8]) -> BoxFuture<'a, ()> {
        Box::pin(async {})
    }
}

struct NoHooks;

impl Hooks for NoHooks {}

/// Work of a hook that depends on whether the object was stored.
trait Pending: Send + Sync {
    fn finish<'a>(&'a self, backend: &'a Backend, is_stored: bool) -> BoxFuture<'a, ()>;
}

/// What [`Hooks::reserve`] took. It must be settled or released.
#[derive(Default)]
#[must_use]
pub struct Reservation(Option<Box<dyn Pending>>);

impl Reservation {
    /// Commits or rolls back according to the write's result; `Ok(None)` is a conflict.
    pub async fn settle<T>(self, backend: &Backend, written: &Result<Option<T>, Status>) {
        let Some(pending) = self.0 else { return };
        match written {
            Ok(Some(_)) => pending.finish(backend, true).await,
            // The write may have been applied. A leak is repaired later; a double allocation cannot be.
            Err(status) if status.code >= 500 => {}
            Ok(None) | Err(_) => pending.finish(backend, false).await,
        }
    }

    /// Rolls back: the object will not be written.
    pub async fn release(self, backend: &Backend) {
        if let Some(pending) = self.0 {
            pending.finish(backend, false).await;
        }
    }
}
