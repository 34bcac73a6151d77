//! Follows the ConfigMaps in which the cluster keeps kubeadm's settings.

use std::time::Duration;

use futures::{Stream, TryStreamExt};
use k8s_openapi::api::core::v1::ConfigMap;
use keelson_client::watch_object;
use kube::Client;

use crate::operations::cluster;

/// The time without an event after which the agent compares the host with the settings again.
pub(super) const SLOW_PASS_INTERVAL: Duration = Duration::from_secs(600);

/// Applies each version once. It suits work that makes API requests, or that an older version could undo.
pub(super) async fn on_change(
    client: &Client,
    name: &str,
    apply: impl AsyncFn(Option<ConfigMap>) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let versions = watch_object(cluster::config_maps(client), name);
    follow(versions, Duration::MAX, apply).await
}

/// Also applies the last version again in each slow pass, because no event reports a change of the host.
pub(super) async fn keep_applied(
    client: &Client,
    name: &str,
    apply: impl AsyncFn(Option<ConfigMap>) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let versions = watch_object(cluster::config_maps(client), name);
    follow(versions, SLOW_PASS_INTERVAL, apply).await
}

async fn follow<T: Clone, E>(
    mut versions: impl Stream<Item = Result<T, E>> + Unpin,
    interval: Duration,
    apply: impl AsyncFn(T) -> anyhow::Result<()>,
) -> anyhow::Result<()>
where
    anyhow::Error: From<E>,
{
    let mut current = versions.try_next().await?;
    while let Some(version) = &current {
        apply(version.clone()).await?;
        if let Ok(next) = tokio::time::timeout(interval, versions.try_next()).await {
            current = next?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::convert::Infallible;

    use super::*;

    #[tokio::test]
    async fn slow_pass_applies_the_last_version_until_another_arrives() {
        let (sender, versions) = futures::channel::mpsc::unbounded::<Result<u8, Infallible>>();
        sender.unbounded_send(Ok(1)).unwrap();
        let applied = RefCell::new(Vec::new());
        let apply = async |version| {
            applied.borrow_mut().push(version);
            match applied.borrow().len() {
                3 => sender.unbounded_send(Ok(2)).unwrap(),
                5 => sender.close_channel(),
                _ => {}
            }
            Ok(())
        };
        follow(versions, Duration::from_millis(1), apply).await.unwrap();
        assert_eq!(applied.into_inner(), [1, 1, 1, 2, 2]);
    }
}
