//! Resolves names outside the cluster: from the cache, the configured hosts, or an upstream resolver.

use std::collections::{HashMap, HashSet};
use std::io::{Error, ErrorKind, Result};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::{RData, Record};
use parking_lot::Mutex;

use crate::cache::{Cache, Kind};
use crate::config::Config;
use crate::exchange::{exchange, with_id};
use crate::joined::Joined;
use crate::limits::{RESOLVER_PENALTY, TTL};
use crate::metrics::CacheMetrics;
use crate::resolver_file::ResolverFile;
use crate::shares::Shares;

/// A configuration with what was learned under it. Queries in flight keep the old one, so they cannot fill the new cache.
#[derive(Default)]
struct Generation {
    config: Config,
    cache: Mutex<Cache>,
    open: Joined,
    /// When each unresponsive resolver last failed or was probed.
    failed: Mutex<HashMap<SocketAddr, Instant>>,
}

impl Generation {
    /// Moves failed resolvers to the end. Once per `RESOLVER_PENALTY`, one query probes each in its usual position.
    fn order(&self, resolvers: &mut [SocketAddr], now: Instant) {
        let mut failed = self.failed.lock();
        resolvers.sort_by_cached_key(|resolver| match failed.get_mut(resolver) {
            Some(since) if now.duration_since(*since) >= RESOLVER_PENALTY => {
                *since = now;
                false
            }
            found => found.is_some(),
        });
    }
}

/// Resolves external names.
pub struct Forwarder {
    file: ResolverFile,
    /// Our own addresses; forwarding to them would loop.
    own: HashSet<IpAddr>,
    shares: Shares,
    generation: Mutex<Arc<Generation>>,
    pub(crate) metrics: CacheMetrics,
}

impl Forwarder {
    /// Reads `path` (a resolv.conf) when first asked, and follows its changes.
    pub fn new(path: PathBuf, own: HashSet<IpAddr>) -> Self {
        Self {
            file: ResolverFile::new(path),
            own,
            generation: Mutex::default(),
            shares: Shares::default(),
            metrics: CacheMetrics::default(),
        }
    }

    /// Replaces the configuration and empties the cache.
    pub fn configure(&self, config: Config) {
        *self.generation.lock() = Arc::new(Generation {
            config,
            ..Generation::default()
        });
        self.measure_cache();
    }

    fn measure_cache(&self) {
        let generation = self.generation.lock().clone();
        let cache = generation.cache.lock();
        self.metrics.set_entries(|kind| cache.count(kind));
    }

    /// Resolves an encoded query and returns the encoded response.
    pub async fn ask(&self, query: &[u8], by_tcp: bool) -> Result<Vec<u8>> {
        self.ask_for(Ipv4Addr::UNSPECIFIED.into(), query, by_tcp).await
    }

    /// Like [`Self::ask`], within the share of `client`.
    pub(crate) async fn ask_for(&self, client: IpAddr, query: &[u8], by_tcp: bool) -> Result<Vec<u8>> {
        let generation = self.generation.lock().clone();
        let cached = generation.cache.lock().get(query, Instant::now());
        self.metrics.count_lookup(cached.as_deref().map(Kind::of));
        if let Some(response) = cached {
            return Ok(response);
        }
        let request = Message::from_vec(query).map_err(Error::other)?;
        let question = request.queries.first().ok_or(ErrorKind::InvalidInput)?;
        if let Some(records) = generation.config.host(question.name()) {
            return respond(&request, question, records);
        }
        let Some(_permit) = self.shares.try_acquire(client.to_canonical()) else {
            return Err(Error::new(
                ErrorKind::QuotaExceeded,
                "too many queries are being forwarded",
            ));
        };
        let exchange = self.ask_resolvers(&generation, &request, query, by_tcp);
        let response = generation
            .open
            .run((by_tcp, query[2..].to_vec()), exchange)
            .await?;
        Ok(with_id(&response, request.metadata.id))
    }

    async fn ask_resolvers(
        &self,
        generation: &Generation,
        request: &Message,
        query: &[u8],
        by_tcp: bool,
    ) -> Result<Vec<u8>> {
        let question = request.queries.first().ok_or(ErrorKind::InvalidInput)?;
        let configured = generation.config.resolvers(question.name());
        let mut resolvers =
            configured.map_or_else(|| self.file.resolvers(&self.own, Instant::now()), <[_]>::to_vec);
        resolvers.retain(|resolver| resolver.port() != 53 || !self.own.contains(&resolver.ip()));
        generation.order(&mut resolvers, Instant::now());
        let mut last = Error::new(ErrorKind::NotFound, "no upstream resolver is configured");
        for resolver in resolvers {
            match exchange(resolver, request, query, by_tcp).await {
                Ok(response) => {
                    generation.failed.lock().remove(&resolver);
                    generation.cache.lock().insert(query, &response, Instant::now());
                    self.measure_cache();
                    return Ok(response);
                }
                Err(error) => last = error,
            }
            if generation
                .failed
                .lock()
                .insert(resolver, Instant::now())
                .is_none()
            {
                tracing::warn!(%resolver, error = %last, "upstream resolver failed");
            }
        }
        Err(last)
    }
}

/// Responds with those of `records` that have the requested type.
fn respond(request: &Message, question: &Query, records: &[RData]) -> Result<Vec<u8>> {
    let mut response = crate::reply::to(request, ResponseCode::NoError);
    let matching = records
        .iter()
        .filter(|data| data.record_type() == question.query_type());
    response.add_answers(matching.map(|data| Record::from_rdata(question.name().clone(), TTL, data.clone())));
    response.to_vec().map_err(Error::other)
}

#[cfg(test)]
mod tests {
    use tokio::net::UdpSocket;

    use super::*;

    /// A resolver on loopback that counts its queries, and responds with `answer` if there is one.
    async fn resolver(answer: Option<[u8; 4]>) -> (SocketAddr, Arc<Mutex<usize>>) {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let queries = Arc::new(Mutex::new(0));
        let handle = (socket.local_addr().unwrap(), queries.clone());
        tokio::spawn(async move {
            let mut buffer = [0; 512];
            while let Ok((length, client)) = socket.recv_from(&mut buffer).await {
                *queries.lock() += 1;
                let Some(ip) = answer else { continue };
                let request = Message::from_vec(&buffer[..length]).unwrap();
                let response = respond(&request, &request.queries[0], &[IpAddr::from(ip).into()]);
                socket.send_to(&response.unwrap(), client).await.unwrap();
            }
        });
        handle
    }

    fn configured(data: &[(&str, &str)]) -> Forwarder {
        let forwarder = Forwarder::new("/nonexistent".into(), HashSet::new());
        let data = data.iter().map(|(key, text)| (key.to_string(), text.to_string()));
        forwarder.configure(Config::parse(&data.collect()).unwrap());
        forwarder
    }

    async fn look_up(forwarder: &Forwarder, name: &str, kind: &str) -> String {
        let mut query = Message::query();
        query.add_query(Query::query(
            hickory_proto::rr::Name::from_ascii(name).unwrap(),
            kind.parse().unwrap(),
        ));
        let response = forwarder.ask(&query.to_vec().unwrap(), false).await.unwrap();
        Message::from_vec(&response)
            .unwrap()
            .answers
            .iter()
            .map(|record| record.data.to_string())
            .collect()
    }

    #[tokio::test]
    async fn hosts_come_first_and_then_the_longest_stub_domain() {
        let ((one, _), (two, _)) = (
            resolver(Some([192, 0, 2, 1])).await,
            resolver(Some([192, 0, 2, 2])).await,
        );
        let forwarder = configured(&[
            ("upstreamNameservers", &format!("['{one}']")),
            (
                "stubDomains",
                &format!(r#"{{"corp.test": ["{two}"], "lab.corp.test.": ["{one}"]}}"#),
            ),
            (
                "hosts",
                "\u{feff}# hosts\r\n192.0.2.9\tdb.corp.test # primary\r\n",
            ),
        ]);
        for (name, kind, expected) in [
            ("notcorp.test.", "A", "192.0.2.1"),
            ("a.CORP.test.", "A", "192.0.2.2"),
            ("a.lab.corp.test.", "A", "192.0.2.1"),
            ("DB.corp.test.", "A", "192.0.2.9"),
            ("db.corp.test.", "AAAA", ""),
            ("9.2.0.192.in-addr.arpa.", "PTR", "db.corp.test."),
        ] {
            assert_eq!(look_up(&forwarder, name, kind).await, expected, "{name}");
        }
    }

    #[tokio::test]
    async fn caches_responses_and_avoids_a_dead_resolver_until_its_next_probe() {
        let ((dead, lost), (live, answered)) = (resolver(None).await, resolver(Some([192, 0, 2, 1])).await);
        let forwarder = configured(&[("upstreamNameservers", &format!("['{dead}', '{live}']"))]);
        for name in ["a.test.", "b.test.", "a.test."] {
            assert_eq!(look_up(&forwarder, name, "A").await, "192.0.2.1");
        }
        assert_eq!((*lost.lock(), *answered.lock()), (1, 2));
        for expected in [[dead, live], [live, dead]] {
            let mut resolvers = [dead, live];
            forwarder
                .generation
                .lock()
                .order(&mut resolvers, Instant::now() + RESOLVER_PENALTY);
            assert_eq!(resolvers, expected);
        }
    }

    fn query(name: &str) -> Message {
        let mut query = Message::query();
        query.add_query(Query::query(name.parse().unwrap(), "A".parse().unwrap()));
        query
    }

    fn answer(request: &Message, host: u8) -> Vec<u8> {
        respond(
            request,
            &request.queries[0],
            &[IpAddr::from([192, 0, 2, host]).into()],
        )
        .unwrap()
    }

    async fn with_silent_resolver() -> (Forwarder, UdpSocket) {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let servers = format!("['{}']", socket.local_addr().unwrap());
        (configured(&[("upstreamNameservers", &servers)]), socket)
    }

    /// CVE-2023-28452.
    #[tokio::test]
    async fn waits_for_a_well_formed_response_to_its_question() {
        let (forwarder, socket) = with_silent_resolver().await;
        let resolve = async {
            let mut buffer = [0; 512];
            let (length, client) = socket.recv_from(&mut buffer).await.unwrap();
            let request = Message::from_vec(&buffer[..length]).unwrap();
            let changed = |change: fn(&mut Message)| {
                let mut other = request.clone();
                change(&mut other);
                answer(&other, 66)
            };
            let whole = answer(&request, 66);
            for reply in [
                [&buffer[..2], &[0xff; 12]].concat(),
                buffer[..length].to_vec(),
                whole[..whole.len() - 1].to_vec(),
                changed(|other| other.queries = query("b.test.").queries),
                changed(|other| _ = other.queries[0].set_query_type("AAAA".parse().unwrap())),
                changed(|other| other.queries.extend(query("b.test.").queries)),
                answer(&request, 1),
            ] {
                socket.send_to(&reply, client).await.unwrap();
            }
        };
        assert_eq!(
            tokio::join!(look_up(&forwarder, "a.test.", "A"), resolve).0,
            "192.0.2.1"
        );
    }

    /// CVE-2023-30464.
    #[tokio::test]
    async fn joins_equal_queries() {
        let (resolver, received) = resolver(Some([192, 0, 2, 1])).await;
        let forwarder = configured(&[("upstreamNameservers", &format!("['{resolver}']"))]);
        let ask = async |request: Message| {
            let response = forwarder.ask(&request.to_vec().unwrap(), false).await.unwrap();
            assert_eq!(response, answer(&request, 1));
        };
        futures::future::join_all((0..50).map(|_| ask(query("a.test.")))).await;
        assert_eq!(*received.lock(), 1);
    }
}
