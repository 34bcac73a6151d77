//! Notifications to systemd (`Type=notify`, `WatchdogSec`). Without a service manager these do nothing.

use sd_notify::NotifyState;

/// The service is up: its listeners are open and it can do its work.
pub fn ready() {
    crate::fatal::clear();
    send(&[NotifyState::Ready]);
}

/// The service is shutting down.
pub fn stopping() {
    send(&[NotifyState::Stopping]);
}

/// Pings the unit's watchdog from the async runtime, so that systemd restarts a process whose runtime is stuck.
pub(crate) async fn ping_watchdog() {
    let Some(timeout) = sd_notify::watchdog_enabled() else {
        return;
    };
    loop {
        send(&[NotifyState::Watchdog]);
        tokio::time::sleep(timeout / 3).await;
    }
}

fn send(state: &[NotifyState]) {
    if let Err(error) = sd_notify::notify(state) {
        tracing::warn!(%error, "cannot notify the service manager");
    }
}
