//! Upstream's programs, which supply expected values. They are downloaded on first use.

use std::io;
use std::path::PathBuf;
use std::process::Command;

/// The path of an upstream program, such as `kube-apiserver`, `kubectl`, `helm` or `etcd`. `etcd-old` is etcd 3.4.
///
/// # Panics
/// The program cannot be installed.
pub fn program(name: &str) -> PathBuf {
    let (package, file) = match name {
        "etcd-old" => (name, "etcd"),
        _ if name.starts_with("etcd") => ("etcd", name),
        _ => ("kubernetes", name),
    };
    fetch(package)
        .unwrap_or_else(|error| panic!("cannot install {name}: {error}"))
        .join(file)
}

/// Runs `fetch.sh`, and returns the directory that it filled.
pub(crate) fn fetch(package: &str) -> io::Result<PathBuf> {
    let script = crate::repository().join("tests/harness/reference/fetch.sh");
    let output = Command::new(script).arg(package).output()?;
    if !output.status.success() {
        return Err(io::Error::other(String::from_utf8_lossy(&output.stderr)));
    }
    Ok(PathBuf::from(String::from_utf8_lossy(&output.stdout).trim()))
}
