//! The optional features of the container runtime.
//!
//! A runtime silently ignores request fields it does not know, so the kubelet checks support before it uses them.

use keelson_proto::cri::v1::{RuntimeHandler, RuntimeHandlerFeatures, VersionResponse};

/// What the runtime last reported.
#[derive(Clone, Debug, Default)]
pub struct Features {
    pub supplemental_groups_policy: bool,
    pub image_volumes: bool,
    pub image_volume_sub_paths: bool,
    /// Why the runtime cannot set up pod networking.
    pub network_problem: Option<String>,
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
    !is_before(runtime, "containerd", (2, 1)) && !is_before(runtime, "cri-o", (1, 31))
}

/// Earlier versions mount the image's root instead.
pub fn has_image_volume_sub_paths(runtime: &VersionResponse) -> bool {
    !is_before(runtime, "containerd", (2, 2)) && !is_before(runtime, "cri-o", (1, 33))
}

/// containerd 1.7 gives each CRI event to only one subscriber, which may be crictl or a kubelet that has exited.
pub(crate) fn has_reliable_cri_events(runtime: &VersionResponse) -> bool {
    !is_before(runtime, "containerd", (2, 0))
}

fn is_before(runtime: &VersionResponse, name: &str, release: (u32, u32)) -> bool {
    let parts = runtime.runtime_version.trim_start_matches('v').split('.');
    let mut numbers = parts.map_while(|part| part.parse::<u32>().ok());
    runtime.runtime_name == name
        && numbers
            .next()
            .zip(numbers.next())
            .is_some_and(|version| version < release)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn image_volumes_need_containerd_2_1_and_sub_paths_2_2() {
        let supported = ["1.6.20~ds1", "v2.0.5", "v2.1.0-rc.1", "2.10.0"].map(|version| {
            let runtime = VersionResponse {
                runtime_name: "containerd".into(),
                runtime_version: version.into(),
                ..Default::default()
            };
            (has_image_volumes(&runtime), has_image_volume_sub_paths(&runtime))
        });
        assert_eq!(
            supported,
            [(false, false), (false, false), (true, false), (true, true)]
        );
    }

    #[test]
    fn cri_events_are_unreliable_before_containerd_2() {
        for (name, version, is_reliable) in [
            ("containerd", "v1.7.24", false),
            ("containerd", "2.0.0", true),
            ("cri-o", "1.33.0", true),
        ] {
            let runtime = VersionResponse {
                runtime_name: name.into(),
                runtime_version: version.into(),
                ..VersionResponse::default()
            };
            assert_eq!(has_reliable_cri_events(&runtime), is_reliable, "{name} {version}");
        }
    }
}
