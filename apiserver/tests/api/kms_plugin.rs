//! A KMS v2 plugin on a Unix socket that can rotate its key and hang.

use std::path::Path;

use keelson_encryption::proto::key_management_service_server::{
    KeyManagementService, KeyManagementServiceServer,
};
use keelson_encryption::proto::{
    DecryptRequest, DecryptResponse, EncryptRequest, EncryptResponse, StatusRequest, StatusResponse,
};
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio_stream::wrappers::UnixListenerStream;
use tonic::{Request, Response, Result};

const ANNOTATION: &str = "version.example.com";

#[derive(Clone)]
pub struct Plugin {
    /// `None`: every call hangs.
    pub key: watch::Sender<Option<u8>>,
    /// Its entry in an EncryptionConfiguration.
    pub provider: Value,
}

impl Plugin {
    pub fn start(dir: &Path) -> Self {
        let socket = dir.join("kms.sock");
        let endpoint = format!("unix://{}", socket.display());
        let plugin = Self {
            key: watch::Sender::new(Some(1)),
            provider: json!({"kms": {"apiVersion": "v2", "name": "test", "endpoint": endpoint, "timeout": "2s"}}),
        };
        let incoming = UnixListenerStream::new(tokio::net::UnixListener::bind(socket).unwrap());
        tokio::spawn(
            tonic::transport::Server::builder()
                .add_service(KeyManagementServiceServer::new(plugin.clone()))
                .serve_with_incoming(incoming),
        );
        plugin
    }

    async fn key(&self) -> u8 {
        self.key
            .subscribe()
            .wait_for(Option::is_some)
            .await
            .unwrap()
            .unwrap()
    }
}

fn xor(data: &[u8], key: u8) -> Vec<u8> {
    data.iter().map(|byte| byte ^ key).collect()
}

#[tonic::async_trait]
impl KeyManagementService for Plugin {
    async fn status(&self, _: Request<StatusRequest>) -> Result<Response<StatusResponse>> {
        Ok(Response::new(StatusResponse {
            version: "v2".to_owned(),
            healthz: "ok".to_owned(),
            key_id: self.key().await.to_string(),
        }))
    }

    async fn encrypt(&self, request: Request<EncryptRequest>) -> Result<Response<EncryptResponse>> {
        let key = self.key().await;
        Ok(Response::new(EncryptResponse {
            ciphertext: xor(&request.get_ref().plaintext, key),
            key_id: key.to_string(),
            annotations: [(ANNOTATION.to_owned(), vec![key])].into(),
        }))
    }

    async fn decrypt(&self, request: Request<DecryptRequest>) -> Result<Response<DecryptResponse>> {
        self.key().await;
        let request = request.into_inner();
        let key = request.key_id.parse().unwrap();
        assert_eq!(request.annotations[ANNOTATION], [key]);
        Ok(Response::new(DecryptResponse {
            plaintext: xor(&request.ciphertext, key),
        }))
    }
}
