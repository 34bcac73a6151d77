//! The optional features of the container runtime.
//!
//! A runtime silently ignores request fields it does not know, so the kubelet checks support before it uses them.

use keelson_proto::cri::v1::{RuntimeHandler, RuntimeHandlerFeatures, VersionResponse};

/// What the runtime last reported.
#[derive(Clone, Debug, Default)]
pub struct Features {
    pub supplemental_groups_policy: bool,
    pub image_volumes: bool,
    pub handlers: Vec<RuntimeHandler>,
}

impl Features {
    /// The features of a runtime handler; the empty name is the default handler.
    pub fn handler(&self, name: &str) -> RuntimeHandlerFeatures {
        self.handlers
            .iter()
            .find(|handler| handler.name == name)
            .and_then(|handler| handler.features)
            .unwrap_or_default()
    }
}

/// CRI has no feature flag for image volumes, so the runtime's version decides.
pub fn has_image_volumes(runtime: &VersionResponse) -> bool {
    let parts = runtime.runtime_version.trim_start_matches('v').split('.');
    let version: Vec<u32> = parts.map_while(|part| part.parse().ok()).collect();
    match (runtime.runtime_name.as_str(), version.as_slice()) {
        ("containerd", &[major, minor, ..]) => (major, minor) >= (2, 1),
        ("cri-o", &[major, minor, ..]) => (major, minor) >= (1, 31),
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn image_volumes_need_containerd_2_1() {
        let supported = ["1.6.20~ds1", "v2.0.5", "v2.1.0-rc.1", "2.10.0"].map(|version| {
            has_image_volumes(&VersionResponse {
                runtime_name: "containerd".into(),
                runtime_version: version.into(),
                ..Default::default()
            })
        });
        assert_eq!(supported, [false, false, true, true]);
    }
}
