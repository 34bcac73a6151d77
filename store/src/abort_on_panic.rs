//! Aborts the process when a critical thread panics, because shared state may be inconsistent and waiters would
//! hang.

/// Ends the process when the thread that holds it panics; the name is for the log.
pub struct AbortOnPanic(pub &'static str);

impl Drop for AbortOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            tracing::error!(
                thread = self.0,
                "a critical thread panicked (see standard error); aborting"
            );
            std::process::abort();
        }
    }
}
