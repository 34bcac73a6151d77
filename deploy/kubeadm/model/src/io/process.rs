//! Running other programs.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, ensure};

/// Runs a command and returns its standard output; the error carries its standard error.
pub fn output(command: &mut Command) -> anyhow::Result<String> {
    let program = command.get_program().display().to_string();
    output_of(&program, command)
}

/// As [`output`], for a command that starts `program` through another one.
pub fn output_of(program: &str, command: &mut Command) -> anyhow::Result<String> {
    let output = command
        .env_remove("NOTIFY_SOCKET")
        .env_remove(keelson_base::fatal::FILE_VARIABLE)
        .output()
        .with_context(|| format!("run {program}"))?;
    ensure!(
        output.status.success(),
        "{program} failed ({}): {}",
        output.status,
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Looks a program up in `PATH` and the system directories.
pub fn find(program: &str) -> Option<PathBuf> {
    let path = std::env::var("PATH").unwrap_or_default();
    let mut candidates = path
        .split(':')
        .chain(["/usr/sbin", "/sbin"])
        .map(|dir| PathBuf::from(dir).join(program));
    candidates.find(|file| file.is_absolute() && file.is_file())
}

/// A command that is stopped with its children after `limit`. Its exit code is then 124, unless it had to be killed.
pub fn limited(program: &std::path::Path, limit: std::time::Duration) -> Command {
    let mut command = Command::new("timeout");
    command
        .arg("--kill-after=10")
        .arg(limit.as_secs().max(1).to_string())
        .arg(program);
    command
}
