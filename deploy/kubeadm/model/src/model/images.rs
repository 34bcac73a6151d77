//! Image names, and the offers through which nodes fetch an image archive from a control node.

use std::net::SocketAddr;

use anyhow::Context;
use keelson_machinery::image::Reference;
use serde::{Deserialize, Serialize};

/// The ConfigMap that maps a control node's name to its current [`Offer`].
pub const CONFIG_MAP: &str = "keelson-image-offers";
/// Where a control node serves an archive while `kubeadm image import` runs.
pub const PORT: u16 = 10266;
/// The largest archive, before and after decompression.
pub const ARCHIVE_BYTES_MAX: u64 = 256 << 30;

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
    let reference = Reference::parse(name).with_context(|| {
        format!(
            "{name:?} is not an image name such as registry.example/team/app:1, with a path in lower case"
        )
    })?;
    Ok(reference.full_name())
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
            ("Registry/app:1", "Registry/app:1"),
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
            "a.example/b@sha256:00",
            "a.b/c:1/x",
            "-x.y/z",
            "a\nb",
        ] {
            assert!(full_name(name).is_err(), "{name:?}");
        }
    }
}
