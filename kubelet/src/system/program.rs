//! Runs the host's programs with a timeout. Arguments may be secret, so errors never contain them.

use std::io;
use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;

/// Why a program did not succeed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot run {0}: {1}")]
    Spawn(String, io::Error),
    #[error("{0} timed out after {1:?}")]
    TimedOut(String, Duration),
    #[error("{program} failed with exit status {code}: {output}")]
    Failed {
        program: String,
        code: i32,
        output: String,
    },
}

/// A command whose process is killed when it is dropped.
pub fn command(program: &str, args: &[&str]) -> Command {
    let mut command = Command::new(program);
    command
        .args(args)
        .env_remove("NOTIFY_SOCKET")
        .stdin(Stdio::null())
        .kill_on_drop(true);
    command
}

/// Returns the standard output of a successful run.
pub async fn run(program: &str, args: &[&str], timeout: Duration) -> Result<String, Error> {
    let output = tokio::time::timeout(timeout, command(program, args).output())
        .await
        .map_err(|_| Error::TimedOut(program.into(), timeout))?
        .map_err(|error| Error::Spawn(program.into(), error))?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    if output.status.success() {
        return Ok(text(&output.stdout));
    }
    Err(Error::Failed {
        program: program.into(),
        code: output.status.code().unwrap_or(-1),
        output: text(&[output.stderr, output.stdout].concat()),
    })
}
