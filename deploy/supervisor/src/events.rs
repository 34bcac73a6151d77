//! The supervisor's events: signals and restart timers.

use std::os::fd::AsFd;
use std::time::Duration;

use anyhow::Context;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};

/// Signals arrive as data, so no handler runs at a bad moment.
pub struct Events {
    signals: SignalFd,
}

/// Why `wait` returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    ChildEnded,
    Reload,
    Stop,
    /// The time was up.
    Nothing,
}

impl Events {
    /// Blocks the signals, also in threads that start later.
    pub fn new() -> anyhow::Result<Self> {
        let mask: SigSet = [Signal::SIGCHLD, Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP]
            .into_iter()
            .collect();
        mask.thread_block().context("block signals")?;
        let signals = SignalFd::with_flags(&mask, SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC)
            .context("create a signal descriptor")?;

        Ok(Self { signals })
    }

    /// Waits for the next event, at most `limit`.
    pub fn wait(&self, limit: Option<Duration>) -> anyhow::Result<Event> {
        let timeout = limit.map_or(PollTimeout::NONE, |limit| {
            PollTimeout::try_from(limit + Duration::from_millis(1)).unwrap_or(PollTimeout::MAX)
        });
        let mut polled = [PollFd::new(self.signals.as_fd(), PollFlags::POLLIN)];
        match poll(&mut polled, timeout) {
            Ok(_) | Err(nix::errno::Errno::EINTR) => {}
            Err(error) => return Err(error).context("wait for signals"),
        }
        let Some(signal) = self.signals.read_signal().context("read a signal")? else {
            return Ok(Event::Nothing);
        };
        let number = i32::try_from(signal.ssi_signo).unwrap_or(0);
        Ok(match Signal::try_from(number) {
            Ok(Signal::SIGCHLD) => Event::ChildEnded,
            Ok(Signal::SIGHUP) => Event::Reload,
            Ok(Signal::SIGTERM | Signal::SIGINT) => Event::Stop,
            _ => Event::Nothing,
        })
    }
}
