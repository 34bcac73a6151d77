//! Refreshes the volumes of a running pod in the background, so that a slow driver or API server delays no restart.

use super::Worker;
use crate::resources::threads;
use crate::resources::volumes::MountError;
use crate::rules::pod;
use jiff::Timestamp;
use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio_util::task::AbortOnDropHandle;

/// When the next refresh is due, or why this one failed. `None` after a repair, which changes neither.
type Outcome = Option<Result<Option<Timestamp>, Vec<MountError>>>;

/// A refresh or repair in progress.
pub(super) struct Refresh {
    task: AbortOnDropHandle<()>,
    outcome: oneshot::Receiver<Outcome>,
}

impl Worker {
    /// Brings contents up to date when something changed or a token is due, and repairs them at a long interval.
    pub(super) async fn refresh_volumes(&mut self, now: Timestamp) {
        if self.volumes.retry_at.is_some_and(|at| at > now) {
            return;
        }
        if !self.volumes.ready {
            self.ensure_volumes().await;
        } else if self.refresh.is_none() {
            let is_due = self.volumes.refresh_at.take_if(|at| *at <= now).is_some();
            if is_due || (self.volumes.retry_at.is_none() && self.resync.take_due()) {
                self.start_refresh(is_due);
            }
        }
    }

    /// A refresh that is not due only restores files from the kubelet's caches.
    fn start_refresh(&mut self, is_due: bool) {
        let (host, pod, context) = (self.host.clone(), self.pod.clone(), self.volume_context());
        let (mailbox, (sender, outcome)) = (self.mailbox.clone(), oneshot::channel());
        let refresh = async move {
            let mut outcome = None;
            if is_due {
                outcome = Some(host.volumes.ensure(&pod, &context).await);
            } else if let Err(error) = host.volumes.repair(&pod, &context).await {
                tracing::warn!(pod = %pod::full_name(&pod), %error, "failed to check a volume's files");
            }
            if sender.send(outcome).is_ok() {
                mailbox.wake();
            }
        };
        let task = tokio::spawn(threads::for_namespace(pod::namespace(&self.pod), refresh));
        self.refresh = Some(Refresh {
            task: AbortOnDropHandle::new(task),
            outcome,
        });
    }

    /// Takes the outcome of a refresh that has ended.
    pub(super) fn note_refresh(&mut self, now: Timestamp) {
        let outcome = match self.refresh.as_mut().map(|refresh| refresh.outcome.try_recv()) {
            None | Some(Err(TryRecvError::Empty)) => return,
            Some(Ok(outcome)) => outcome,
            // The task has panicked, which is retried as a failure.
            Some(Err(TryRecvError::Closed)) => Some(Err(Vec::new())),
        };
        self.refresh = None;
        // A pod that needs more volumes by now has all of them set up again.
        if let Some(result) = outcome.filter(|_| self.volumes.ready) {
            let changed_at = self.volumes.refresh_at.replace(now);
            self.note_volumes(result);
            if changed_at.is_some() {
                // A source changed during the refresh.
                (self.volumes.refresh_at, self.volumes.retry_at) = (changed_at, None);
            }
        }
    }

    /// Ends a refresh, so that it cannot run beside a setup or a teardown.
    pub(super) async fn stop_refresh(&mut self) {
        if let Some(refresh) = &mut self.refresh {
            refresh.task.abort();
            // It is kept until it has ended, in case this call is cancelled.
            let _ = (&mut refresh.task).await;
        }
        self.refresh = None;
    }
}
