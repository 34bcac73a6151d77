//! The default pull policy of an image reference.

use keelson_machinery::image::Reference;

/// `Always` for an image without tag and digest or tagged `latest`, else `IfNotPresent`.
pub fn default_pull_policy(image: &str) -> &'static str {
    if Reference::parse(image).is_ok_and(|reference| reference.is_latest()) {
        "Always"
    } else {
        "IfNotPresent"
    }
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
            ("nginx:latest@sha256:0123", "IfNotPresent"),
            ("", "IfNotPresent"),
            ("Not A Name", "IfNotPresent"),
        ] {
            assert_eq!(default_pull_policy(image), policy, "{image}");
        }
    }
}
