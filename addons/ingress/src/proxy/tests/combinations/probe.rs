//! Spells requests, and takes them through the pipeline without a network.

use std::sync::Arc;

use http::request::Parts;
use http::{Request, Response, Version};
use rand::prelude::*;
use tokio::sync::watch;

use super::world::{HOST, OWNER, World, pick, service_at, some};
use crate::proxy::client_certificate::ClientCertificate;
use crate::proxy::error::Error;
use crate::proxy::headers::Origin;
use crate::proxy::pipeline::{self, Additions, Client, Entry, Server, Step, Subrequest, Upstream};
use crate::proxy::shared::Shared;
use crate::routing::frontend::Frontend;

/// What a client may add to pass as another, or to take another way.
const CLAIMS: &[(&str, &str)] = &[
    ("ssl-client-subject-dn", "CN=boss,forged"),
    ("ssl_client_subject_dn", "CN=boss,forged"),
    ("ssl-client-verify", "forged"),
    ("ssl-client-cert", "forged"),
    ("x-user", "forged"),
    ("x_user", "forged"),
    ("x-forwarded-host", "forged"),
    ("x_forwarded_for", "forged"),
    ("x-forwarded-for", "192.0.2.1"),
    ("x-real-ip", "192.0.2.1"),
    ("connection", "x-real-ip, ssl-client-subject-dn, x-user"),
    ("upgrade", "websocket"),
    ("x-canary", "always"),
    ("origin", "https://b.test"),
];

#[derive(Debug)]
pub struct Probe {
    pub head: Parts,
    pub address: &'static str,
    pub https: bool,
    /// The name in the client's certificate.
    pub subject: Option<&'static str>,
}

/// A request that leaves the proxy.
#[derive(Debug)]
pub struct Delivery {
    pub service: (&'static str, &'static str),
    pub head: Parts,
    pub is_check: bool,
}

#[derive(Debug, Default)]
pub struct Outcome {
    /// The Ingress or route that admitted the request.
    pub rule: String,
    pub deliveries: Vec<Delivery>,
    pub answers_challenge: bool,
}

impl Outcome {
    fn deliver(&mut self, upstream: &Upstream, head: Parts, is_check: bool) {
        let service = service_at(upstream.endpoints.addresses[0]);
        self.deliveries.push(Delivery {
            service,
            head,
            is_check,
        });
    }

    /// The owner's authenticator admits a session or the boss. Any other server admits everyone.
    fn authenticate(&mut self, Subrequest { head, server, .. }: Subrequest) -> http::response::Parts {
        let Server::Known(upstream) = server else {
            panic!("no authenticator is outside the cluster");
        };
        let subject = head.headers.get("ssl-client-subject-dn");
        let admits = service_at(upstream.endpoints.addresses[0]) != (OWNER, "check")
            || head.headers.contains_key("cookie")
            || subject.is_some_and(|subject| subject.as_bytes().starts_with(b"CN=boss,"));
        self.deliver(&upstream, head, true);
        let answer = Response::builder().status(if admits { 200 } else { 401 });
        answer.header("x-user", "boss").body(()).unwrap().into_parts().0
    }
}

/// A spelling of a path that the site protects.
fn protected_path(world: &World, random: &mut StdRng) -> String {
    let start = [
        "/admin",
        "/admin",
        "/admin",
        "//admin",
        "/%61dmin",
        "/%2Fadmin",
        "/;a/admin",
        "/%5Cadmin",
        "/public/../admin",
    ];
    let mut ends = vec!["", "?/public", ";a"];
    if world.path.1 != "Exact" {
        ends.extend(["/", "/x", "%2fx", ";a/x", "%5Cx", "/.well-known/acme-challenge/t"]);
    }
    if world.path.1 == "ImplementationSpecific" {
        ends.push(".php");
    }
    [pick(random, &start), pick(random, &ends)].concat()
}

impl Probe {
    pub fn plain(host: &str, target: &str) -> Self {
        let head = Request::get(target)
            .header("host", host)
            .body(())
            .unwrap()
            .into_parts()
            .0;
        Self {
            head,
            address: "203.0.113.1",
            https: false,
            subject: None,
        }
    }

    /// A request for the protected path that no protection admits.
    pub fn stranger(world: &World, random: &mut StdRng) -> Self {
        let (host, path) = (
            pick(random, &[HOST, "A.X.test", "a.x.test.", "a.x.test:8443"]),
            protected_path(world, random),
        );
        let mut probe = match random.random_bool(0.8) {
            true => Self::plain(host, &path),
            false => Self::plain("b.test", &format!("https://{host}{path}")),
        };
        probe.head.method = pick(random, &["GET", "GET", "HEAD", "POST", "OPTIONS"])
            .parse()
            .unwrap();
        probe.head.version = pick(random, &[Version::HTTP_10, Version::HTTP_11, Version::HTTP_2]);
        probe.https = random.random_bool(0.8);
        probe.subject = (probe.https && random.random_bool(0.7)).then_some("ann");
        probe
            .with(&some(random, CLAIMS, 0.3))
            .with(&some(random, &[("authorization", "Basic dTp4")], 0.3))
    }

    /// The same with all credentials.
    pub fn boss(world: &World, random: &mut StdRng) -> Self {
        let probe = Self {
            address: "192.0.2.1",
            https: true,
            subject: Some("boss"),
            ..Self::stranger(world, random)
        };
        probe.with(&[("authorization", "Basic dTpzZWNyZXQ="), ("cookie", "session=1")])
    }

    fn with(mut self, headers: &[(&'static str, &str)]) -> Self {
        for (name, value) in headers {
            self.head.headers.insert(*name, value.parse().unwrap());
        }
        self
    }

    pub async fn send(
        &self,
        shared: &Shared,
        certificate: Option<&ClientCertificate>,
        gateway: Option<&Arc<Frontend>>,
    ) -> Outcome {
        let entry = gateway.map(|frontend| Entry {
            frontend: watch::channel(frontend.clone()).1,
            server_name: String::new(),
        });
        let client = Client {
            shared,
            peer: &Origin::new(self.address.parse().unwrap(), self.https),
            entry: entry.as_ref(),
            asked_for_certificate: self.https,
            certificate,
        };
        let mut outcome = Outcome::default();
        // A refusal shows as the lack of a delivery.
        _ = run(&client, self.head.clone(), &mut outcome).await;
        outcome
    }
}

async fn run(client: &Client<'_>, mut head: Parts, outcome: &mut Outcome) -> Result<(), Error> {
    let (shared, additions) = (client.shared, &mut Additions::default());
    let pending = match pipeline::admit(client, &shared.table(), &mut head, 0, additions)? {
        Step::Continue(pending) => pending,
        Step::Answer(_, text) => {
            outcome.answers_challenge = !text.is_empty();
            return Ok(());
        }
    };
    outcome.rule = format!("{}/{}", pending.route().namespace(), pending.route().name());
    let ask = |subrequest| std::future::ready(Ok(outcome.authenticate(subrequest)));
    let cleared = pending.log_in(shared, ask, additions).await?;
    if let Step::Continue(to) = cleared.forward(shared, false, additions)? {
        outcome.deliver(&to.upstream, head, false);
        for mirror in to.mirrors {
            outcome.deliver(&mirror.upstream, mirror.head, false);
        }
    }
    Ok(())
}
