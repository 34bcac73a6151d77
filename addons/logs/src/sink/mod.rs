//! Sends batches. The protocol modules encode them and interpret responses; `transport` does the I/O.

mod address;
mod elasticsearch;
mod loki;
mod syslog;
mod transport;

use http::StatusCode;

use self::transport::Transport;
use crate::config::{Config, ConfigError, Protocol};
use crate::limits::SEND_TIMEOUT;
use crate::record::{Origin, Record};

/// A failure after which the batch is sent again.
#[derive(Debug, thiserror::Error)]
pub enum SendError {
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error(transparent)]
    Http(#[from] hyper::Error),
    #[error("timed out")]
    Timeout,
    /// Without the body, which can quote log lines.
    #[error("the sink responded with {0}")]
    Status(StatusCode),
    #[error("the response is not from a bulk API")]
    NotBulk,
    #[error("the index does not accept documents: {0}")]
    Index(String),
}

/// Lines that the sink will never accept.
#[derive(Debug, PartialEq)]
pub struct Rejection {
    pub lines: usize,
    pub reason: String,
}

pub struct Sink {
    config: Config,
    transport: Transport,
    node: String,
}

impl Sink {
    pub fn new(config: Config, node: String, client: Option<kube::Client>) -> Result<Self, ConfigError> {
        Ok(Self {
            transport: Transport::new(&config, client)?,
            config,
            node,
        })
    }

    pub fn excludes(&self, record: &Record) -> bool {
        matches!(&*record.origin, Origin::Container(of) if self.config.excluded_namespaces.contains(&of.namespace))
    }

    /// Sends as many of the first records as fit a request, and returns their number.
    pub async fn send(&self, mut records: &[Record]) -> Result<(usize, Option<Rejection>), SendError> {
        loop {
            let outcome = tokio::time::timeout(SEND_TIMEOUT, self.send_all(records)).await;
            match outcome.unwrap_or(Err(SendError::Timeout)) {
                Err(SendError::Status(status @ StatusCode::PAYLOAD_TOO_LARGE)) => match records.len() {
                    ..=1 => {
                        return Ok((
                            1,
                            Some(Rejection {
                                lines: 1,
                                reason: status.to_string(),
                            }),
                        ));
                    }
                    count => records = &records[..count / 2],
                },
                Err(error) => {
                    self.transport.address.forget();
                    return Err(error);
                }
                Ok(rejection) => return Ok((records.len(), rejection)),
            }
        }
    }

    async fn send_all(&self, records: &[Record]) -> Result<Option<Rejection>, SendError> {
        let Self {
            config,
            transport,
            node,
        } = self;
        match &config.protocol {
            Protocol::Elasticsearch { index } => {
                let body = elasticsearch::encode(records, node, index);
                let (status, body) = transport.post(config, "application/x-ndjson", body).await?;
                elasticsearch::outcome(status, &body, records.len())
            }
            Protocol::Loki => {
                let (status, body) = transport
                    .post(config, "application/json", loki::encode(records, node))
                    .await?;
                loki::outcome(status, &body, records.len())
            }
            Protocol::Syslog => {
                let messages = records.iter().map(|record| syslog::encode(record, node));
                match config.url.scheme() {
                    "udp" => transport.send_datagrams(messages).await?,
                    _ => {
                        transport
                            .send_stream(&messages.map(syslog::frame).collect::<String>())
                            .await?
                    }
                }
                Ok(None)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use http_body_util::{BodyExt, Empty};
    use hyper::body::Incoming;
    use hyper_util::rt::TokioIo;
    use tokio::net::{TcpListener, UdpSocket};

    use super::*;
    use crate::config::tests::parse;
    use crate::limits::DATAGRAM_BYTES_MAX;
    use crate::record::tests::record;

    fn sink(settings: &str, secret: &str) -> Sink {
        Sink::new(parse(settings, secret).unwrap(), "one".into(), None).unwrap()
    }

    async fn accept_small_pushes(
        request: http::Request<Incoming>,
    ) -> http::Result<http::Response<Empty<Bytes>>> {
        assert_eq!(request.uri(), "/loki/api/v1/push");
        assert_eq!(request.headers()["authorization"], "Basic YTpi");
        assert_eq!(request.headers()["x-scope-orgid"], "team");
        let bytes = request.into_body().collect().await.unwrap().to_bytes().len();
        http::Response::builder()
            .status(if bytes > 1000 { 413 } else { 204 })
            .body(Empty::new())
    }

    #[tokio::test]
    async fn oversized_line_is_rejected_alone() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let settings = format!(
            "sink=loki tenant=team url=http://{}",
            listener.local_addr().unwrap()
        );
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let service = hyper::service::service_fn(accept_small_pushes);
                tokio::spawn(
                    hyper::server::conn::http1::Builder::new()
                        .serve_connection(TokioIo::new(stream), service),
                );
            }
        });
        let sink = sink(&settings, "username=a password=b\n");
        let records = ["a", "b", &"c".repeat(1000), "d"].map(record);
        assert_eq!(sink.send(&records).await.unwrap(), (2, None));
        assert!(matches!(sink.send(&records[2..]).await.unwrap(), (1, Some(_))));
        assert_eq!(sink.send(&records[3..]).await.unwrap(), (1, None));
    }

    #[tokio::test]
    async fn syslog_batch_fails_if_the_receiver_exits_without_reading() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let sink = sink(
            &format!("sink=syslog url=tcp://{}", listener.local_addr().unwrap()),
            "",
        );
        tokio::spawn(async move { listener.accept().await.unwrap().0.peek(&mut [0]).await });
        assert!(matches!(sink.send(&[record("a")]).await, Err(SendError::Io(_))));
    }

    #[tokio::test]
    async fn datagrams_are_unframed_and_truncated() {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let sink = sink(
            &format!("sink=syslog url=udp://{}", socket.local_addr().unwrap()),
            "",
        );
        sink.send(&[record(&"x".repeat(70_000))]).await.unwrap();
        let mut datagram = vec![0; 70_000];
        assert_eq!(socket.recv(&mut datagram).await.unwrap(), DATAGRAM_BYTES_MAX);
        assert!(datagram.starts_with(b"<14>1 "));
    }
}
