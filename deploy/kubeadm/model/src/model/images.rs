//! Image names, and the offers through which nodes fetch an image archive from a control node.

use std::net::SocketAddr;

use anyhow::ensure;
use serde::{Deserialize, Serialize};

/// The ConfigMap that maps a control node's name to its current [`Offer`].
pub const CONFIG_MAP: &str = "keelson-image-offers";
/// Where a control node serves an archive while `kubeadm image import` runs.
pub const PORT: u16 = 10266;
/// The largest archive, before and after decompression.
pub const ARCHIVE_BYTES_MAX: u64 = 256 << 30;
const NAME_BYTES_MAX: usize = 512;

/// What to do with an archive.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Import {
    /// Replaces the name of the archive's only image.
    pub name: Option<String>,
    /// Also store it in the node's archive directory.
    pub keep: bool,
}

/// An archive that a control node is serving.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Offer {
    pub id: u32,
    pub server: SocketAddr,
    pub bytes: u64,
    /// Empty in offers of 0.3.
    #[serde(default)]
    pub sha256: String,
    pub nodes: Vec<String>,
    #[serde(flatten)]
    pub import: Import,
}

/// The name under which runtimes look an image up: `app` is `docker.io/library/app:latest`.
pub fn full_name(name: &str) -> anyhow::Result<String> {
    let (host, rest) = match name.split_once('/') {
        Some(("index.docker.io", rest)) => ("docker.io", rest),
        Some((host, rest)) if host.contains(['.', ':']) || host == "localhost" => (host, rest),
        _ => ("docker.io", name),
    };
    let (path, version) = rest.split_at(rest.find([':', '@']).unwrap_or(rest.len()));
    let consists = |text: &str, others: &str| {
        text.chars()
            .all(|c| c.is_ascii_alphanumeric() || others.contains(c))
    };
    let is_component = |part: &str| {
        let is_edge = |c: char| c.is_ascii_alphanumeric();
        consists(part, "._-") && part.starts_with(is_edge) && part.ends_with(is_edge)
    };
    ensure!(
        name.len() <= NAME_BYTES_MAX
            && consists(host, ".:-[]")
            && !host.starts_with(['.', '-'])
            && path.split('/').all(is_component)
            && !path.contains(|c: char| c.is_ascii_uppercase())
            && consists(version, ":@._-")
            && !version.ends_with([':', '@']),
        "{name:?} is not an image name such as registry.example/team/app:1, with a path in lower case"
    );
    let library = if host == "docker.io" && !path.contains('/') {
        "library/"
    } else {
        ""
    };
    let version = if version.is_empty() { ":latest" } else { version };
    Ok(format!("{host}/{library}{path}{version}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_completed_as_runtimes_do() {
        for (name, full) in [
            ("app", "docker.io/library/app:latest"),
            ("team/app:V1", "docker.io/team/app:V1"),
            ("index.docker.io/app:1", "docker.io/library/app:1"),
            ("localhost/app:1", "localhost/app:1"),
            ("host:5000/a/b", "host:5000/a/b:latest"),
            ("a.example/b@sha256:00", "a.example/b@sha256:00"),
        ] {
            assert_eq!(full_name(name).unwrap(), full);
        }
        for name in [
            "",
            "App",
            "a b",
            "../app",
            "a/../b",
            "a.example/",
            "app:",
            "a.b/c:1/x",
            "-x.y/z",
            "a\nb",
        ] {
            assert!(full_name(name).is_err(), "{name:?}");
        }
    }
}
