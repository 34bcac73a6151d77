//! Passes audit events to the log file and the webhook.

use bytes::Bytes;
use tokio::runtime::Handle;

use super::log::Log;
use super::webhook::Webhook;

/// Clones share them.
#[derive(Clone, Debug)]
pub struct Backends {
    pub log: Option<Log>,
    pub webhook: Option<Webhook>,
    pub is_log_strict: bool,
    pub is_webhook_strict: bool,
}

impl Backends {
    /// Passes an event to every backend. Returns false if one in strict mode failed to record it.
    pub async fn write(&self, line: Vec<u8>) -> bool {
        let line = Bytes::from(line);
        let mut is_recorded = true;
        match &self.log {
            Some(log) if self.is_log_strict => is_recorded = log.write_confirmed(line.clone()).await,
            Some(log) => log.write(line.clone()).await,
            None => {}
        }
        if let Some(webhook) = &self.webhook {
            is_recorded &= webhook.write(line).await || !self.is_webhook_strict;
        }
        is_recorded
    }

    /// The same from where nobody can wait.
    pub fn write_aside(&self, line: Vec<u8>) {
        let line = match (&self.log, &self.webhook) {
            (Some(log), None) => match log.try_write(Bytes::from(line)) {
                Ok(()) => return,
                Err(line) => line.to_vec(),
            },
            _ => line,
        };
        // Outside of the runtime the program has ended.
        if let Ok(runtime) = Handle::try_current() {
            let own = self.clone();
            runtime.spawn(async move { own.write(line).await });
        }
    }

    /// Returns once what was handed on is written, or after a moment.
    pub async fn flush(&self) {
        if let Some(log) = &self.log {
            log.flush().await;
        }
        if let Some(webhook) = &self.webhook {
            webhook.flush().await;
        }
    }
}
