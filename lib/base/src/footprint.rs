//! Returns freed heap memory to the kernel.
//!
//! Reading certificates, building clients and filling caches frees most of what it allocates. glibc keeps such chunks
//! unless they lie at the end of a heap.

use std::time::Duration;

use crate::error;

/// The delay of the first trim, by which startup is over. Later delays double.
const FIRST: Duration = Duration::from_secs(10);
/// The longest delay between two trims.
const LAST: Duration = Duration::from_secs(640);
/// Heaps of a component that mostly waits: one for each of its threads would be mostly empty.
const ARENAS_FEW: libc::c_int = 2;

/// Has the threads of a component share few heaps; to be called before there are any.
#[expect(
    unsafe_code,
    reason = "mallopt is a plain C function; it changes a setting of the allocator"
)]
pub(crate) fn share_heaps() {
    // SAFETY: no pointers; other threads do not run yet.
    let set = unsafe { libc::mallopt(libc::M_ARENA_MAX, ARENAS_FEW) };
    if set == 0 {
        tracing::debug!("cannot limit allocator arenas");
    }
}

/// Trims the heaps at growing intervals.
pub(crate) async fn keep_small() {
    let mut pause = FIRST;
    loop {
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(LAST);
        // Milliseconds of the kernel's time, not to be spent on a thread that serves.
        if let Err(error) = tokio::task::spawn_blocking(trim_heaps).await {
            tracing::debug!(error = error::chain(&error), "cannot release startup memory");
        }
    }
}

#[expect(
    unsafe_code,
    reason = "malloc_trim is a plain C function; it returns free memory to the kernel"
)]
fn trim_heaps() {
    // SAFETY: takes the allocator's own locks; no pointers.
    unsafe { libc::malloc_trim(0) };
}
