//! Watches that each have their own connection, as those of separate programs do.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::ensure;
use http_body_util::BodyExt;
use tokio::task::JoinSet;

use super::until;
use crate::api::connection::{Cluster, length};

const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";

/// They are read until this is dropped.
#[derive(Default)]
pub struct Watches {
    readers: JoinSet<()>,
    lines: Arc<AtomicUsize>,
    bytes: Arc<AtomicUsize>,
}

impl Watches {
    /// Lists and then watches all pods as protobuf, as an operator written in Go does.
    pub async fn pod_informer(cluster: &Cluster) -> anyhow::Result<Self> {
        let connection = cluster.connect().await?;
        length(
            connection
                .open("/api/v1/pods?resourceVersion=0", PROTOBUF)
                .await?,
        )
        .await?;
        let path = "/api/v1/pods?watch=true&sendInitialEvents=false&resourceVersionMatch=NotOlderThan";
        let mut watches = Self::default();
        watches.open(cluster, path, PROTOBUF).await?;
        Ok(watches)
    }

    pub async fn open(&mut self, cluster: &Cluster, path: &str, accept: &str) -> anyhow::Result<()> {
        let connection = cluster.connect().await?;
        let mut body = connection
            .open(&format!("{path}&timeoutSeconds=86400"), accept)
            .await?;
        let (lines, bytes) = (self.lines.clone(), self.bytes.clone());
        self.readers.spawn(async move {
            while let Some(Ok(frame)) = body.frame().await {
                let data = frame.into_data().unwrap_or_default();
                bytes.fetch_add(data.len(), Ordering::Relaxed);
                lines.fetch_add(memchr::memchr_iter(b'\n', &data).count(), Ordering::Relaxed);
            }
            drop(connection);
        });
        Ok(())
    }

    /// What has arrived in all, without the framing of HTTP and TLS.
    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Waits until so many events in JSON have arrived in all.
    pub async fn wait_for_lines(&mut self, count: usize) -> anyhow::Result<()> {
        until("the watches have all events", async || {
            ensure!(self.readers.try_join_next().is_none(), "a watch has ended");
            Ok(self.lines.load(Ordering::Relaxed) >= count)
        })
        .await
    }
}
