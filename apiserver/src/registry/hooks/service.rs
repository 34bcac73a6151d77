//! A Service holds cluster IPs and node ports from its creation to its deletion.

use futures::future::BoxFuture;
use keelson_auth::UserInfo;
use keelson_machinery::{GroupKind, Status, Value, meta};

use super::{Hooks, Pending, Reservation, ip_families};
use crate::registry::Backend;
use crate::registry::allocators::{self, Held};

pub struct Service;

impl Hooks for Service {
    fn prepare(
        &self,
        backend: &Backend,
        new: &mut Value,
        old: Option<&Value>,
        _: &UserInfo,
        strategy: &dyn Fn(&mut Value),
    ) -> Result<(), Status> {
        // The strategy fills in families without knowing the cluster's ranges.
        let requested = new["spec"]["ipFamilies"].clone();
        strategy(new);
        let ranges = backend.allocators.ips.ranges().iter();
        let configured: Vec<_> = ranges.map(|range| ip_families::of(range.addr())).collect();
        let old = old.map_or(&Value::Null, |old| &old["spec"]);
        ip_families::assign(&mut new["spec"], &requested, old, &configured)
            .map_err(|errors| Status::invalid(&GroupKind::new("", "Service"), meta::name(new), &errors))
    }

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
