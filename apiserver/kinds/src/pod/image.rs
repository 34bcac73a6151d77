//! The default pull policy of an image reference.

use std::sync::LazyLock;

use regex::Regex;

const NAME_BYTES_MAX: usize = 255;

/// `Always` for an image without tag and digest or tagged `latest`, else `IfNotPresent`.
pub fn default_pull_policy(image: &str) -> &'static str {
    if is_latest(image) {
        "Always"
    } else {
        "IfNotPresent"
    }
}

/// An invalid reference has no tag; a valid one without tag and digest means `latest`.
fn is_latest(image: &str) -> bool {
    static REFERENCE: LazyLock<Regex> = LazyLock::new(|| {
        let host = r"(?:[a-zA-Z0-9]+(?:(?:\.|-+)[a-zA-Z0-9]+)*|\[[a-fA-F0-9:]+\])(?::[0-9]+)?";
        let part = "[a-z0-9]+(?:(?:[._]|__|-+)[a-z0-9]+)*";
        Regex::new(&format!(
            "^(?:{host}/)?{part}(?:/{part})*(?::latest(?:@[a-z0-9]+:[a-f0-9]+)?)?$"
        ))
        .expect("a valid expression")
    });
    image
        .split('@')
        .next()
        .is_some_and(|name| name.len() <= NAME_BYTES_MAX)
        && REFERENCE.is_match(image)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pull_policies() {
        for (image, policy) in [
            ("nginx", "Always"),
            ("nginx:latest", "Always"),
            ("nginx:1.15", "IfNotPresent"),
            ("localhost:5000/nginx", "Always"),
            ("localhost:5000/nginx:1", "IfNotPresent"),
            ("nginx@sha256:0123", "IfNotPresent"),
            ("", "IfNotPresent"),
            ("Not A Name", "IfNotPresent"),
        ] {
            assert_eq!(default_pull_policy(image), policy, "{image}");
        }
    }
}
