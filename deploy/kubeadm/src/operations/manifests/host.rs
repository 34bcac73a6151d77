//! The effects of a pass over the manifests directory, and their implementation on a real node.

use std::path::{Path, PathBuf};

use anyhow::Result;
use k8s_openapi::api::core::v1::{ObjectReference, Secret};
use keelson_client::{EventType, Recorder};
use kube::Client;
use serde_json::Value;

use super::Writer;
use crate::io::files;
use crate::io::text::printable;
use crate::model::manifests::{Applied, Object, read};
use crate::model::settings::Settings;
use crate::operations::api;
use crate::render::units;

const MESSAGE_BYTES_MAX: usize = 1000;

pub(crate) trait ManifestHost {
    /// What a series of writes remembers of discovery.
    type Writer;

    fn read_file(&self, path: &Path) -> Result<String>;
    fn write_secret_file(&mut self, path: &Path, text: &str) -> Result<()>;
    /// Reads a manifest, and returns what `examine` makes of it.
    async fn read_manifest<T: Send + 'static>(
        &self,
        path: PathBuf,
        examine: impl FnOnce(Result<Vec<u8>>) -> T + Send + 'static,
    ) -> Result<T>;

    /// A Secret of `kube-system`.
    async fn fetch_secret(&self, name: &str) -> Result<Option<Secret>>;
    async fn ensure_secret(&mut self, secret: &Value) -> Result<()>;
    fn writer(&self) -> Self::Writer;
    async fn apply(&mut self, writer: &mut Self::Writer, object: &Object) -> Result<Applied>;
    /// Returns whether the object was still there.
    async fn delete(&mut self, writer: &mut Self::Writer, object: &Applied) -> Result<bool>;
    /// Records an event on this node.
    fn event(&mut self, kind: EventType, reason: &str, message: &str);
}

/// This node and its cluster.
pub(crate) struct ControlNode<'a> {
    client: &'a Client,
    settings: &'a Settings,
    /// Created with the first event, as most nodes have no manifests.
    recorder: Option<Recorder>,
}

impl<'a> ControlNode<'a> {
    pub(crate) fn new(client: &'a Client, settings: &'a Settings) -> Self {
        Self {
            client,
            settings,
            recorder: None,
        }
    }
}

impl<'a> ManifestHost for ControlNode<'a> {
    type Writer = Writer<'a>;

    fn read_file(&self, path: &Path) -> Result<String> {
        files::read(path)
    }

    fn write_secret_file(&mut self, path: &Path, text: &str) -> Result<()> {
        files::write_secret(path, text)
    }

    async fn read_manifest<T: Send + 'static>(
        &self,
        path: PathBuf,
        examine: impl FnOnce(Result<Vec<u8>>) -> T + Send + 'static,
    ) -> Result<T> {
        let layout = self.settings.layout.clone();
        // A large file must not delay the agent's other tasks, such as holding the virtual IP.
        Ok(tokio::task::spawn_blocking(move || examine(read(&path, &layout))).await?)
    }

    async fn fetch_secret(&self, name: &str) -> Result<Option<Secret>> {
        Ok(api::secrets(self.client).get_opt(name).await?)
    }

    async fn ensure_secret(&mut self, secret: &Value) -> Result<()> {
        api::ensure(self.client, secret).await
    }

    fn writer(&self) -> Self::Writer {
        Writer::new(self.client)
    }

    async fn apply(&mut self, writer: &mut Self::Writer, object: &Object) -> Result<Applied> {
        writer.apply(object).await
    }

    async fn delete(&mut self, writer: &mut Self::Writer, object: &Applied) -> Result<bool> {
        writer.delete(object).await
    }

    fn event(&mut self, kind: EventType, reason: &str, message: &str) {
        // As in the kubelet's events, the name stands for the UID, which 'kubectl describe node' relies on.
        let name = &self.settings.node.name;
        let node = ObjectReference {
            kind: Some("Node".to_owned()),
            api_version: Some("v1".to_owned()),
            name: Some(name.clone()),
            uid: Some(name.clone()),
            ..ObjectReference::default()
        };
        let new = || Recorder::new(self.client.clone(), units::AGENT, Some(name.as_str()));
        self.recorder.get_or_insert_with(new).event_on(
            node,
            kind,
            reason,
            printable(message, MESSAGE_BYTES_MAX),
        );
    }
}
