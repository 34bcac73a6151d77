//! The files of volumes, from when each owned a copy of its bytes.

use crate::resources::volumes::payload as current;
use crate::rules::budget::Budget;

pub mod atomic_writer {
    use super::payload::Payload;
    pub use crate::resources::volumes::atomic_writer::Owner;
    use std::{io, path::Path};

    #[deprecated(since = "0.6.0")]
    pub fn write(dir: &Path, payload: &Payload, owner: Owner, now: jiff::Timestamp) -> io::Result<bool> {
        let files = payload.clone().into_iter().map(|(path, file)| {
            (
                path,
                super::current::File {
                    data: file.data.into(),
                    mode: file.mode,
                    uid: file.uid,
                },
            )
        });
        crate::resources::volumes::atomic_writer::write(dir, &files.collect(), owner, now)
    }
}

pub mod payload {
    use super::{Budget, current};
    pub use crate::resources::volumes::payload::Select;
    use k8s_openapi::api::core::v1::{ConfigMap, DownwardAPIVolumeFile, Pod, Secret};
    use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
    use std::collections::BTreeMap;
    use std::sync::Arc;

    /// One file.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct File {
        pub data: Vec<u8>,
        pub mode: u32,
        /// The owning user, if not the volume's.
        pub uid: Option<u32>,
    }

    /// Files by path relative to the volume.
    pub type Payload = BTreeMap<String, File>;

    fn owned(file: current::File) -> File {
        File {
            data: file.data.into(),
            mode: file.mode,
            uid: file.uid,
        }
    }

    fn unbounded(
        make: impl FnOnce(&Budget) -> Result<current::Payload, current::Error>,
    ) -> Result<Payload, String> {
        let files = make(&Budget::new("the files", usize::MAX)).map_err(|error| error.to_string())?;
        Ok(files
            .into_iter()
            .map(|(path, file)| (path, owned(file)))
            .collect())
    }

    #[deprecated(since = "0.4.0")]
    pub fn config_map(map: &ConfigMap, select: Select<'_>) -> Result<Payload, String> {
        unbounded(|budget| current::of_object(&Arc::new(map.clone()), select, budget))
    }

    #[deprecated(since = "0.4.0")]
    pub fn secret(secret: &Secret, select: Select<'_>) -> Result<Payload, String> {
        unbounded(|budget| current::of_object(&Arc::new(secret.clone()), select, budget))
    }

    #[deprecated(since = "0.4.0")]
    pub fn downward(
        pod: &Pod,
        items: &[DownwardAPIVolumeFile],
        default_mode: u32,
        addresses: (&[String], &[String]),
        allocatable: &BTreeMap<String, Quantity>,
    ) -> Result<Payload, String> {
        let containers = crate::rules::runtime::env::Containers::of(pod);
        let computed = &mut current::Computed::new();
        unbounded(|budget| {
            current::downward(
                &containers,
                items,
                default_mode,
                addresses,
                allocatable,
                computed,
                budget,
            )
        })
    }

    #[deprecated(since = "0.4.0")]
    pub fn clean(path: &str) -> Result<String, String> {
        current::clean(path).map_err(|error| error.to_string())
    }

    #[deprecated(since = "0.6.0")]
    pub fn token(pod: &Pod, token: String, default_mode: u32) -> File {
        owned(current::Privacy::of(pod).file(token.into(), default_mode))
    }
}
