//! The UDP and TCP listeners, and query handling.
//!
//! Messages are hickory-proto's. hickory-server is not used because its listener cannot limit TCP connections.

use std::io::Result;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Instant;

use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::{DNSClass, Name, Record, RecordType};
use ipnet::IpNet;
use keelson_base::Shutdown;
use keelson_base::listener::{self, Connection, Policy};
use keelson_base::metrics::Registry;
use parking_lot::{Mutex, RwLock};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::time::timeout;

use crate::answer::{Answer, Resolver};
use crate::clients::{Hosts, Refusals};
use crate::exchange::decode;
use crate::forward::Forwarder;
use crate::limits::{CONNECTIONS_MAX, IDLE, UDP_MAX};
use crate::metrics::{QueryMetrics, Served};
use crate::zone::Zone;
use crate::{reply, wire};

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Outcome {
    proto: &'static str,
    rcode: String,
}

/// What all questions share.
pub struct Server {
    /// Guards the zone; held for one answer or one change.
    pub zone: Arc<RwLock<Zone>>,
    pub domain: Name,
    pub forwarder: Forwarder,
    /// Clients that are answered, besides `hosts`. Others are refused, so that nobody outside uses us against
    /// a third party.
    pub clients: Vec<IpNet>,
    pub serial: AtomicU32,
    pub(crate) hosts: Mutex<Hosts>,
    refusals: Mutex<Refusals>,
    outcomes: Family<Outcome, Counter>,
    metrics: QueryMetrics,
}

impl Server {
    /// A server of a zone.
    pub fn new(
        zone: Arc<RwLock<Zone>>,
        domain: Name,
        forwarder: Forwarder,
        clients: Vec<IpNet>,
        registry: &Registry,
    ) -> Self {
        let outcomes = Family::default();
        let help = "Counter of response status codes";
        registry.register("coredns_dns_responses", help, Family::clone(&outcomes));
        forwarder.metrics.register(registry);
        Self {
            zone,
            domain,
            forwarder,
            clients,
            serial: AtomicU32::new(1),
            hosts: Mutex::default(),
            refusals: Mutex::default(),
            outcomes,
            metrics: QueryMetrics::new(registry),
        }
    }

    /// The answer to a packet; `None` for what is no question at all.
    pub async fn respond(&self, packet: &[u8], client: IpAddr, by_tcp: bool) -> Option<Vec<u8>> {
        let began = Instant::now();
        let request = Message::from_vec(packet).ok();
        let response = self.resolve(packet, request.as_ref(), client, by_tcp).await?;
        self.metrics.observe(&Served {
            request: request.as_ref(),
            client,
            by_tcp,
            request_bytes: packet.len(),
            response_bytes: response.len(),
            duration: began.elapsed(),
        });
        Some(response)
    }

    async fn resolve(
        &self,
        packet: &[u8],
        request: Option<&Message>,
        client: IpAddr,
        by_tcp: bool,
    ) -> Option<Vec<u8>> {
        let id = u16::from_be_bytes([*packet.first()?, *packet.get(1)?]);
        let Some(request) = request else {
            let error = Message::error_msg(id, OpCode::Query, ResponseCode::FormErr);
            return self.encode(error, UDP_MAX.into(), by_tcp);
        };
        if request.metadata.message_type != MessageType::Query {
            return None;
        }
        let limit = if by_tcp {
            usize::from(u16::MAX)
        } else {
            request.max_payload().min(UDP_MAX).into()
        };
        let response = match self.question(request, client) {
            Err(code) => reply::to(request, code),
            Ok(question) => match self.answer(question) {
                Answer::Records {
                    code,
                    answers,
                    authorities,
                    additionals,
                } => {
                    let mut response = reply::to(request, code);
                    response.metadata.authoritative = true;
                    response.insert_answers(rotated(answers, id));
                    response.insert_authorities(authorities);
                    response.insert_additionals(additionals);
                    response
                }
                Answer::Forward => match self.forwarder.ask_for(client, packet, by_tcp).await {
                    Ok(answer) if answer.len() <= limit => {
                        self.count(by_tcp, ResponseCode::from_low(answer[3] & 0x0f));
                        return Some(answer);
                    }
                    Ok(answer) => Message::from_vec(&answer)
                        .unwrap_or_else(|_| reply::to(request, ResponseCode::from_low(answer[3] & 0x0f)))
                        .truncate(),
                    Err(error) => self.failed(request, &error),
                },
                Answer::ForwardAlias { answers, target } => {
                    let question = Query::query(target, question.query_type());
                    let followed = self.follow(request, answers, question, client, by_tcp).await;
                    followed.unwrap_or_else(|error| self.failed(request, &error))
                }
            },
        };
        self.encode(response, limit, by_tcp)
    }

    fn question<'a>(
        &self,
        request: &'a Message,
        client: IpAddr,
    ) -> std::result::Result<&'a Query, ResponseCode> {
        if !self.admits(client.to_canonical()) {
            return Err(ResponseCode::Refused);
        }
        if request.metadata.op_code != OpCode::Query {
            return Err(ResponseCode::NotImp);
        }
        match request.queries.as_slice() {
            [question] if question.query_class() == DNSClass::IN => Ok(question),
            [_] => Err(ResponseCode::Refused),
            _ => Err(ResponseCode::FormErr),
        }
    }

    fn admits(&self, client: IpAddr) -> bool {
        if self.clients.iter().any(|net| net.contains(&client)) {
            return true;
        }
        let now = Instant::now();
        let list_own = || {
            Some(
                keelson_base::host::addresses()
                    .ok()?
                    .iter()
                    .map(|own| own.ip)
                    .collect(),
            )
        };
        if self.hosts.lock().contains(client, now, list_own) {
            return true;
        }
        let due = self.refusals.lock().count(now);
        if let Some(queries) = due {
            tracing::warn!(latest_client = %client, queries, "refused queries from outside --allow-from");
        }
        false
    }

    fn answer(&self, question: &Query) -> Answer {
        let zone = self.zone.read();
        let serial = self.serial.load(Ordering::Relaxed);
        Resolver {
            zone: &zone,
            domain: &self.domain,
            serial,
        }
        .answer(question.name(), question.query_type())
    }

    /// Asks the resolvers about the outside name that `aliases` lead to. The response has their failure and TC bit, so
    /// that the client can tell a failure or a partial answer from a name without addresses.
    async fn follow(
        &self,
        request: &Message,
        aliases: Vec<Record>,
        question: Query,
        client: IpAddr,
        by_tcp: bool,
    ) -> Result<Message> {
        let mut query = Message::query();
        query.metadata.recursion_desired = true;
        query.metadata.checking_disabled = request.metadata.checking_disabled;
        query.add_query(question);
        // A client without EDNS could not receive a larger answer by UDP.
        if request.edns.is_some() {
            let mut edns = Edns::new();
            edns.set_max_payload(UDP_MAX);
            query.set_edns(edns);
        }
        let packet = query.to_vec().map_err(std::io::Error::other)?;
        let found = decode(&self.forwarder.ask_for(client, &packet, by_tcp).await?, &query)?;
        let code = match found.metadata.response_code {
            // As in CoreDNS, the Service's name exists even if its target does not.
            ResponseCode::NXDomain => ResponseCode::NoError,
            code => code,
        };
        let mut response = reply::to(request, code);
        response.metadata.truncation = found.metadata.truncation;
        response.add_answers(aliases.into_iter().chain(found.answers));
        response.insert_authorities(found.authorities);
        Ok(response)
    }

    fn failed(&self, request: &Message, error: &std::io::Error) -> Message {
        tracing::debug!(%error, "cannot forward a query");
        reply::to(request, ResponseCode::ServFail)
    }

    fn encode(&self, message: Message, limit: usize, by_tcp: bool) -> Option<Vec<u8>> {
        self.count(by_tcp, message.metadata.response_code);
        let bytes = wire::encode(&message)?;
        if bytes.len() <= limit {
            Some(bytes)
        } else {
            message.truncate().to_vec().ok()
        }
    }

    fn count(&self, by_tcp: bool, code: ResponseCode) {
        let proto = if by_tcp { "tcp" } else { "udp" };
        self.outcomes
            .get_or_create(&Outcome {
                proto,
                rcode: format!("{code:?}").to_uppercase(),
            })
            .inc();
    }
}

/// Clients that take the first address are spread over all of them.
fn rotated(mut answers: Vec<Record>, id: u16) -> Vec<Record> {
    let address = |r: &Record| matches!(r.record_type(), RecordType::A | RecordType::AAAA);
    if answers.len() > 1 && answers.iter().all(address) {
        let by = usize::from(id) % answers.len();
        answers.rotate_left(by);
    }
    answers
}

/// Serves UDP until shutdown.
pub async fn udp(server: Arc<Server>, socket: UdpSocket, shutdown: Shutdown) {
    let socket = Arc::new(socket);
    let mut buffer = vec![0; 4096];
    loop {
        let received = tokio::select! {
            received = socket.recv_from(&mut buffer) => received,
            () = shutdown.wait() => return,
        };
        // An error here is an earlier answer's that could not be delivered.
        let Ok((length, client)) = received else { continue };
        let (server, socket, packet) = (server.clone(), socket.clone(), buffer[..length].to_vec());
        // Answers of our own are ready at once; what is forwarded is bounded by the forwarder.
        tokio::spawn(async move {
            if let Some(answer) = server.respond(&packet, client.ip(), false).await {
                _ = socket.send_to(&answer, client).await;
            }
        });
    }
}

/// Serves TCP until shutdown.
pub async fn tcp(server: Arc<Server>, listener: TcpListener, shutdown: Shutdown) {
    // Connections are never marked as busy. The pods of a node share one IPv6 /64 and so count as one source, and one
    // of them must not be able to have the others refused.
    let serve = |stream, admitted: Connection| {
        let server = server.clone();
        async move {
            if let Err(error) = connection(&server, stream, admitted.peer().ip()).await {
                tracing::trace!(%error, "TCP connection closed");
            }
        }
    };
    listener::accept(listener, Policy::new(CONNECTIONS_MAX), shutdown, serve).await;
}

async fn connection(server: &Server, mut stream: TcpStream, client: IpAddr) -> Result<()> {
    loop {
        let length = timeout(IDLE, stream.read_u16()).await??;
        let mut packet = vec![0; length.into()];
        timeout(IDLE, stream.read_exact(&mut packet)).await??;
        let Some(answer) = server.respond(&packet, client, true).await else {
            return Ok(());
        };
        let length = u16::try_from(answer.len()).map_err(std::io::Error::other)?;
        let framed = [&length.to_be_bytes()[..], &answer].concat();
        timeout(IDLE, stream.write_all(&framed)).await??;
    }
}

#[cfg(test)]
mod alias_tests;

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::limits::FORWARDED_MAX;
    use crate::zone::SliceFacts;

    fn server(endpoints: usize) -> Server {
        let mut zone = Zone::default();
        zone.set_namespace("ns", true);
        let service = serde_json::from_value(json!({"spec": {"clusterIP": "None"}})).unwrap();
        zone.set_service(
            ("ns".into(), "db".into()),
            crate::zone::ServiceFacts::new(&service),
        );
        let endpoints: Vec<_> = (0..endpoints)
            .map(|n| json!({"addresses": [format!("10.0.{}.{}", n / 250, n % 250)]}))
            .collect();
        let slice = json!({"addressType": "IPv4", "metadata": {}, "endpoints": endpoints});
        let slice = SliceFacts::new(&serde_json::from_value(slice).unwrap());
        zone.set_slice(("ns".into(), "db".into()), "s", Some(slice));
        let forwarder = Forwarder::new("/nonexistent/resolv.conf".into(), Default::default());
        let domain = Name::from_ascii("cluster.local.").unwrap();
        let clients = vec!["10.0.0.0/8".parse().unwrap()];
        Server::new(
            Arc::new(RwLock::new(zone)),
            domain,
            forwarder,
            clients,
            &Registry::default(),
        )
    }

    fn query(name: &str, payload: Option<u16>) -> Vec<u8> {
        let mut message = Message::query();
        message.add_query(Query::query(Name::from_ascii(name).unwrap(), RecordType::A));
        if let Some(payload) = payload {
            let mut edns = Edns::new();
            edns.set_max_payload(payload);
            message.set_edns(edns);
        }
        message.to_vec().unwrap()
    }

    async fn ask(server: &Server, packet: &[u8], client: &str, by_tcp: bool) -> Message {
        let answer = server
            .respond(packet, client.parse().unwrap(), by_tcp)
            .await
            .unwrap();
        assert_eq!(answer[..2], packet[..2]);
        Message::from_vec(&answer).unwrap()
    }

    const DB: &str = "db.ns.svc.cluster.local.";

    #[tokio::test]
    async fn truncates_large_responses_over_udp_only() {
        let server = server(60);
        for (payload, by_tcp, expected) in [(None, false, 0), (Some(4096), false, 60), (None, true, 60)] {
            let answer = ask(&server, &query(DB, payload), "10.1.1.1", by_tcp).await;
            assert_eq!(
                (answer.answers.len(), answer.metadata.truncation),
                (expected, expected == 0)
            );
            assert_eq!(answer.edns.is_some(), payload.is_some());
        }
        let server = super::tests::server(200);
        let answer = ask(&server, &query(DB, Some(4096)), "10.1.1.1", false).await;
        assert!(answer.metadata.truncation, "more than fits a packet");
    }

    /// A message with its length (RFC 1035, 4.2.2).
    fn framed(message: &[u8]) -> Vec<u8> {
        [&[(message.len() >> 8) as u8, message.len() as u8][..], message].concat()
    }

    async fn unframed(stream: &mut TcpStream) -> Vec<u8> {
        let mut length = [0; 2];
        stream.read_exact(&mut length).await.unwrap();
        let mut message = vec![0; usize::from(length[0]) * 256 + usize::from(length[1])];
        stream.read_exact(&mut message).await.unwrap();
        message
    }

    /// The response to a query without EDNS, with one record of a private type.
    fn response_with(query: &[u8], data: &[u8]) -> Vec<u8> {
        let record = [0xc0, 12, 0xff, 0, 0, 1, 0, 0, 0, 0];
        let mut response = [query, &record[..], &framed(data)[..]].concat();
        response[2] |= 0x80;
        response[7] = 1;
        response
    }

    #[tokio::test]
    async fn forwards_responses_of_any_size_and_entropy_over_tcp() {
        let (server, resolver) = (server(0), TcpListener::bind("127.0.0.1:0").await.unwrap());
        let servers = format!("['{}']", resolver.local_addr().unwrap());
        let config = crate::config::Config::parse(&[("upstreamNameservers".to_owned(), servers)].into());
        server.forwarder.configure(config.unwrap());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (stream, _) = listener.accept().await.unwrap();
        tokio::spawn(async move { connection(&server, stream, [10, 1, 1, 1].into()).await });
        let overhead = response_with(&query("n000.test.", None), &[]).len();
        let boundaries =
            [256, 512, usize::from(UDP_MAX), 4_096, 32_768, 65_534].map(|size: usize| size - overhead);
        for (number, data) in keelson_testkit::sweep::bytes(&boundaries, 1).iter().enumerate() {
            let query = query(&format!("n{number:03}.test."), None);
            client.write_all(&framed(&query)).await.unwrap();
            let (mut asked, _) = resolver.accept().await.unwrap();
            let response = response_with(&unframed(&mut asked).await, data);
            let reply = framed(&response);
            let (sent, received) = tokio::join!(asked.write_all(&reply), unframed(&mut client));
            sent.unwrap();
            assert!(
                received == response_with(&query, data),
                "{} bytes",
                response.len()
            );
        }
    }

    #[tokio::test]
    async fn lists_thousands_of_endpoints_over_tcp() {
        let answer = ask(&server(2_000), &query(DB, None), "10.1.1.1", true).await;
        assert_eq!((answer.answers.len(), answer.metadata.truncation), (2_000, false));
    }

    #[tokio::test]
    async fn rejects_unlisted_clients_and_malformed_queries() {
        let server = server(1);
        let code = |answer: Message| answer.metadata.response_code;
        assert_eq!(
            code(ask(&server, &query(DB, None), "8.8.8.8", false).await),
            ResponseCode::Refused
        );
        assert_eq!(
            code(ask(&server, &[1, 2, 3], "10.1.1.1", false).await),
            ResponseCode::FormErr
        );
        let nowhere = ask(&server, &query("example.com.", None), "10.1.1.1", false).await;
        assert_eq!(code(nowhere), ResponseCode::ServFail);
        assert_eq!(server.respond(&[1], [10, 1, 1, 1].into(), false).await, None);
        let mut response = query(DB, None);
        response[2] |= 0x80;
        assert_eq!(
            server.respond(&response, [10, 1, 1, 1].into(), false).await,
            None,
            "no question"
        );
    }

    #[tokio::test]
    async fn answers_an_address_of_the_machine_outside_the_allowed_ranges() {
        for client in ["127.0.0.1", "::ffff:127.0.0.1"] {
            let answer = ask(&server(1), &query(DB, None), client, false).await;
            assert_eq!(answer.answers.len(), 1, "{client}");
        }
    }

    #[tokio::test]
    async fn forwards_for_another_client_while_one_uses_its_whole_share() {
        let (server, resolver) = (Arc::new(server(0)), UdpSocket::bind("127.0.0.1:0").await.unwrap());
        let servers = format!("['{}']", resolver.local_addr().unwrap());
        let config = crate::config::Config::parse(&[("upstreamNameservers".to_owned(), servers)].into());
        server.forwarder.configure(config.unwrap());
        let forward = |name: &str, client: &'static str| {
            let (server, name) = (server.clone(), name.to_owned());
            tokio::spawn(async move { ask(&server, &query(&name, None), client, false).await })
        };
        let mut buffer = [0; 512];
        for number in 0..FORWARDED_MAX {
            // Each query is either refused or reaches the resolver, which does not respond.
            tokio::select! {
                _ = forward(&format!("slow-{number}.test."), "10.1.1.1") => {}
                _ = resolver.recv(&mut buffer) => {}
            }
        }
        let other = forward("other.test.", "10.1.1.2");
        tokio::spawn(async move {
            let (length, from) = resolver.recv_from(&mut buffer).await.unwrap();
            let response = reply::to(
                &Message::from_vec(&buffer[..length]).unwrap(),
                ResponseCode::NXDomain,
            );
            resolver.send_to(&response.to_vec().unwrap(), from).await.unwrap();
        });
        assert_eq!(
            other.await.unwrap().metadata.response_code,
            ResponseCode::NXDomain
        );
    }
}
