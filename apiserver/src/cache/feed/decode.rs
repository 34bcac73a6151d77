//! Turns a stored value into a cache entry: decrypted and decoded, or else a placeholder.

use bytes::Bytes;
use futures::future::BoxFuture;
use keelson_machinery::GroupResource;
use keelson_proto::etcd::mvccpb::KeyValue;

use crate::cache::entry::{Entry, Unreadable};
use crate::storage::Etcd;

/// Decodes the objects of one resource.
pub trait Decode: Send + Sync {
    /// `None`: the value is not an object of this resource.
    fn entry(&self, key: &str, value: &[u8], revision: i64) -> Option<Entry>;

    /// Work to await before [`Self::entry`], which would otherwise do it on the caller's thread.
    fn prepare(&self, _value: &[u8]) -> Option<BoxFuture<'static, ()>> {
        None
    }

    /// The resource's name in the encryption configuration.
    fn resource(&self) -> GroupResource {
        GroupResource::new("", "")
    }
}

/// `local` is the key without the resource's prefix.
pub async fn read_entry(store: &Etcd, decode: &dyn Decode, local: &str, kv: &KeyValue) -> Entry {
    let placeholder = |problem: &str, encrypted| {
        let message = format!("unable to read {}: {problem}", String::from_utf8_lossy(&kv.key));
        Entry::placeholder(local, kv.mod_revision, Unreadable { message, encrypted })
    };
    match store
        .encryption()
        .decrypt(&decode.resource(), &kv.key, &kv.value)
        .await
    {
        Ok(value) => {
            if let Some(work) = decode.prepare(&value.plain) {
                work.await;
            }
            decode
                .entry(local, &value.plain, kv.mod_revision)
                .unwrap_or_else(|| placeholder("the stored value cannot be decoded", None))
        }
        // Copied, because the value shares the buffer of a whole response.
        Err(error) => placeholder(&error.to_string(), Some(Bytes::copy_from_slice(&kv.value))),
    }
}
