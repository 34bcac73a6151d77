//! The client of a KMS v2 plugin.
//!
//! Writes use a seed that the plugin encrypted once for its current key ID. Reads call the plugin once per unknown seed.
//! A failure is remembered until the next successful status check, so a hanging plugin costs one timeout, not one per object.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use prost::Message;
use tokio::net::UnixStream;
use tokio::task::JoinSet;
use tonic::transport::{Channel, Endpoint};

use crate::Error;
use crate::cipher::random;
use crate::envelope::{self, SEED_BYTES};
use crate::proto::key_management_service_client::KeyManagementServiceClient;
use crate::proto::{DecryptRequest, EncryptRequest, EncryptedObject, SourceType, StatusRequest};

/// How long after the last successful status check writes continue, as upstream.
const WRITE_GRACE: Duration = Duration::from_secs(180);
/// Between status checks of a healthy plugin.
const STATUS_INTERVAL: Duration = Duration::from_secs(10);
/// Decrypted seeds that are cached. Each server start and key rotation adds one.
const SEEDS_MAX: usize = 16_384;

pub struct Kms {
    name: String,
    client: KeyManagementServiceClient<Channel>,
    timeout: Duration,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    writing: Option<WriteSeed>,
    /// By encoded header.
    seeds: HashMap<Vec<u8>, Result<Vec<u8>, Error>>,
    failure: Option<Error>,
}

#[derive(Clone)]
struct WriteSeed {
    header: EncryptedObject,
    seed: [u8; SEED_BYTES],
    confirmed: Instant,
}

impl Kms {
    /// Connects on first use.
    pub fn new(name: String, socket: String, timeout: Duration) -> Self {
        let connect = tower::service_fn(move |_| {
            let socket = socket.clone();
            async move { UnixStream::connect(socket).await.map(TokioIo::new) }
        });
        let channel = Endpoint::from_static("http://localhost").connect_with_connector_lazy(connect);
        Self {
            name,
            client: KeyManagementServiceClient::new(channel),
            timeout,
            state: Mutex::default(),
        }
    }

    pub fn health(&self) -> Result<(), Error> {
        let failure = self.state.lock().failure.clone();
        failure.map_or_else(|| self.write_seed().map(drop), Err)
    }

    /// Checks the plugin's status if that is due, and follows a change of its key ID.
    pub async fn check(&self) {
        if self
            .health()
            .and_then(|()| self.write_seed())
            .is_ok_and(|seed| seed.confirmed.elapsed() < STATUS_INTERVAL)
        {
            return;
        }
        let outcome = self.confirm_seed().await;
        let mut state = self.state.lock();
        match outcome {
            Ok(writing) => {
                state.seeds.retain(|_, seed| seed.is_ok());
                state
                    .seeds
                    .insert(writing.header.encode_to_vec(), Ok(writing.seed.to_vec()));
                state.writing = Some(writing);
                state.failure = None;
            }
            Err(error) => {
                if state.failure.is_none() {
                    tracing::error!(%error, "KMS status check failed");
                }
                state.failure = Some(error);
            }
        }
    }

    async fn confirm_seed(&self) -> Result<WriteSeed, Error> {
        let status = self
            .call(|mut client| async move { client.status(StatusRequest {}).await })
            .await?;
        if status.healthz != "ok" {
            return Err(self.error(format!("unhealthy: {}", status.healthz)));
        }
        if !matches!(status.version.as_str(), "v2" | "v2beta1") {
            return Err(self.error(format!("unsupported API version {:?}", status.version)));
        }
        let (current, confirmed) = (self.state.lock().writing.clone(), Instant::now());
        if let Some(current) = current.filter(|current| current.header.key_id == status.key_id) {
            return Ok(WriteSeed { confirmed, ..current });
        }
        let seed = random::<SEED_BYTES>()?;
        let request = EncryptRequest {
            plaintext: seed.to_vec(),
            uid: uuid::Uuid::new_v4().to_string(),
        };
        let response = self
            .call(|mut client| async move { client.encrypt(request).await })
            .await?;
        if response.key_id != status.key_id {
            return Err(self.error("Encrypt and Status returned different key IDs"));
        }
        let header = EncryptedObject {
            data: Vec::new(),
            key_id: response.key_id,
            source: response.ciphertext,
            annotations: response.annotations,
            source_type: SourceType::Seed.into(),
        };
        envelope::validate(&header)?;
        Ok(WriteSeed {
            header,
            seed,
            confirmed,
        })
    }

    fn write_seed(&self) -> Result<WriteSeed, Error> {
        let state = self.state.lock();
        let valid = state
            .writing
            .clone()
            .filter(|seed| seed.confirmed.elapsed() < WRITE_GRACE);
        valid.ok_or_else(|| {
            state
                .failure
                .clone()
                .unwrap_or_else(|| self.error("no successful status check yet"))
        })
    }

    pub fn encrypt(&self, path: &[u8], plain: &[u8]) -> Result<Vec<u8>, Error> {
        let writing = self.write_seed()?;
        envelope::seal(&writing.header, &writing.seed, path, plain)
    }

    /// The plaintext, and whether it was written under an earlier key.
    pub async fn decrypt(&self, path: &[u8], stored: &[u8]) -> Result<(Vec<u8>, bool), Error> {
        let (header, data) = envelope::parse(stored)?;
        let plain = envelope::open(&header, &self.source(&header).await?, path, &data)?;
        // An expired seed still names the current key, so that an unchanged write needs no plugin.
        let state = self.state.lock();
        let current = state.writing.as_ref().map(|seed| &seed.header.key_id);
        let is_current = header.source_type() == SourceType::Seed && current == Some(&header.key_id);
        Ok((plain, !is_current))
    }

    async fn source(&self, header: &EncryptedObject) -> Result<Vec<u8>, Error> {
        let id = header.encode_to_vec();
        {
            let state = self.state.lock();
            if let Some(known) = state.seeds.get(&id) {
                return known.clone();
            }
            if let Some(timeout @ Error::KmsTimeout { .. }) = &state.failure {
                return Err(timeout.clone());
            }
        }
        let request = DecryptRequest {
            ciphertext: header.source.clone(),
            uid: uuid::Uuid::new_v4().to_string(),
            key_id: header.key_id.clone(),
            annotations: header.annotations.clone(),
        };
        let source = self
            .call(|mut client| async move { client.decrypt(request).await })
            .await
            .map(|response| response.plaintext);
        let mut state = self.state.lock();
        if let Err(timeout @ Error::KmsTimeout { .. }) = &source {
            state.failure = Some(timeout.clone());
        }
        if state.seeds.len() >= SEEDS_MAX {
            state.seeds.clear();
        }
        state.seeds.insert(id, source.clone());
        source
    }

    /// The call has a task of its own. A caller that is polled late would otherwise cause a timeout, which all others share.
    async fn call<T: Send + 'static, F>(
        &self,
        call: impl FnOnce(KeyManagementServiceClient<Channel>) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = tonic::Result<tonic::Response<T>>> + Send + 'static,
    {
        let mut task = JoinSet::new();
        task.spawn(tokio::time::timeout(self.timeout, call(self.client.clone())));
        let Some(Ok(outcome)) = task.join_next().await else {
            return Err(self.error("the call was interrupted"));
        };
        match outcome {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => {
                let (code, message) = (status.code(), status.message());
                Err(self.error(format!("rpc error: code = {code:?} desc = {message}")))
            }
            Err(_) => Err(Error::KmsTimeout {
                name: self.name.clone(),
                timeout: self.timeout,
            }),
        }
    }

    fn error(&self, problem: impl Into<String>) -> Error {
        Error::Kms {
            name: self.name.clone(),
            problem: problem.into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn value_stays_current_after_the_seed_expires() {
        let kms = Kms::new("p".to_owned(), String::new(), Duration::from_secs(1));
        let seed = [7; SEED_BYTES];
        let header = EncryptedObject {
            key_id: "1".to_owned(),
            source: vec![1],
            source_type: SourceType::Seed.into(),
            ..EncryptedObject::default()
        };
        let stored = envelope::seal(&header, &seed, b"/path", b"plain").unwrap();
        let confirmed = Instant::now().checked_sub(WRITE_GRACE).unwrap();
        *kms.state.lock() = State {
            seeds: HashMap::from([(header.encode_to_vec(), Ok(seed.to_vec()))]),
            writing: Some(WriteSeed {
                header,
                seed,
                confirmed,
            }),
            failure: None,
        };
        assert!(kms.encrypt(b"/path", b"plain").is_err());
        assert_eq!(
            kms.decrypt(b"/path", &stored).await.unwrap(),
            (b"plain".to_vec(), false)
        );
    }
}
