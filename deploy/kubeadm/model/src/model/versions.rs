//! Kubernetes versions in configuration files, and the version of a cluster whose nodes differ.
//!
//! `kubernetesVersion` is not a setting: the installed release decides what a node runs. In `kubeadm-config` it states
//! the oldest minor version among the nodes, because kubeadm 0.3 and earlier refuse a ConfigMap with a later one.

use keelson_base::version::{FIRST_MINOR, KUBERNETES, MINOR};

#[derive(Debug, thiserror::Error)]
#[error("{0}: this kubeadm supports v1.{FIRST_MINOR} to v1.{MINOR} only, and installs {KUBERNETES}")]
pub struct Unsupported(String);

/// The minor version in text such as `v1.36.2` or `1.37`.
fn minor(version: &str) -> Option<u32> {
    let rest = version.trim_start_matches('v').strip_prefix("1.")?;
    rest.split('.').next()?.parse().ok()
}

/// The minor version that an operator asks for. Labels such as `stable` or `latest-1` mean this build's.
pub fn requested(text: &str) -> Result<u32, Unsupported> {
    let number = text
        .trim_start_matches("stable")
        .trim_start_matches("latest")
        .trim_start_matches(['-', 'v']);
    if matches!(number, "" | "1") {
        return Ok(MINOR);
    }
    minor(number)
        .filter(|minor| (FIRST_MINOR..=MINOR).contains(minor))
        .ok_or_else(|| Unsupported(text.to_owned()))
}

/// The warning for a request that this build accepts, but fulfils with a later version.
pub(crate) fn warning(text: &str) -> Option<String> {
    requested(text)
        .is_ok_and(|minor| minor < MINOR)
        .then(|| format!("Kubernetes version {text} has no effect: this release installs {KUBERNETES}"))
}

/// The oldest minor version among the versions that nodes report, and at most this build's. Programs other than
/// Keelson's do not count, since no kubeadm of ours runs beside them.
pub fn oldest<'a>(reported: impl IntoIterator<Item = &'a str>) -> u32 {
    reported
        .into_iter()
        .filter(|version| version.contains("+keelson"))
        .filter_map(minor)
        .fold(MINOR, u32::min)
        .max(FIRST_MINOR)
}

/// A minor version as `kubernetesVersion` spells it.
pub fn spelled(minor: u32) -> String {
    format!("v1.{minor}.0")
}

#[cfg(test)]
mod tests {
    use keelson_base::version::FULL;

    use super::*;

    #[test]
    fn accepts_released_versions_and_warns_about_earlier_ones() {
        for text in [KUBERNETES, "stable", "latest-1", &format!("stable-1.{MINOR}")] {
            assert_eq!((requested(text).unwrap(), warning(text)), (MINOR, None), "{text}");
        }
        for text in ["v1.36.0", "1.36", "stable-1.36", "v1.36.2-rc.1"] {
            assert_eq!(requested(text).unwrap(), 36, "{text}");
            assert!(warning(text).unwrap().contains(KUBERNETES), "{text}");
        }
        for text in ["v1.35.9", "v2.36.0", "1.360", "x", &spelled(MINOR + 1)] {
            assert!(requested(text).is_err(), "{text}");
        }
    }

    #[test]
    fn cluster_has_the_version_of_its_oldest_keelson_node() {
        assert_eq!(oldest([]), MINOR);
        assert_eq!(oldest([FULL, "v1.34.3", ""]), MINOR);
        assert_eq!(oldest([FULL, "v1.36.0+keelson.0.3.0"]), 36);
        // A node can report anything, and no release must find a version that it refuses.
        assert_eq!(oldest(["v1.2.0+keelson"]), FIRST_MINOR);
        assert_eq!(oldest(["v1.99.0+keelson"]), MINOR);
    }
}
