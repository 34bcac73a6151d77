//! A gRPC proxy to the test's store that holds back the pages of one prefix and passes everything else.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bytes::Bytes;
use http_body_util::{BodyExt, Either, Full};
use hyper::body::Incoming;
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper::server::conn::http2::Builder;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use keelson_proto::etcd::etcdserverpb::RangeRequest;
use prost::Message;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;

use super::server::eventually;
use crate::cluster::Store;

type Body = Either<Incoming, Full<Bytes>>;
type Error = Box<dyn std::error::Error + Send + Sync>;

pub struct PageGate {
    pub url: String,
    prefix: &'static str,
    pages: Semaphore,
    requested: AtomicUsize,
    /// Fails the reads of single keys below the prefix.
    pub fails_gets: AtomicBool,
}

impl PageGate {
    pub async fn start(store: &Store, prefix: &'static str) -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let gate = Arc::new(Self {
            url: format!("http://{}", listener.local_addr().unwrap()),
            prefix,
            pages: Semaphore::new(0),
            requested: AtomicUsize::new(0),
            fails_gets: AtomicBool::new(false),
        });
        let (shared, target) = (gate.clone(), store.url.trim_start_matches("http://").to_owned());
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(shared.clone().serve(client, target.clone()));
            }
        });
        gate
    }

    pub fn pass(&self, pages: usize) {
        self.pages.add_permits(pages);
    }

    pub async fn wait_requested(&self, pages: usize) {
        eventually("a page is requested", async || {
            self.requested.load(Ordering::SeqCst) >= pages
        })
        .await;
    }

    async fn serve(self: Arc<Self>, client: TcpStream, target: String) -> Result<(), Error> {
        let store = TcpStream::connect(target).await?;
        client.set_nodelay(true)?;
        store.set_nodelay(true)?;
        let (sender, connection) = handshake(TokioExecutor::new(), TokioIo::new(store)).await?;
        tokio::spawn(connection);
        let service = service_fn(|request| self.clone().forward(request, sender.clone()));
        Ok(Builder::new(TokioExecutor::new())
            .serve_connection(TokioIo::new(client), service)
            .await?)
    }

    async fn forward(
        self: Arc<Self>,
        request: http::Request<Incoming>,
        mut store: SendRequest<Body>,
    ) -> Result<http::Response<Incoming>, Error> {
        let (head, body) = request.into_parts();
        let body = match head.uri.path() {
            "/etcdserverpb.KV/Range" => {
                let framed = body.collect().await?.to_bytes();
                self.admit(RangeRequest::decode(&framed[5..])?).await?;
                Either::Right(Full::new(framed))
            }
            _ => Either::Left(body),
        };
        Ok(store.send_request(http::Request::from_parts(head, body)).await?)
    }

    async fn admit(&self, range: RangeRequest) -> Result<(), Error> {
        let prefix = self.prefix.as_bytes();
        let is_inside = range.key.starts_with(prefix);
        if range.range_end.is_empty() {
            return match is_inside && self.fails_gets.load(Ordering::SeqCst) {
                true => Err("the read fails".into()),
                false => Ok(()),
            };
        }
        if is_inside || (&range.key[..] < prefix && prefix < &range.range_end[..]) {
            self.requested.fetch_add(1, Ordering::SeqCst);
            self.pages.acquire().await?.forget();
        }
        Ok(())
    }
}
