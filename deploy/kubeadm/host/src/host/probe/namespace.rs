//! A network namespace without a name or a mount, which ends with this process at the latest.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

use nix::sched::{CloneFlags, setns, unshare};

pub struct Namespace(File);

impl Namespace {
    pub fn new() -> io::Result<Self> {
        on_thread(|| {
            unshare(CloneFlags::CLONE_NEWNET)?;
            File::open("/proc/thread-self/ns/net").map(Self)
        })
    }

    /// A namespace that someone else has mounted, such as a pod's.
    pub fn open(path: &std::path::Path) -> io::Result<Self> {
        File::open(path).map(Self)
    }

    /// Runs `work` inside. Its sockets and child processes stay there.
    pub fn enter<T: Send>(&self, work: impl FnOnce() -> T + Send) -> io::Result<T> {
        on_thread(|| {
            setns(&self.0, CloneFlags::CLONE_NEWNET)?;
            Ok(work())
        })
    }

    pub(super) fn file(&self) -> io::Result<File> {
        self.0.try_clone()
    }

    /// The path under which child processes find it.
    pub(super) fn path(&self) -> io::Result<String> {
        let process = std::fs::canonicalize("/proc/self")?;
        Ok(format!("{}/fd/{}", process.display(), self.0.as_raw_fd()))
    }
}

fn on_thread<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, work)?;
        thread
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}
