//! Keeps a request from being decided on a cache that is still loading.
//!
//! Authorizers and admission plugins read through `ObjectReader`, which cannot fail. A read that has no answer marks the
//! request instead. The mark is checked before the request has any effect, and replaces whatever was decided.

use std::cell::Cell;

use keelson_machinery::Status;

tokio::task_local! {
    static MISSED: Cell<bool>;
}

/// Upstream's answer while a watch cache is not initialized.
pub(crate) fn refusal() -> Status {
    Status::too_many_requests("storage is (re)initializing", 1)
}

/// Runs one request.
pub(crate) async fn guard<T>(request: impl Future<Output = Result<T, Status>> + Unpin) -> Result<T, Status> {
    let guarded = async {
        let outcome = request.await;
        check().and(outcome)
    };
    MISSED.scope(Cell::new(false), guarded).await
}

/// Runs a part of a request in another task. Also returns whether the request must be marked.
pub(crate) async fn observed<T>(part: impl Future<Output = T>) -> (T, bool) {
    let observing = async { (part.await, is_marked()) };
    MISSED.scope(Cell::new(false), observing).await
}

/// Notes that the current request was given an empty result in place of objects that may exist.
pub(crate) fn mark() {
    let marked = MISSED.try_with(|missed| missed.set(true));
    assert!(
        marked.is_ok(),
        "a background task read a cache that is still loading"
    );
}

pub(crate) fn is_marked() -> bool {
    matches!(MISSED.try_with(Cell::get), Ok(true))
}

/// Removes the mark. The caller must discard what was decided since it was last checked.
pub(crate) fn clear() {
    MISSED.with(|missed| missed.set(false));
}

/// Fails if the current request is marked.
pub(crate) fn check() -> Result<(), Status> {
    if is_marked() { Err(refusal()) } else { Ok(()) }
}
