//! Tests ExternalName Services whose target is outside the cluster, against a resolver on loopback.

use hickory_proto::rr::RData;
use hickory_proto::rr::rdata::SOA;
use serde_json::json;

use super::*;
use crate::config::Config;
use crate::zone::ServiceFacts;

/// Asks for the Service's addresses by UDP. `respond` makes the resolver's response from the query that it gets.
async fn look_up(with_edns: bool, respond: impl FnOnce(&Message) -> Vec<u8>) -> Message {
    let resolver = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let mut zone = Zone::default();
    let service = json!({"spec": {"type": "ExternalName", "externalName": "target.test"}});
    let facts = ServiceFacts::new(&serde_json::from_value(service).unwrap());
    zone.set_service(("ns".into(), "alias".into()), facts);
    let forwarder = Forwarder::new("/nonexistent".into(), Default::default());
    let servers = format!("['{}']", resolver.local_addr().unwrap());
    forwarder.configure(Config::parse(&[("upstreamNameservers".to_owned(), servers)].into()).unwrap());
    let (zone, domain) = (
        Arc::new(RwLock::new(zone)),
        Name::from_ascii("cluster.local.").unwrap(),
    );
    let clients = vec!["10.0.0.0/8".parse().unwrap()];
    let server = Server::new(zone, domain, forwarder, clients, &Registry::default());

    let mut request = Message::query();
    let name = Name::from_ascii("alias.ns.svc.cluster.local.").unwrap();
    request.add_query(Query::query(name, RecordType::A));
    if with_edns {
        let mut edns = Edns::new();
        edns.set_max_payload(4096);
        request.set_edns(edns);
    }
    let packet = request.to_vec().unwrap();
    let resolve = async {
        let mut buffer = [0; 512];
        let (length, from) = resolver.recv_from(&mut buffer).await.unwrap();
        let response = respond(&Message::from_vec(&buffer[..length]).unwrap());
        resolver.send_to(&response, from).await.unwrap();
    };
    let (response, ()) = tokio::join!(server.respond(&packet, [10, 1, 1, 1].into(), false), resolve);
    Message::from_vec(&response.unwrap()).unwrap()
}

fn with_addresses(query: &Message, count: u8) -> Message {
    let mut response = reply::to(query, ResponseCode::NoError);
    let name = query.queries[0].name();
    let record = |host| Record::from_rdata(name.clone(), 30, RData::from(IpAddr::from([192, 0, 2, host])));
    response.add_answers((0..count).map(record));
    response
}

#[tokio::test]
async fn large_answer_is_complete_or_marked_as_truncated() {
    for (with_edns, count, expected) in [
        (true, 40, (41, false)),
        (false, 40, (1, true)),
        (true, 100, (1, true)),
    ] {
        let respond = |query: &Message| {
            let whole = with_addresses(query, count);
            let fits = whole.to_vec().unwrap().len() <= usize::from(query.max_payload());
            let response = if fits { whole } else { whole.truncate() };
            response.to_vec().unwrap()
        };
        let response = look_up(with_edns, respond).await;
        assert_eq!((response.answers.len(), response.metadata.truncation), expected);
    }
}

#[tokio::test]
async fn answer_that_was_cut_inside_a_record_is_marked_as_truncated() {
    let respond = |query: &Message| {
        let mut response = with_addresses(query, 2);
        response.metadata.truncation = true;
        let bytes = response.to_vec().unwrap();
        bytes[..bytes.len() - 3].to_vec()
    };
    let metadata = look_up(false, respond).await.metadata;
    assert_eq!(
        (metadata.response_code, metadata.truncation),
        (ResponseCode::NoError, true)
    );
}

#[tokio::test]
async fn answer_has_the_resolvers_failure_and_authority() {
    for (code, expected) in [
        (ResponseCode::NoError, ResponseCode::NoError),
        (ResponseCode::NXDomain, ResponseCode::NoError),
        (ResponseCode::ServFail, ResponseCode::ServFail),
    ] {
        let respond = |query: &Message| {
            let mut response = reply::to(query, code);
            let soa = RData::SOA(SOA::new(Name::root(), Name::root(), 1, 1, 1, 1, 5));
            response
                .authorities
                .push(Record::from_rdata(Name::root(), 5, soa));
            response.to_vec().unwrap()
        };
        let response = look_up(true, respond).await;
        assert_eq!(response.metadata.response_code, expected);
        assert_eq!((response.answers.len(), response.authorities.len()), (1, 1));
    }
}
