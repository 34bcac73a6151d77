//! Upstream's programs, which supply expected values. They are downloaded on first use.

use std::path::{Path, PathBuf};
use std::process::Command;

/// The path of an upstream program, such as `kube-apiserver`, `kubectl`, `helm` or `etcd`.
///
/// # Panics
/// The program cannot be installed.
pub fn program(name: &str) -> PathBuf {
    let package = if name.starts_with("etcd") {
        "etcd"
    } else {
        "kubernetes"
    };
    let script = crate::repository().join("tests/harness/reference/fetch.sh");
    let output = Command::new(script).arg(package).output().expect("run fetch.sh");
    assert!(
        output.status.success(),
        "cannot install {name}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    Path::new(String::from_utf8_lossy(&output.stdout).trim()).join(name)
}
