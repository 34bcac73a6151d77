//! Reads and writes whole objects with the decoders of `keelson_codec`.
//!
//! This crate is optimized for speed. At that level rustc would compile its own decoder for each kind of a `kube::Api`.

use std::marker::PhantomData;

use keelson_codec::{decode_next, encode};
use kube::api::{DeleteParams, GetParams, Patch, PatchParams, PostParams};
use kube::core::{Request, request};
use kube::{Client, Error, Resource};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// The objects of a kind, in one namespace if the kind has namespaces.
pub(crate) struct Objects<K> {
    client: Client,
    collection: Request,
    kind: PhantomData<fn() -> K>,
}

type Built = Result<http::Request<Vec<u8>>, request::Error>;

async fn send(client: &Client, request: Built) -> Result<String, Error> {
    let mut request = request.map_err(Error::BuildRequest)?;
    // Marked as `kube::Api` marks its requests, so that the connection replaces times that cannot be decoded.
    request.extensions_mut().insert("object");
    client.request_text(request).await
}

impl<K: Resource<DynamicType = ()> + Serialize + DeserializeOwned> Objects<K> {
    pub(crate) fn new(client: &Client, namespace: Option<&str>) -> Self {
        Self {
            client: client.clone(),
            collection: Request::new(K::url_path(&(), namespace)),
            kind: PhantomData,
        }
    }

    async fn object(&self, request: Built) -> Result<K, Error> {
        decode_next(&mut send(&self.client, request).await?.as_str()).map_err(Error::SerdeError)
    }

    pub(crate) async fn get(&self, name: &str) -> Result<K, Error> {
        self.object(self.collection.get(name, &GetParams::default()))
            .await
    }

    pub(crate) async fn get_opt(&self, name: &str) -> Result<Option<K>, Error> {
        match self.get(name).await {
            Err(Error::Api(status)) if status.is_not_found() => Ok(None),
            result => result.map(Some),
        }
    }

    pub(crate) async fn create(&self, object: &K) -> Result<K, Error> {
        let body = encode(object).map_err(Error::SerdeError)?;
        self.object(self.collection.create(&PostParams::default(), body))
            .await
    }

    pub(crate) async fn replace(&self, name: &str, object: &K) -> Result<K, Error> {
        let body = encode(object).map_err(Error::SerdeError)?;
        self.object(self.collection.replace(name, &PostParams::default(), body))
            .await
    }

    pub(crate) async fn replace_status(&self, name: &str, object: &K) -> Result<K, Error> {
        let (params, body) = (PostParams::default(), encode(object).map_err(Error::SerdeError)?);
        self.object(self.collection.replace_subresource("status", name, &params, body))
            .await
    }

    /// Applies a strategic merge patch.
    pub(crate) async fn patch_status(&self, name: &str, patch: Value) -> Result<(), Error> {
        let (params, patch) = (PatchParams::default(), Patch::Strategic(patch));
        let request = self.collection.patch_subresource("status", name, &params, &patch);
        send(&self.client, request).await.map(drop)
    }

    pub(crate) async fn delete(&self, name: &str, params: &DeleteParams) -> Result<(), Error> {
        send(&self.client, self.collection.delete(name, params))
            .await
            .map(drop)
    }
}
