//! Runs `nft`, `conntrack` and `iptables` with a timeout.

use std::process::Stdio;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::process::Command;

use crate::Error;

/// Long enough for the first nftables transaction of a very large cluster.
const TIMEOUT: Duration = Duration::from_secs(600);

/// Runs a program with `input` on its standard input and returns its standard output.
pub async fn run(program: &str, args: &[&str], input: &str) -> Result<String, Error> {
    let failed = |source| Error::Spawn {
        program: program.to_owned(),
        source,
    };
    let mut command = Command::new(program);
    command.args(args).kill_on_drop(true).stdin(Stdio::piped());
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(failed)?;
    let stdin = child.stdin.take();
    let write = async {
        if let Some(mut stdin) = stdin {
            // If the program exits early, its standard error has the reason.
            _ = stdin.write_all(input.as_bytes()).await;
        }
    };
    let finished =
        tokio::time::timeout(TIMEOUT, futures::future::join(write, child.wait_with_output())).await;
    let output = finished
        .map_err(|elapsed| failed(elapsed.into()))?
        .1
        .map_err(failed)?;
    if !output.status.success() {
        return Err(Error::Failed {
            command: format!("{program} {}", args.join(" ")),
            stderr: String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        });
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
