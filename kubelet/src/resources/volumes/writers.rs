//! Runs the writes to the volumes that the kubelet makes on blocking threads, one at a time for each pod.
//!
//! A write continues when its caller is cancelled. The pod's next write and its teardown wait for it.

use super::mount;
use crate::rules::pod;
use k8s_openapi::api::core::v1::Pod;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::io;
use std::sync::Arc;

#[derive(Default)]
pub(super) struct Writers {
    /// By pod uid. A write holds its pod's lock.
    turns: Mutex<HashMap<String, Arc<tokio::sync::Mutex<()>>>>,
}

impl Writers {
    pub(super) async fn run(
        &self,
        pod: &Pod,
        write: impl FnOnce() -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        let turn = self.turns.lock().entry(pod::uid(pod).into()).or_default().clone();
        let held = turn.lock_owned().await;
        mount::off_thread(move || {
            let _held = held;
            write()
        })
        .await
    }

    /// Waits for the pod's last write, and forgets the pod.
    pub(super) async fn release(&self, pod_uid: &str) {
        let turn = self.turns.lock().get(pod_uid).cloned();
        if let Some(turn) = turn {
            let _ended = turn.lock().await;
            self.turns.lock().remove(pod_uid);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::poll;
    use std::pin::pin;

    #[tokio::test]
    async fn cancelled_write_delays_only_its_own_pod() {
        let pod = |uid: &str| -> Pod {
            serde_json::from_value(serde_json::json!({"metadata": {"uid": uid}})).unwrap()
        };
        let (writers, slow) = (Writers::default(), pod("slow"));
        let (finish, finished) = std::sync::mpsc::channel::<()>();
        let mut cancelled = Box::pin(writers.run(&slow, move || finished.recv().map_err(io::Error::other)));
        assert!(poll!(&mut cancelled).is_pending());
        drop(cancelled);
        let (mut next, mut teardown) = (pin!(writers.run(&slow, || Ok(()))), pin!(writers.release("slow")));
        assert!(poll!(&mut next).is_pending() && poll!(&mut teardown).is_pending());
        writers.run(&pod("other"), || Ok(())).await.unwrap();
        assert!(poll!(&mut next).is_pending() && poll!(&mut teardown).is_pending());
        finish.send(()).unwrap();
        next.await.unwrap();
        teardown.await;
        assert!(!writers.turns.lock().contains_key("slow"));
    }
}
