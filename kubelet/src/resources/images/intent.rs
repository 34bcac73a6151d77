//! Ends the record of a pull with a pod's credentials, also if the pull is cancelled or the kubelet restarts.
//!
//! While that record exists, no image of the repository counts as preloaded.

use super::access::Access;
use super::name;
use crate::resources::cri::Cri;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// How long the runtime may still store the image of a cancelled pull.
const SETTLE: Duration = Duration::from_secs(5);
/// The pause after a failure to end the record.
const RETRY: Duration = Duration::from_secs(60);

/// A pull in progress.
pub(crate) struct Intent(Option<Pull>);

struct Pull {
    cri: Cri,
    access: Arc<Access>,
    image: String,
}

impl Intent {
    pub(crate) fn begin(cri: &Cri, access: &Arc<Access>, image: &str) -> io::Result<Self> {
        access.begin_pull(image)?;
        Ok(Self::new(cri, access, image.into()))
    }

    fn new(cri: &Cri, access: &Arc<Access>, image: String) -> Self {
        Self(Some(Pull {
            cri: cri.clone(),
            access: access.clone(),
            image,
        }))
    }

    /// Treats the pulls of an earlier process as cancelled. Call this before the first pull.
    pub(crate) fn cancel_interrupted(cri: &Cri, access: &Arc<Access>) {
        for image in access.unfinished() {
            drop(Self::new(cri, access, image));
        }
    }

    /// Call this once the pull has failed or its image is recorded.
    pub(crate) fn end(mut self) -> io::Result<()> {
        self.0
            .take()
            .map_or(Ok(()), |pull| pull.access.end_pull(&pull.image))
    }
}

impl Drop for Intent {
    fn drop(&mut self) {
        if let Some((pull, runtime)) = self.0.take().zip(tokio::runtime::Handle::try_current().ok()) {
            runtime.spawn(pull.abandon());
        }
    }
}

impl Pull {
    async fn abandon(self) {
        tokio::time::sleep(SETTLE).await;
        while let Err(status) = self.record_arrival().await {
            tracing::warn!(
                image = self.image,
                error = status.message(),
                "cannot check a cancelled pull; retrying"
            );
            tokio::time::sleep(RETRY).await;
        }
        if let Err(error) = self.access.end_pull(&self.image) {
            tracing::warn!(image = self.image, %error, "cannot write the end of a cancelled pull");
        }
    }

    /// An image that has arrived after all gets a record without proofs, so every pod must pull it itself.
    async fn record_arrival(&self) -> Result<(), tonic::Status> {
        if !name::parse(&self.image).is_ok_and(|parsed| parsed.with_default_tag() == self.image) {
            return self.record_repository().await;
        }
        if let Some(found) = self.cri.image_status(&self.image).await? {
            self.access.record(&found.id, &[])?;
        }
        Ok(())
    }

    /// Releases before 0.6.0 noted only the repository, so any of its images without a record may be the pulled one.
    async fn record_repository(&self) -> Result<(), tonic::Status> {
        let repository = name::repository(&self.image);
        for found in self.cri.list_images().await? {
            let mut names = found.repo_tags.iter().chain(&found.repo_digests);
            if names.any(|own| name::repository(own) == repository) && !self.access.has_record(&found.id) {
                self.access.record(&found.id, &[])?;
                tracing::warn!(
                    repository,
                    id = found.id,
                    "an image may stem from an unfinished private pull of an earlier release; each pod must pull it"
                );
            }
        }
        Ok(())
    }
}
