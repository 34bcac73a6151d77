//! Re-executes the process with the same PID, arguments and environment.
//!
//! The startup sequence recovers a storage engine that no longer accepts writes. Re-executing needs no supervisor.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Returns only on failure. The kernel closes open files and sockets.
pub fn reexec() -> io::Error {
    let mut arguments = std::env::args_os();
    let name = arguments.next().unwrap_or_default();
    Command::new(program()).arg0(name).args(arguments).exec()
}

/// The running executable, even if its file has been replaced. The original path is preferred because it gives the
/// process its name.
fn program() -> PathBuf {
    let running = PathBuf::from("/proc/self/exe");
    let file = |path: &Path| {
        let found = std::fs::metadata(path).ok()?;
        Some((found.dev(), found.ino()))
    };
    match std::fs::read_link(&running) {
        Ok(path) if file(&path).is_some() && file(&path) == file(&running) => path,
        _ => running,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_program_is_found_under_its_own_name() {
        assert_eq!(program(), std::env::current_exe().unwrap());
    }
}
