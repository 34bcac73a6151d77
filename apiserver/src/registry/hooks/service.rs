//! A Service holds cluster IPs and node ports from its creation to its deletion.

use futures::future::BoxFuture;
use keelson_machinery::{Status, Value};

use super::{Hooks, Pending, Reservation};
use crate::registry::Backend;
use crate::registry::allocators::{self, Held};

pub struct Service;

impl Hooks for Service {
    fn reserve<'a>(
        &self,
        backend: &'a Backend,
        new: &'a mut Value,
        old: Option<&'a Value>,
        dry_run: bool,
    ) -> BoxFuture<'a, Result<Reservation, Status>> {
        Box::pin(async move {
            let before = old.map(Held::by).unwrap_or_default();
            let mut reserved = backend.allocators.give(backend, new, &before, dry_run).await?;
            if !dry_run {
                reserved.given_up = before.without(&Held::by(new));
            }
            Ok(Reservation(Some(Box::new(reserved))))
        })
    }

    fn after_delete<'a>(&self, backend: &'a Backend, json: &'a [u8]) -> BoxFuture<'a, ()> {
        Box::pin(backend.allocators.after_delete(backend, json))
    }
}

impl Pending for allocators::Reservation {
    fn finish<'a>(&'a self, backend: &'a Backend, is_stored: bool) -> BoxFuture<'a, ()> {
        let unused = if is_stored { &self.given_up } else { &self.taken };
        Box::pin(unused.give_back(backend))
    }
}
