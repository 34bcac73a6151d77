//! Tests of the decisions. `tests/scenarios/addons/acme.sh` tests the orders against a CA.

use k8s_openapi::ByteString;
use keelson_client::Key;
use serde_json::{Value, from_value, json};

use super::limits::{HOSTS_MAX, ORDER_INTERVAL, ORDERS_MAX, REFUSAL_BACKOFF};
use super::requests::requests;
use super::*;
use crate::ingress::Table;
use crate::ingress::tests::{annotated, compile, config_map, ingress, objects, tls_secret, warnings};
use crate::routing::challenges::{self, Answer};

const DIRECTORY: &str = "https://ca.test/dir";
const DAY: Duration = Duration::from_secs(86_400);

/// An Ingress that asks for a Secret of its own name.
fn site(key: &str, hosts: &[&str]) -> Value {
    let mut site = annotated(ingress(key, hosts[0], &["/"]), "ingress.keelson.io/acme", "true");
    site["spec"]["tls"] = json!([{"hosts": hosts, "secretName": site["metadata"]["name"]}]);
    site
}

fn table_with(settings: Value, ingresses: &[Value]) -> Table {
    let mut objects = objects(ingresses);
    objects.settings = config_map("keelson-ingress", settings);
    compile(objects)
}

fn table(ingresses: &[Value]) -> Table {
    table_with(
        json!({"acme-issuer": format!("directory: {DIRECTORY}")}),
        ingresses,
    )
}

fn day(number: u32) -> Timestamp {
    "2030-01-01T00:00:00Z".parse::<Timestamp>().unwrap() + DAY * number
}

/// Secret `a/web`, valid from day 0 to day 90.
fn issued(directory: &str, host: &str) -> Secret {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let mut params = rcgen::CertificateParams::new([host.to_owned()]).unwrap();
    (params.not_before, params.not_after) =
        (rcgen::date_time_ymd(2030, 1, 1), rcgen::date_time_ymd(2030, 4, 1));
    params.use_authority_key_identifier_extension = true;
    let chain = params.self_signed(&key).unwrap().pem();
    let mut secret = secret::render_secret(&Key::new("a", "web"), directory, chain, key.serialize_pem());
    secret.metadata.resource_version = Some("1".to_owned());
    secret
}

/// The Secrets with their hosts, then the reasons of the events.
fn wanted(table: &Table, secret: Option<&Secret>) -> Vec<String> {
    let (requests, notes) = requests(table, &[], |_| Ok(secret.cloned().map(Arc::new)));
    let requests = requests
        .iter()
        .map(|one| format!("{} {:?}", one.secret, one.hosts));
    requests
        .chain(notes.iter().map(|note| note.reason.to_owned()))
        .collect()
}

fn next(
    schedule: &mut Schedule,
    table: &Table,
    secret: Option<&Secret>,
    now: Timestamp,
) -> (Vec<Request>, Plan) {
    let (wanted, _) = requests(table, &[], |_| Ok(secret.cloned().map(Arc::new)));
    let mut plan = Plan::nothing();
    (
        schedule.next_orders(wanted, &table.settings, now, &mut plan),
        plan,
    )
}

fn refusal(host: &str) -> OrderError {
    OrderError::Validation {
        host: host.to_owned(),
        detail: String::new(),
    }
}

#[test]
fn invalid_setting_is_reported_and_blocks_nothing() {
    for value in [
        "",
        "true",
        "email: a@b.test",
        "directory: http://ca.test",
        "directory: https://user:password@ca.test",
        "{directory: 'https://ca.test', emial: a@b.test}",
        "{directory: 'https://ca.test', email: 'a@b.test,c@d.test'}",
        "{directory: 'https://ca.test', ca-bundle: text}",
        "{directory: 'https://ca.test', external-account-secret: 'a,type=b'}",
    ] {
        let table = table_with(json!({"acme-issuer": value}), &[site("a/web", &["a.test"])]);
        assert_eq!(warnings(&table).len(), 1, "{value}");
        assert!(table.settings.defaults.block.is_none(), "{value}");
        assert_eq!(wanted(&table, None), ["AcmeSkipped"], "{value}");
    }
}

#[test]
fn only_owned_hosts_of_ingresses_that_ask_are_ordered() {
    let silent = annotated(
        site("a/silent", &["silent.test"]),
        "ingress.keelson.io/acme",
        "false",
    );
    let sites = [
        site("a/web", &["a.test", "*.a.test"]),
        site("b/web", &["a.test", "b.test"]),
        silent,
    ];
    assert_eq!(
        wanted(&table(&sites), None),
        [r#"a/web {"a.test"}"#, r#"b/web {"b.test"}"#, "AcmeWildcard"]
    );
}

#[test]
fn ingresses_that_share_a_secret_share_a_certificate_unless_one_is_cert_managers() {
    let mut second = site("a/second", &["b.test"]);
    second["spec"]["tls"][0]["secretName"] = "web".into();
    let first = site("a/web", &["a.test"]);
    let both = table(&[first.clone(), second.clone()]);
    assert_eq!(wanted(&both, None), [r#"a/web {"a.test", "b.test"}"#]);
    let second = annotated(second, "ingress.keelson.io/acme", "false");
    let both = table(&[first, annotated(second, "cert-manager.io/issuer", "any")]);
    assert_eq!(wanted(&both, None), ["AcmeSkipped"]);
}

#[test]
fn too_many_hosts_are_not_ordered() {
    let hosts = Vec::from_iter((0..=HOSTS_MAX).map(|n| format!("h{n}.test")));
    let table = table(&[site("a/web", &Vec::from_iter(hosts.iter().map(String::as_str)))]);
    assert_eq!(wanted(&table, None), ["AcmeSkipped"]);
}

#[test]
fn secret_is_ours_only_while_it_has_the_certificate_that_we_wrote() {
    let (table, mut secret) = (table(&[site("a/web", &["a.test"])]), issued(DIRECTORY, "a.test"));
    assert_eq!(wanted(&table, Some(&secret)), [r#"a/web {"a.test"}"#]);
    secret.data = tls_secret("a.test").data;
    for foreign in [secret, tls_secret("a.test"), Secret::default()] {
        assert_eq!(wanted(&table, Some(&foreign)), ["AcmeSkipped"]);
    }
}

#[test]
fn renews_at_two_thirds_of_the_lifetime() {
    let (table, secret) = (table(&[site("a/web", &["a.test"])]), issued(DIRECTORY, "a.test"));
    let mut schedule = Schedule::default();
    let (orders, plan) = next(&mut schedule, &table, Some(&secret), day(59));
    assert_eq!((orders.len(), plan.retry_after), (0, Some(DAY)));
    assert_eq!(next(&mut schedule, &table, Some(&secret), day(60)).0.len(), 1);
}

#[test]
fn renews_at_once_for_other_hosts_another_directory_or_a_lost_key() {
    let (table, mut keyless) = (table(&[site("a/web", &["a.test"])]), issued(DIRECTORY, "a.test"));
    keyless
        .data
        .as_mut()
        .unwrap()
        .insert("tls.key".to_owned(), ByteString::default());
    for secret in [
        issued(DIRECTORY, "b.test"),
        issued("https://staging.test/", "a.test"),
        keyless,
    ] {
        assert_eq!(
            next(&mut Schedule::default(), &table, Some(&secret), day(1))
                .0
                .len(),
            1
        );
    }
}

#[test]
fn lagging_cache_causes_no_second_order() {
    let (table, mut schedule) = (table(&[site("a/web", &["a.test"])]), Schedule::default());
    let (orders, _) = next(&mut schedule, &table, None, day(1));
    schedule.succeed(&orders[0], None, day(1));
    for secret in [None, Some(&issued(DIRECTORY, "a.test"))] {
        assert!(next(&mut schedule, &table, secret, day(1)).0.is_empty());
    }
    // Now the Secret has been deleted.
    assert_eq!(next(&mut schedule, &table, None, day(1)).0.len(), 1);
}

#[test]
fn backoff_doubles_up_to_a_limit_and_survives_new_names() {
    let (mut schedule, mut now) = (Schedule::default(), day(1));
    for attempt in 0..12 {
        let table = table(&[site(&format!("a/web{attempt}"), &["a.test"])]);
        let early = now - Duration::from_secs(1);
        assert!(attempt == 0 || next(&mut schedule, &table, None, early).0.is_empty());
        let (orders, _) = next(&mut schedule, &table, None, now);
        let wait = schedule.fail(&orders[0], &refusal("a.test"), now);
        assert_eq!(wait, REFUSAL_BACKOFF.1.min(REFUSAL_BACKOFF.0 * (1 << attempt)));
        now += wait;
    }
}

#[test]
fn backoff_ends_without_the_failing_host_or_with_a_new_setting() {
    let sites = [site("a/web", &["a.test", "b.test"])];
    let corrected = table_with(json!({"acme-issuer": "directory: https://other.test"}), &sites);
    for changed in [table(&[site("a/web", &["a.test"])]), corrected] {
        let mut schedule = Schedule::default();
        let (orders, _) = next(&mut schedule, &table(&sites), None, day(1));
        schedule.fail(&orders[0], &refusal("b.test"), day(1));
        assert_eq!(next(&mut schedule, &changed, None, day(1)).0.len(), 1);
    }
}

#[test]
fn orders_in_progress_are_bounded_and_one_for_each_namespace() {
    let sites = (0..4 * ORDERS_MAX).map(|n| site(&format!("n{}/web{n}", n / 2), &[&format!("h{n}.test")]));
    let (table, mut schedule) = (table(&Vec::from_iter(sites)), Schedule::default());
    let (orders, _) = next(&mut schedule, &table, None, day(1));
    let namespaces = Vec::from_iter(orders.iter().map(|one| one.secret.namespace.as_str()));
    assert_eq!(namespaces, ["n0", "n1", "n2", "n3"]);
    assert!(next(&mut schedule, &table, None, day(1)).0.is_empty());
    schedule.succeed(&orders[0], None, day(1));
    assert_eq!(
        next(&mut schedule, &table, None, day(1)).0[0].secret.namespace,
        "n4"
    );
}

#[test]
fn namespace_cannot_use_up_the_account_and_pays_nothing_for_an_outage() {
    let mut schedule = Schedule::default();
    let fresh = |n: usize| site("a/web", &[&format!("h{n}.test")]);
    for n in 0..50 {
        let (orders, _) = next(&mut schedule, &table(&[fresh(n)]), None, day(1));
        let error = if n < 30 {
            OrderError::AccountKey
        } else {
            OrderError::Invalid
        };
        schedule.fail(&orders[0], &error, day(1));
    }
    let table = table(&[fresh(50), site("b/web", &["b.test"])]);
    let (orders, plan) = next(&mut schedule, &table, None, day(1));
    assert_eq!(
        Vec::from_iter(orders.iter().map(|one| one.secret.to_string())),
        ["b/web"]
    );
    assert_eq!(plan.report.notes[0].reason, "LimitExceeded");
    assert_eq!(plan.retry_after, Some(ORDER_INTERVAL));
    assert_eq!(
        next(&mut schedule, &table, None, day(1) + ORDER_INTERVAL).0.len(),
        1
    );
}

#[test]
fn nodes_read_the_answers_that_were_published() {
    let of_listener = Some(("a".to_owned(), Key::new("edge", "main")));
    for (listener, stored) in [
        (None, "a.test t.print"),
        (of_listener, "a.test/a/edge/main t.print"),
    ] {
        let [host, token, text] = ["a.test", "t", "t.print"].map(str::to_owned);
        let answer = Answer {
            host,
            token,
            text,
            listener,
        };
        let map = challenges::render([&answer].into_iter());
        assert_eq!(challenges::read(&map)["t"], answer);
        assert_eq!(map.data.unwrap()["t"], stored);
    }
}

#[test]
fn probes_go_to_the_http_port_of_each_node() {
    let ports = json!([{"name": "https", "port": 443}, {"name": "http", "port": 8080}]);
    let slices = [json!([{"addresses": ["2001:db8::1"]}]), json!([])].map(|endpoints| {
        Arc::new(from_value(json!({"addressType": "IPv6", "ports": ports, "endpoints": endpoints})).unwrap())
    });
    assert_eq!(
        answers::node_addresses(&slices),
        ["[2001:db8::1]:8080".parse().unwrap()]
    );
}

#[test]
fn advice_brings_a_renewal_forward_but_never_puts_it_off() {
    let (table, secret) = (table(&[site("a/web", &["a.test"])]), issued(DIRECTORY, "a.test"));
    for (advised, due) in [(10, 10), (100, 60)] {
        let mut schedule = Schedule::default();
        let advice = advice::Advice {
            renew_at: Some(day(advised)),
            ..Default::default()
        };
        schedule.advised.insert(
            secret::identifier(&secret, DIRECTORY).unwrap().to_string(),
            advice,
        );
        let orders =
            [due - 1, due].map(|number| next(&mut schedule, &table, Some(&secret), day(number)).0.len());
        assert_eq!(orders, [0, 1]);
    }
}

#[test]
fn retry_after_delays_other_namespaces_only_for_a_limit_on_the_account() {
    let sites = [site("a/web", &["a.test"]), site("b/web", &["b.test"])];
    let (one, both) = (table(&sites[..1]), table(&sites));
    for (limit, expected) in [
        ("#new-orders-per-account", [0, 1, 1]),
        ("#new-certificates-per-registered-domain", [1, 0, 1]),
    ] {
        let mut schedule = Schedule::default();
        let request = next(&mut schedule, &one, None, day(0)).0.remove(0);
        let problem = from_value(json!({"status": 429, "detail": limit})).unwrap();
        let error = OrderError::Placement(Box::new(instant_acme::Error::Api(problem)));
        assert_eq!(schedule.defer(&request, &error, Duration::MAX, day(0)), DAY * 7);
        schedule.fail(&request, &error, day(0));
        assert_eq!(
            [0, 6, 7].map(|number| next(&mut schedule, &both, None, day(number)).0.len()),
            expected
        );
    }
}

#[tokio::test]
async fn remembers_the_retry_after_of_a_refusal() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let request = http::Request::get(format!("http://{}/", listener.local_addr().unwrap()));
    tokio::spawn(async move {
        let stream = hyper_util::rt::TokioIo::new(listener.accept().await.unwrap().0);
        let refuse = |_| async {
            http::Response::builder()
                .status(429)
                .header("retry-after", "86400")
                .body(String::new())
        };
        hyper::server::conn::http1::Builder::new()
            .serve_connection(stream, hyper::service::service_fn(refuse))
            .await
    });
    let transport = transport::Transport::new(keelson_base::dial::Connector::default());
    transport
        .clone()
        .send(request.body(Default::default()).unwrap(), 0)
        .await
        .unwrap();
    assert_eq!(transport.requested_wait(), Some(DAY));
}

#[test]
fn reads_retry_after_as_a_date() {
    for (value, expected) in [
        ("Wed, 02 Jan 2030 00:00:00 GMT", Some(DAY)),
        ("Mon, 31 Dec 2029 00:00:00 GMT", None),
        ("-1", None),
    ] {
        let headers = http::HeaderMap::from_iter([(http::header::RETRY_AFTER, value.parse().unwrap())]);
        assert_eq!(transport::retry_after(&headers, day(0)), expected, "{value}");
    }
}

fn listener(namespace: &str, secret: &str, node_port: Option<u16>) -> Wish {
    Wish {
        object: from_value(json!({"namespace": namespace, "name": "main"})).unwrap(),
        host: "a.test".to_owned(),
        secret: Key::new(secret, "tls"),
        asks: true,
        is_for_cert_manager: false,
        entrance: Some(Entrance {
            gateway: Key::new(namespace, "main"),
            node_port,
        }),
    }
}

#[test]
fn listener_needs_its_own_secret_an_http_port_and_an_unreserved_host() {
    let settings = json!({"acme-issuer": format!("directory: {DIRECTORY}"), "reserved-domains": "a.test=a"});
    for (wish, problem) in [
        (listener("b", "a", Some(61_000)), "another namespace"),
        (listener("b", "b", Some(61_000)), "reserved"),
        (listener("a", "a", None), "port 80"),
    ] {
        let (wanted, notes) = requests(&table_with(settings.clone(), &[]), &[wish], |_| Ok(None));
        assert!(
            wanted.is_empty() && notes[0].message.contains(problem),
            "{problem}"
        );
    }
}

#[test]
fn two_namespaces_never_order_one_host_at_the_same_time() {
    let table = table(&[site("a/web", &["a.test"])]);
    let (wanted, _) = requests(&table, &[listener("b", "b", Some(61_000))], |_| Ok(None));
    assert_eq!(
        Vec::from_iter(wanted.iter().map(|one| one.is_contested)),
        [true, true]
    );
    let due = Schedule::default().next_orders(wanted, &table.settings, day(0), &mut Plan::nothing());
    assert_eq!(due.len(), 1);
}

#[test]
fn slow_order_is_resumed_on_time_and_costs_one_order() {
    let (table, mut schedule) = (table(&[site("a/web", &["a.test"])]), Schedule::default());
    let (wait, mut now) = (Duration::from_secs(10), day(1));
    for attempt in 0..50 {
        let (orders, _) = next(&mut schedule, &table, None, now);
        let is_resumed = attempt > 0;
        let error = OrderError::Processing { wait, is_resumed };
        assert!(error.is_resumable());
        assert_eq!(schedule.fail(&orders[0], &error, now), wait);
        assert!(next(&mut schedule, &table, None, now).0.is_empty());
        now += wait;
    }
    assert!(!OrderError::Invalid.is_resumable());
}

#[test]
fn kept_order_survives_a_restart_until_it_expires() {
    let request = |key| {
        requests(&table(&[site(key, &["a.test"])]), &[], |_| Ok(None))
            .0
            .remove(0)
    };
    let (own, other) = (request("a/web"), request("b/web"));
    let mut order = pending::Pending::new(&own, "url".to_owned(), "key".to_owned(), day(0));
    assert_eq!(order.postpone(Some(Duration::MAX), day(0)), DAY);
    let entries = [("own", json!(order).to_string()), ("damaged", "{".to_owned())];
    let secret = Secret {
        data: Some(
            entries
                .map(|(name, text)| (name.to_owned(), ByteString(text.into())))
                .into(),
        ),
        ..Secret::default()
    };
    let ledger = pending::Ledger::parse(secret.clone(), day(0));
    let kept = ledger.get("own").unwrap();
    assert_eq!(kept.key, "key");
    assert_eq!(
        [0, 1].map(|number| kept.remaining_wait(day(number))),
        [Some(DAY), None]
    );
    assert!(ledger.get("damaged").is_none());
    assert!(ledger.contests(&other) && !ledger.contests(&own));
    let expired = pending::Ledger::parse(secret.clone(), day(7));
    assert!(expired.get("own").is_none());
    assert!(expired.contests(&other), "its validation outlives it");
    assert!(!pending::Ledger::parse(secret, day(31)).contests(&other));
}
