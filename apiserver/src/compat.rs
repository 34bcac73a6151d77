//! Earlier names of public items, kept for code outside this crate.

use std::sync::Arc;

pub use crate::controllers::bootstrap;
pub use crate::filters::auth_files;
pub use crate::handlers::{discovery, encoding as forms, streams, subresources, verbs};
pub use crate::registry::{allocators, changes, convert, internal as own, reader, stored as foreign};
pub use crate::request::{audit, context};
pub use crate::server::{connection, health, routing as handler, sending};

pub mod customs {
    pub use crate::controllers::crd as follow;
    pub use crate::registry::crd::{CustomResources as Customs, *};
}

pub mod gathered {
    pub use crate::server::coalescing::{Coalesced as Gathered, coalesce_writes as gathering};
}

#[doc(hidden)]
impl crate::registry::Registry {
    #[deprecated(since = "0.4.0")]
    pub fn customs(&self) -> Arc<customs::Customs> {
        self.custom_resources()
    }

    #[deprecated(since = "0.4.0")]
    pub fn set_customs(&self, resources: customs::Customs) {
        self.set_custom_resources(resources);
    }
}
