//! Answers the HTTP, HTTPS, TCP and gRPC probes and hooks of all pods.
//!
//! The destination address names the life, and the port names the container and the handler.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use anyhow::{Context, Result, bail};
use futures::FutureExt;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tonic::Status;

use super::grpc;
use crate::journal::{Shared, pace};
use crate::life::{self, CONTAINERS, HANDLERS, Handler};

const HEAD_BYTES_MAX: usize = 1 << 16;
const PASS: &str = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok";
const FAIL: &str = "HTTP/1.1 500 Internal Server Error\r\nContent-Length: 4\r\n\r\nsick";
const TLS_SETUPS: [&str; 8] = [
    "h2",
    "plain",
    "expired",
    "ed25519",
    "p384",
    "p521",
    "tls12",
    "client-auth",
];

#[derive(Clone)]
struct Port {
    journal: Shared,
    tls: Arc<HashMap<&'static str, Arc<rustls::ServerConfig>>>,
    container: &'static str,
    handler: Handler,
}

pub async fn start(journal: &Shared) -> Result<()> {
    let setups = TLS_SETUPS.into_iter().map(|name| Ok((name, tls_setup(name)?)));
    let tls = Arc::new(setups.collect::<Result<HashMap<_, _>>>()?);
    for (position, container) in CONTAINERS.into_iter().enumerate() {
        for handler in HANDLERS {
            let listener = TcpListener::bind(("0.0.0.0", life::port(position, handler))).await?;
            let port = Port {
                journal: journal.clone(),
                tls: tls.clone(),
                container,
                handler,
            };
            tokio::spawn(async move {
                while let Ok((stream, _)) = listener.accept().await {
                    // A client that gives up shows in the pod's status and events.
                    tokio::spawn(port.clone().serve(stream));
                }
            });
        }
    }
    Ok(())
}

fn tls_setup(name: &str) -> Result<Arc<rustls::ServerConfig>> {
    let key = rcgen::KeyPair::generate_for(match name {
        "ed25519" => &rcgen::PKCS_ED25519,
        "p384" => &rcgen::PKCS_ECDSA_P384_SHA384,
        "p521" => &rcgen::PKCS_ECDSA_P521_SHA512,
        _ => &rcgen::PKCS_ECDSA_P256_SHA256,
    })?;
    let mut parameters = rcgen::CertificateParams::new(["elsewhere.test".to_owned()])?;
    if name == "expired" {
        parameters.not_after = rcgen::date_time_ymd(2001, 1, 1);
    }
    let certificate = parameters.self_signed(&key)?.der().clone();
    let private = rustls::pki_types::PrivateKeyDer::Pkcs8(key.serialize_der().into());
    let signer = keelson_base::tls::provider()
        .key_provider
        .load_private_key(private)?;
    let builder = rustls::ServerConfig::builder_with_provider(keelson_base::tls::provider());
    let builder = match name {
        "tls12" => builder.with_protocol_versions(&[&rustls::version::TLS12])?,
        _ => builder.with_safe_default_protocol_versions()?,
    };
    let builder = if name == "client-auth" {
        let mut roots = rustls::RootCertStore::empty();
        roots.add(certificate.clone())?;
        let verifier = rustls::server::WebPkiClientVerifier::builder_with_provider(
            roots.into(),
            keelson_base::tls::provider(),
        );
        builder.with_client_cert_verifier(verifier.allow_unauthenticated().build()?)
    } else {
        builder.with_no_client_auth()
    };
    let resolver = SingleCertAndKey::from(CertifiedKey::new(vec![certificate], signer));
    let mut config = builder.with_cert_resolver(Arc::new(resolver));
    config
        .alpn_protocols
        .extend((name == "h2").then(|| b"h2".to_vec()));
    Ok(Arc::new(config))
}

impl Port {
    async fn serve(self, mut stream: TcpStream) -> Result<()> {
        let IpAddr::V4(address) = stream.local_addr()?.ip() else {
            bail!("not IPv4")
        };
        let number = (address.to_bits() as u16).wrapping_sub(1);
        let life = self
            .journal
            .lock()
            .lives
            .get(&number)
            .context("no such life")?
            .life
            .clone();
        let mut start = [0; 3];
        match (stream.peek(&mut start).await.unwrap_or(0), &start, &life.tls) {
            // Any other probe that leaves a connection empty was cancelled.
            (0, ..)
                if !life
                    .features
                    .contains(&format!("other-readiness {}", self.container)) => {}
            (0, ..) => {
                self.note(number, "connection without a request".into());
            }
            (_, b"PRI", _) => {
                grpc::serve(stream, move |call| {
                    self.clone().health(number, call).map(grpc::respond)
                })
                .await;
            }
            (_, [0x16, ..], None) => {
                let _ = stream.read(&mut [0; 8192]).await?;
                stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await?;
            }
            (_, [0x16, ..], Some(setup)) => {
                let start = tokio_rustls::LazyConfigAcceptor::new(Default::default(), stream).await?;
                let hello = start.client_hello();
                let protocols: Vec<_> = hello
                    .alpn()
                    .into_iter()
                    .flatten()
                    .map(String::from_utf8_lossy)
                    .collect();
                let prefix = format!("TLS {:?} {protocols:?} ", hello.server_name());
                let setup = self.tls.get(setup.as_str()).context("no such TLS setup")?;
                let stream = start.into_stream(setup.clone()).await?;
                match stream.get_ref().1.alpn_protocol() {
                    Some(_) => self.http2(number, &prefix, stream).await?,
                    None => self.http(&life, prefix, stream).await?,
                }
            }
            _ => self.http(&life, String::new(), stream).await?,
        }
        Ok(())
    }

    fn note(&self, number: u16, request: String) -> bool {
        self.journal
            .lock()
            .note_handler(number, self.container, self.handler, request)
    }

    async fn http(
        &self,
        life: &life::Life,
        prefix: String,
        mut stream: impl AsyncRead + AsyncWrite + Unpin,
    ) -> Result<()> {
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") && head.len() < HEAD_BYTES_MAX {
            if stream.read_buf(&mut head).await? == 0 {
                bail!("the probe was cancelled");
            }
        }
        let reply = life.behaviour(self.container).replies.remove(&self.handler);
        let requests = if reply.as_ref().is_some_and(|it| it.contains("Location: /")) {
            5
        } else {
            1
        };
        pace(&self.journal, life.number, self.container, self.handler, requests).await;
        let passes = self.note(life.number, format!("{prefix}{}", head.escape_ascii()));
        let reply = match &reply {
            _ if !passes => FAIL.to_owned(),
            Some(reply) if !head.starts_with(b"GET /moved") => life::padded(reply),
            _ => PASS.to_owned(),
        };
        stream.write_all(reply.as_bytes()).await?;
        Ok(stream.shutdown().await?)
    }

    /// Headers are sorted by name, because upstream takes them from a Go map.
    async fn http2(
        &self,
        number: u16,
        prefix: &str,
        stream: impl AsyncRead + AsyncWrite + Unpin,
    ) -> Result<()> {
        let service = hyper::service::service_fn(|request: http::Request<hyper::body::Incoming>| {
            let mut headers = Vec::from_iter(request.headers());
            headers.sort_by_key(|(name, _)| name.as_str());
            let (port, seen) = (
                self.clone(),
                format!("{prefix}{} {} {headers:?}", request.method(), request.uri()),
            );
            async move {
                pace(&port.journal, number, port.container, port.handler, 1).await;
                let code = if port.note(number, seen) { 200 } else { 500 };
                http::Response::builder().status(code).body(String::new())
            }
        });
        let server = hyper::server::conn::http2::Builder::new(hyper_util::rt::TokioExecutor::new());
        Ok(server
            .serve_connection(hyper_util::rt::TokioIo::new(stream), service)
            .await?)
    }

    /// The name of the service chooses the answer.
    async fn health(self, number: u16, call: grpc::Call) -> grpc::Answer {
        pace(&self.journal, number, self.container, self.handler, 1).await;
        let service: String = call.decode()?;
        let agent = call.user_agent.split(' ').next().unwrap_or_default();
        let passes = self.note(number, format!("{} {service:?} from {agent}", call.path));
        match service.as_str() {
            "unimplemented" => Err(Status::unimplemented("no health service")),
            "missing" => Err(Status::not_found("unknown service")),
            "unknown" => grpc::encode(0),
            _ => grpc::encode(if passes { 1 } else { 2 }),
        }
    }
}
