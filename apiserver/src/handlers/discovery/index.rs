//! Keeps this server's part of `/openapi/v3`, which kubectl reads before each apply.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::registry::crd::CustomResources;

#[derive(Default)]
pub(super) struct Index(Mutex<Option<Kept>>);

struct Kept {
    minor: u32,
    /// Weak, so that the caches of deleted CRDs are freed.
    custom_resources: Weak<CustomResources>,
    text: Vec<u8>,
}

impl Index {
    /// No lock is held during `build`, so requests that come meanwhile build too.
    pub(super) fn get(
        &self,
        minor: u32,
        custom_resources: &Arc<CustomResources>,
        build: impl FnOnce() -> Vec<u8>,
    ) -> Vec<u8> {
        let custom_resources = Arc::downgrade(custom_resources);
        if let Some(kept) = &*self.0.lock()
            && kept.minor == minor
            && kept.custom_resources.ptr_eq(&custom_resources)
        {
            return kept.text.clone();
        }
        let text = build();
        *self.0.lock() = Some(Kept {
            minor,
            custom_resources,
            text: text.clone(),
        });
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn index_is_built_again_only_for_other_resources() {
        let index = Index::default();
        let [old, new] = [(); 2].map(|()| Arc::new(CustomResources::default()));
        assert_eq!(index.get(36, &old, || vec![1]), [1]);
        assert_eq!(index.get(36, &old, || vec![2]), [1]);
        assert_eq!(index.get(36, &new, || vec![3]), [3]);
        assert_eq!(index.get(37, &new, || vec![4]), [4]);
    }
}
