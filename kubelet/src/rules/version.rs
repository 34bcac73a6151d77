//! Compares resource versions.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

/// An object's resourceVersion as a number: within one kind they are decimal and grow (KEP-5504). An object that has none
/// is older than all others, one whose version is no number newer.
pub fn of(metadata: &ObjectMeta) -> u64 {
    let text = metadata.resource_version.as_deref().unwrap_or("0");
    text.parse().unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_compared_as_numbers() {
        let version = |text: Option<&str>| {
            of(&ObjectMeta {
                resource_version: text.map(str::to_owned),
                ..ObjectMeta::default()
            })
        };
        assert!(version(Some("9")) < version(Some("10")));
        assert!(version(None) < version(Some("1")) && version(Some("x")) > version(Some("10")));
    }
}
