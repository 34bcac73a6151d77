//! The allocator of the programs whose requests make many small allocations, which mimalloc serves faster than glibc.
//!
//! mimalloc returns freed memory to the kernel only in the course of later allocations. A program that turns idle after a
//! burst of work would keep its peak size, so a thread asks for that memory to be returned.

use std::ffi::c_long;
use std::time::Duration;

use libmimalloc_sys::{mi_option_allow_thp, mi_option_arena_purge_mult, mi_option_purge_delay};
pub use mimalloc::MiMalloc as Allocator;

const RELEASE_INTERVAL: Duration = Duration::from_secs(5);
const SHORT_PURGE_DELAY_MS: c_long = 10;

/// Returns freed memory after 10 ms instead of a second, for a program whose large buffers alternate with lasting objects.
///
/// A page that reuses memory before it was returned is resident as a whole, for as long as it holds one object.
#[expect(unsafe_code, reason = "mimalloc offers this only in its C interface")]
pub fn release_promptly() {
    // SAFETY: the call takes two numbers. It is not synchronized, so programs make it before they start threads.
    unsafe { libmimalloc_sys::mi_option_set_default(mi_option_purge_delay, SHORT_PURGE_DELAY_MS) }
}

/// Starts the thread that releases unused memory. A program that cannot start it only stays larger.
pub fn release_unused_memory() {
    release_small_ranges_on_time();
    let _ = std::thread::Builder::new()
        .name("release-memory".to_owned())
        .spawn(|| {
            loop {
                std::thread::sleep(RELEASE_INTERVAL);
                release();
            }
        });
}

/// By default mimalloc waits for four times the purge delay. Where the kernel offers transparent huge pages, it also returns
/// only whole ranges of 2 MiB, so one lasting object keeps its range resident. The environment overrides both settings.
#[expect(unsafe_code, reason = "mimalloc offers this only in its C interface")]
fn release_small_ranges_on_time() {
    // SAFETY: the calls take two numbers each.
    unsafe {
        libmimalloc_sys::mi_option_set_default(mi_option_arena_purge_mult, 1);
        libmimalloc_sys::mi_option_set_default(mi_option_allow_thp, 1);
    }
}

/// Releases the pages that have been free long enough, whichever thread freed them.
#[expect(unsafe_code, reason = "mimalloc offers this only in its C interface")]
fn release() {
    // SAFETY: neither function takes a pointer, and any thread may call them at any time.
    unsafe {
        // The second call does nothing on a thread that has no heap yet.
        libmimalloc_sys::mi_thread_init();
        libmimalloc_sys::mi_collect(false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[global_allocator]
    static ALLOCATOR: Allocator = Allocator;

    fn resident_pages() -> usize {
        let sizes = std::fs::read_to_string("/proc/self/statm").unwrap();
        sizes.split(' ').nth(1).unwrap().parse().unwrap()
    }

    /// An update of the library could change its defaults.
    #[test]
    #[expect(unsafe_code, reason = "mimalloc offers this only in its C interface")]
    fn purge_delay_option_has_the_documented_default() {
        // SAFETY: the call takes a number.
        assert_eq!(
            unsafe { libmimalloc_sys::mi_option_get(mi_option_purge_delay) },
            1_000
        );
    }

    #[test]
    fn idle_process_releases_freed_memory() {
        release_unused_memory();
        let mut blocks = std::hint::black_box(vec![vec![1_u8; 4_096]; 32_768]);
        let peak = resident_pages();
        // Lasting objects lie between the freed ones, less than 2 MiB apart.
        let lasting: Vec<_> = blocks.drain(..).step_by(400).collect();
        drop(blocks);
        let has_shrunk = (0..60).any(|_| {
            std::thread::sleep(Duration::from_secs(1));
            resident_pages() < peak / 2
        });
        assert!(has_shrunk, "{} of {peak} pages remain", resident_pages());
        drop(std::hint::black_box(lasting));
    }
}
