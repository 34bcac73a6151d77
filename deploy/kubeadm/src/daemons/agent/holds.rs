//! Lets the agent's duties wait for a hold or for its release. One watch serves all of them.

use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};

use tokio::sync::watch::Sender;

use crate::model::holds;
use crate::model::settings::Settings;

/// The channel of the next change. Each waiting duty has a receiver, which it drops when it looks at its hold.
static NEXT_CHANGE: LazyLock<Mutex<Sender<()>>> = LazyLock::new(|| Mutex::new(Sender::new(())));

fn next_change() -> MutexGuard<'static, Sender<()>> {
    NEXT_CHANGE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns once every waiting duty has looked at its hold.
pub(super) async fn announce_change() {
    let change = std::mem::replace(&mut *next_change(), Sender::new(()));
    change.send_replace(());
    change.closed().await;
}

/// Waits until a hold is set, or until it is released.
pub(super) async fn until(settings: &Settings, name: &str, is_held: bool) {
    loop {
        let mut change = next_change().subscribe();
        if holds::is_held(&settings.layout, name) == is_held {
            return;
        }
        _ = change.changed().await;
    }
}
