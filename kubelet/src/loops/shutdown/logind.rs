//! Delays and detects a shutdown through systemd-logind, using `systemd-inhibit` and `busctl`.

use crate::settings::limits;
use crate::system::program;
use std::process::Stdio;
use std::time::Duration;
use std::{fs, io};
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout};

const DROP_INS: &str = "/etc/systemd/logind.conf.d";
const SIGNAL: &str = "--match=type='signal',sender='org.freedesktop.login1',member='PrepareForShutdown'";
const TIMEOUT: Duration = Duration::from_secs(30);

/// Why shutdowns cannot be followed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0} exited")]
    Exited(&'static str),
    #[error(transparent)]
    Program(#[from] program::Error),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Reads a property, without the type that busctl prints before it.
async fn property(name: &str) -> Result<String, Error> {
    let args = [
        "get-property",
        "org.freedesktop.login1",
        "/org/freedesktop/login1",
        "org.freedesktop.login1.Manager",
        name,
    ];
    let printed = program::run("busctl", &args, TIMEOUT).await?;
    Ok(printed.rsplit(' ').next().unwrap_or_default().into())
}

pub(super) async fn is_shutting_down() -> Result<bool, Error> {
    Ok(property("PreparingForShutdown").await? == "true")
}

async fn delay_max() -> Result<Duration, Error> {
    Ok(Duration::from_micros(
        property("InhibitDelayMaxUSec").await?.parse().unwrap_or(0),
    ))
}

/// Raises `InhibitDelayMaxSec` to `wanted`. Returns the value in effect, which another drop-in may override.
pub(super) async fn allow_delay(wanted: Duration) -> Result<Duration, Error> {
    if delay_max().await? < wanted {
        fs::create_dir_all(DROP_INS)?;
        fs::write(
            format!("{DROP_INS}/99-kubelet.conf"),
            format!("[Login]\nInhibitDelayMaxSec={}\n", wanted.as_secs()),
        )?;
        program::run(
            "systemctl",
            &["kill", "--signal=HUP", "systemd-logind.service"],
            TIMEOUT,
        )
        .await?;
    }
    delay_max().await
}

/// Delays a shutdown until it is dropped or the kubelet dies: either closes the input of `cat`.
pub(super) struct Inhibitor {
    child: Child,
    _input: Option<ChildStdin>,
}

impl Inhibitor {
    pub(super) fn start() -> Result<Self, Error> {
        let args = [
            "--what=shutdown",
            "--mode=delay",
            "--who=kubelet",
            "--why=Stopping pods",
            "cat",
        ];
        let mut child = program::command("systemd-inhibit", &args)
            .stdin(Stdio::piped())
            .spawn()?;
        Ok(Inhibitor {
            _input: child.stdin.take(),
            child,
        })
    }

    /// Returns if the lock is refused or lost.
    pub(super) async fn lost(&mut self) -> Error {
        self.child
            .wait()
            .await
            .map_or_else(Error::Io, |_| Error::Exited("systemd-inhibit"))
    }
}

/// Follows logind's shutdown signal.
pub(super) struct Monitor {
    _child: Child,
    messages: Lines<BufReader<ChildStdout>>,
}

impl Monitor {
    pub(super) fn start() -> Result<Self, Error> {
        let args = ["--pdeathsig=KILL", "busctl", "monitor", "--json=short", SIGNAL];
        let mut child = program::command("setpriv", &args)
            .stdout(Stdio::piped())
            .spawn()?;
        let messages = BufReader::new(child.stdout.take().ok_or(Error::Exited("busctl"))?).lines();
        Ok(Monitor {
            _child: child,
            messages,
        })
    }

    /// Waits until a shutdown has begun, or until none is in progress.
    pub(super) async fn wait_for(&mut self, shutting_down: bool) -> Result<(), Error> {
        while is_shutting_down().await? != shutting_down {
            // A missed signal must not leave the node refusing pods after a shutdown was cancelled.
            if let Ok(line) = tokio::time::timeout(limits::RESYNC_PERIOD, self.messages.next_line()).await {
                line?.ok_or(Error::Exited("busctl"))?;
            }
        }
        Ok(())
    }
}
