//! Threads without which a member is none. What one that panics held may be half changed, and whoever waits for it would
//! wait for ever: so the process ends, and its supervisor starts it again.

/// Ends the process when the thread that holds it panics; the name is for the log.
pub struct AbortOnPanic(pub &'static str);

impl Drop for AbortOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            tracing::error!(
                thread = self.0,
                "a thread has panicked (what it said is on standard error): the member ends, to be started again"
            );
            std::process::abort();
        }
    }
}
