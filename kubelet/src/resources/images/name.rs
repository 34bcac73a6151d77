//! The names of containers' images.

use keelson_machinery::image::{self, Reference};

/// The text is not an image reference.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("couldn't parse image name {image:?}: {why}")]
pub(crate) struct Error {
    image: String,
    why: image::Error,
}

pub(crate) fn parse(image: &str) -> Result<Reference<'_>, Error> {
    Reference::parse(image).map_err(|why| Error {
        image: image.into(),
        why,
    })
}

/// The whole name of an image's repository: `docker.io/library/nginx` for `nginx:1`. An invalid name stays as it is.
pub fn repository(image: &str) -> String {
    Reference::parse(image).map_or_else(
        |_| image.to_owned(),
        |reference| reference.repository().to_owned(),
    )
}
