//! Ends the record of a pull with a pod's credentials, also if the pull is cancelled.
//!
//! While that record exists, no image of the repository counts as preloaded.

use super::access::Access;
use crate::resources::cri::Cri;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// How long the runtime may still store the image of a cancelled pull.
const SETTLE: Duration = Duration::from_secs(5);

/// A pull in progress.
pub(crate) struct Intent(Option<Pull>);

struct Pull {
    cri: Cri,
    access: Arc<Access>,
    repository: String,
    image: String,
}

impl Intent {
    pub(crate) fn begin(cri: &Cri, access: &Arc<Access>, repository: &str, image: &str) -> io::Result<Self> {
        access.begin_pull(repository)?;
        Ok(Self(Some(Pull {
            cri: cri.clone(),
            access: access.clone(),
            repository: repository.into(),
            image: image.into(),
        })))
    }

    /// Call this once the pull has failed or its image is recorded.
    pub(crate) fn end(mut self) -> io::Result<()> {
        self.0
            .take()
            .map_or(Ok(()), |pull| pull.access.end_pull(&pull.repository))
    }
}

impl Drop for Intent {
    fn drop(&mut self) {
        if let Some((pull, runtime)) = self.0.take().zip(tokio::runtime::Handle::try_current().ok()) {
            runtime.spawn(async move {
                tokio::time::sleep(SETTLE).await;
                if let Err(status) = pull.abandon().await {
                    tracing::warn!(
                        image = pull.image,
                        error = status.message(),
                        "cannot end the record of a cancelled pull"
                    );
                }
            });
        }
    }
}

impl Pull {
    /// An image that has arrived after all gets a record without proofs, so every pod must pull it itself.
    async fn abandon(&self) -> Result<(), tonic::Status> {
        if let Some(found) = self.cri.image_status(&self.image).await? {
            self.access.record(&found.id, &[])?;
        }
        Ok(self.access.end_pull(&self.repository)?)
    }
}
