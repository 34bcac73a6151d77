//! Receives the services' notifications, and passes the descriptors that one stored (`FDSTORE=1`) to its next process.

use std::collections::HashMap;
use std::io::{self, IoSliceMut};
use std::os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::net::UnixDatagram;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{ControlMessageOwned, MsgFlags, UnixCredentials, recvmsg, setsockopt, sockopt};

/// The kernel's limit.
const DESCRIPTORS_PER_MESSAGE: usize = 253;
const FIRST_DESCRIPTOR: RawFd = 3;

/// By process ID: how many descriptors it may store, and those that it has stored.
type Stored = HashMap<u32, (usize, Vec<OwnedFd>)>;

pub struct Store {
    socket: UnixDatagram,
    stored: Mutex<Stored>,
}

impl Store {
    pub fn open(path: &Path) -> io::Result<Arc<Self>> {
        if path.exists() {
            std::fs::remove_file(path)?;
        }
        let store = Arc::new(Self {
            socket: UnixDatagram::bind(path)?,
            stored: Mutex::default(),
        });
        setsockopt(&store.socket, sockopt::PassCred, &true)?;
        // Senders block once the queue is full, so it is read even while the supervisor waits for a service to stop.
        let reader = store.clone();
        std::thread::Builder::new().spawn(move || {
            let mut polled = [PollFd::new(reader.socket.as_fd(), PollFlags::POLLIN)];
            while matches!(poll(&mut polled, PollTimeout::NONE), Ok(_) | Err(Errno::EINTR)) {
                drop(reader.catch_up());
            }
        })?;
        Ok(store)
    }

    pub fn admit(&self, pid: u32, count_max: usize) {
        self.lock().insert(pid, (count_max, Vec::new()));
    }

    /// What a process that has ended left behind.
    pub fn take(&self, pid: u32) -> Vec<OwnedFd> {
        self.catch_up().remove(&pid).unwrap_or_default().1
    }

    fn lock(&self) -> MutexGuard<'_, Stored> {
        self.stored.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn catch_up(&self) -> MutexGuard<'_, Stored> {
        let mut stored = self.lock();
        while let Ok((pid, descriptors)) = self.receive() {
            if let Some((count_max, kept)) = stored.get_mut(&pid) {
                kept.extend(descriptors);
                kept.truncate(*count_max);
            }
        }
        stored
    }

    /// The sender of the next message, and the descriptors to store.
    #[expect(unsafe_code, reason = "a received descriptor is only a number")]
    fn receive(&self) -> nix::Result<(u32, Vec<OwnedFd>)> {
        let (mut text, mut pid, mut descriptors) = ([0; 1024], 0, Vec::new());
        let mut space = nix::cmsg_space!(UnixCredentials, [RawFd; DESCRIPTORS_PER_MESSAGE]);
        let (mut buffers, flags) = (
            [IoSliceMut::new(&mut text)],
            MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_CMSG_CLOEXEC,
        );
        for message in
            recvmsg::<()>(self.socket.as_raw_fd(), &mut buffers, Some(&mut space), flags)?.cmsgs()?
        {
            match message {
                ControlMessageOwned::ScmCredentials(sender) => pid = sender.pid().cast_unsigned(),
                ControlMessageOwned::ScmRights(numbers) => {
                    // SAFETY: the kernel has just opened them for this process.
                    descriptors.extend(
                        numbers
                            .into_iter()
                            .map(|number| unsafe { OwnedFd::from_raw_fd(number) }),
                    );
                }
                _ => {}
            }
        }
        if !text
            .split(|byte| matches!(byte, b'\n' | 0))
            .any(|line| line == b"FDSTORE=1")
        {
            descriptors.clear();
        }
        Ok((pid, descriptors))
    }
}

/// A command that gets the descriptors as systemd passes them. They are closed here when it is dropped.
#[expect(unsafe_code, reason = "pre_exec runs between fork and exec")]
pub fn command(program: &str, mut descriptors: Vec<OwnedFd>) -> Command {
    if descriptors.is_empty() {
        return Command::new(program);
    }
    // The process ID is known only after the fork.
    let mut command = Command::new("/bin/sh");
    command
        .args(["-c", r#"export LISTEN_PID=$$; exec "$0" "$@""#, program])
        .env("LISTEN_FDS", descriptors.len().to_string());
    // In this order, none is overwritten before it has moved.
    descriptors.sort_by_key(AsRawFd::as_raw_fd);
    // SAFETY: both calls are async-signal-safe, and the descriptors that they replace would close at exec.
    unsafe {
        command.pre_exec(move || {
            for (descriptor, number) in descriptors.iter().zip(FIRST_DESCRIPTOR..) {
                Errno::result(nix::libc::dup2(descriptor.as_raw_fd(), number))?;
                Errno::result(nix::libc::fcntl(number, nix::libc::F_SETFD, 0))?;
            }
            Ok(())
        });
    }
    command
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn notifications_do_not_block_while_the_supervisor_is_busy() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("notify.sock");
        let _store = Store::open(&socket).unwrap();
        let service = UnixDatagram::unbound().unwrap();
        service.set_write_timeout(Some(Duration::from_secs(30))).unwrap();
        for _ in 0..10_000 {
            assert_eq!(service.send_to(b"STOPPING=1", &socket).unwrap(), 10);
        }
    }
}
