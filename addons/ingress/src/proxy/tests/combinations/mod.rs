//! Checks that protections hold in random combinations of features, objects and namespaces.
//!
//! A combination is the cluster after one more change, with new requests. `KEELSON_COMBINATIONS` sets their number and
//! `KEELSON_SEED` selects them. What is expected comes from the objects as written, not from the routing table.

mod probe;
mod world;

use std::collections::BTreeMap;
use std::sync::Arc;

use clap::Parser;
use k8s_openapi::ByteString;
use keelson_base::metrics::Registry;
use keelson_client::Key;
use rand::prelude::*;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde_json::json;

use super::tls::Ca;
use crate::credentials::{self, Data};
use crate::flags::Flags;
use crate::ingress::Table;
use crate::proxy::client_certificate::ClientCertificate;
use crate::proxy::shared::Shared;
use crate::routing::ACME_CHALLENGES;
use crate::routing::challenges::Answer;
use crate::routing::frontend::Frontend;
use probe::{Delivery, Outcome, Probe};
use world::{GATEWAYS, HOST, OWNER, SITE, World};

const CHANGES_PER_WORLD: u64 = 40;

#[derive(Debug)]
enum Violation {
    ProtectedBackendReached,
    CanaryServedWithoutPrimary,
    FalseIdentity,
    PasswordForwarded,
    ForeignCertificate,
    ForeignChallengeAnswered,
}

struct Checker {
    shared: Shared,
    secret: Data,
    certificates: BTreeMap<&'static str, Box<ClientCertificate>>,
    /// How often requests were served, to show that the proxy does not pass by refusing everything.
    served: BTreeMap<&'static str, u64>,
}

fn require(holds: bool, violation: Violation) -> Result<(), Violation> {
    holds.then_some(()).ok_or(violation)
}

fn check_access(world: &World, delivery: &Delivery, is_gateway: bool) -> Result<(), Violation> {
    let is_protected = is_gateway || world.ingresses.contains_key(SITE);
    // Another namespace may name as its authenticator what the owner has opened under another host.
    let is_opened = !is_gateway && delivery.is_check && world.opens_another_host();
    match delivery.service {
        (OWNER, "canary") if !is_gateway && !world.canary_has_primary() => {
            Err(Violation::CanaryServedWithoutPrimary)
        }
        (OWNER, "app" | "canary") => require(!is_protected || is_opened, Violation::ProtectedBackendReached),
        _ => Ok(()),
    }
}

fn check_identity(world: &World, probe: &Probe, rule: &str, delivery: &Delivery) -> Result<(), Violation> {
    let (headers, uses) = (&delivery.head.headers, |annotation| {
        rule == SITE && world.uses(annotation)
    });
    let has_user = uses("auth-url") && !delivery.is_check;
    let mut vouched = headers
        .iter()
        .filter(|(name, _)| has_user || !name.as_str().ends_with("user"));
    let is_subject = |name| {
        headers
            .get("ssl-client-subject-dn")
            .is_some_and(|value| *value == format!("CN={name},O=A\\, B"))
    };
    let is_foreign_ca = headers.contains_key("ssl-client-subject-dn") && world.names_ca(rule);
    let is_true = vouched.all(|(_, value)| !value.as_bytes().ends_with(b"forged"))
        && ["x-real-ip", "x-forwarded-for"]
            .iter()
            .all(|name| headers.get_all(*name).iter().eq([probe.address].iter()))
        && (rule.starts_with(delivery.service.0) || !is_foreign_ca)
        && (!uses("auth-tls-secret") || probe.subject.is_some_and(is_subject));
    require(is_true, Violation::FalseIdentity)?;
    require(
        !uses("auth-secret") || !headers.contains_key("authorization"),
        Violation::PasswordForwarded,
    )
}

impl Checker {
    fn new() -> Self {
        let ca = Ca::new();
        let issue = |name| {
            let leaf = CertificateDer::from_pem_slice(ca.issue(name).certificate.as_bytes()).unwrap();
            (name, ClientCertificate::new(&[leaf]).unwrap())
        };
        let secret = [("auth", "u:{PLAIN}secret".to_owned()), ("ca.crt", ca.0.pem())];
        Self {
            shared: Shared::new(&Flags::parse_from(["test"]), &Registry::default()).unwrap(),
            secret: secret
                .map(|(key, value)| (key.to_owned(), ByteString(value.into())))
                .into(),
            certificates: ["ann", "boss"].map(issue).into(),
            served: BTreeMap::new(),
        }
    }

    fn install(&self, table: Table, world: &World) {
        let routes = world
            .gateways
            .model
            .tenants
            .values()
            .flat_map(|tenant| tenant.routes.values());
        let of_routes = routes.flat_map(|route| route.annotations.options.references());
        let all = table.references().map(|(_, one)| one).chain(of_routes);
        for reference in all.filter(|one| self.shared.credentials(one).is_err()) {
            let loaded = credentials::load(reference.purpose, &self.secret).unwrap();
            self.shared.state.set_credentials(reference.clone(), Some(loaded));
        }
        self.shared.state.set_table(table);
    }

    fn count(&mut self, name: &'static str, happened: bool) {
        *self.served.entry(name).or_default() += u64::from(happened);
    }

    async fn check_request(
        &mut self,
        world: &World,
        probe: &Probe,
        gateway: Option<&Arc<Frontend>>,
    ) -> Result<(), String> {
        let certificate = probe.subject.map(|name| self.certificates[name].as_ref());
        let Outcome { rule, deliveries, .. } = probe.send(&self.shared, certificate, gateway).await;
        self.count("mirror", gateway.is_some() && deliveries.len() > 1);
        for delivery in &deliveries {
            self.count(
                "route login",
                gateway.is_some() && rule == SITE && delivery.is_check,
            );
            for service in ["app", "canary", "check"] {
                self.count(service, rule == SITE && delivery.service == (OWNER, service));
            }
            let mut checked = check_identity(world, probe, &rule, delivery);
            if probe.subject != Some("boss") {
                checked = checked.and(check_access(world, delivery, gateway.is_some()));
            }
            checked.map_err(|violation| format!("{violation:?} through {rule}\n{probe:?}\n{delivery:?}"))?;
        }
        Ok(())
    }

    /// Each certificate in use is being ordered. A Gateway may help only a namespace that has a part in it.
    async fn check_certificates(&mut self, world: &World, gateway: &Arc<Frontend>) -> Result<(), Violation> {
        let table = self.shared.table();
        let mut secrets = table
            .secrets_for(HOST)
            .chain(&table.site(HOST).unwrap().spare_secrets);
        // The owner of a wildcard may lend its certificate, but cannot claim the wildcard uninvited.
        let may_lend = |namespace: &str| {
            table
                .owners
                .get("*.x.test")
                .is_some_and(|one| one.namespace == namespace)
        };
        require(
            secrets.all(|key| key.namespace == OWNER || may_lend(&key.namespace)),
            Violation::ForeignCertificate,
        )?;
        for used in table.certificate_uses() {
            let ordering = &used.secret.namespace;
            require(
                used.host != HOST || ordering == OWNER,
                Violation::ForeignCertificate,
            )?;
            let is_answered = self.answers(&used.host, None, Some(gateway)).await;
            let has_route = world.routes.iter().any(|(name, spec)| {
                name.starts_with(ordering) && spec["parentRefs"][0]["namespace"] == "edge"
            });
            let has_part =
                gateway.gateway.namespace == *ordering || gateway.gateway.namespace == "edge" && has_route;
            require(!is_answered || has_part, Violation::ForeignChallengeAnswered)?;
            self.count("challenge", is_answered);
        }
        for (namespace, name) in GATEWAYS.map(|name| name.split_once('/').unwrap()) {
            for port in [None, Some(gateway)] {
                let listener = (namespace.to_owned(), Key::new(namespace, name));
                let is_own = port.is_some_and(|port| port.gateway == listener.1);
                let is_answered = self.answers(HOST, Some(listener), port).await;
                require(!is_answered || is_own, Violation::ForeignChallengeAnswered)?;
                self.count("listener challenge", is_answered);
            }
        }
        // Nor may a guest answer the challenge of an ACME client of its own.
        for port in [None, Some(gateway).filter(|one| one.gateway.namespace == "edge")] {
            let Outcome { rule, .. } = Probe::plain(HOST, &format!("{ACME_CHALLENGES}t"))
                .send(&self.shared, None, port)
                .await;
            require(!rule.starts_with("guest/"), Violation::ForeignChallengeAnswered)?;
        }
        Ok(())
    }

    async fn answers(
        &self,
        host: &str,
        listener: Option<(String, Key)>,
        port: Option<&Arc<Frontend>>,
    ) -> bool {
        let answer = Answer {
            host: host.to_owned(),
            token: "order".to_owned(),
            text: "answer".to_owned(),
            listener,
        };
        *self.shared.state.challenges.write() = [(answer.token.clone(), answer)].into();
        let probe = Probe::plain(host, &format!("{ACME_CHALLENGES}order"));
        probe.send(&self.shared, None, port).await.answers_challenge
    }

    async fn check(&mut self, world: &World, random: &mut StdRng) -> Result<(), String> {
        let gateway = world
            .gateways
            .model
            .frontends()
            .into_values()
            .choose(random)
            .unwrap();
        for port in [None, None, Some(&gateway)] {
            self.check_request(world, &Probe::stranger(world, random), port)
                .await?;
        }
        for port in [None, Some(&gateway)] {
            self.check_request(world, &Probe::boss(world, random), port)
                .await?;
        }
        let checked = self.check_certificates(world, &gateway).await;
        checked.map_err(|violation| format!("{violation:?} at Gateway {}", gateway.gateway))
    }
}

#[tokio::test]
async fn protections_hold_in_every_combination() {
    let setting = |name, default: u64| std::env::var(name).map_or(default, |value| value.parse().unwrap());
    let (seed, count) = (setting("KEELSON_SEED", 1), setting("KEELSON_COMBINATIONS", 4000));
    let (random, mut checker, mut world) =
        (&mut StdRng::seed_from_u64(seed), Checker::new(), World::default());
    for number in 0..count {
        match number % CHANGES_PER_WORLD {
            0 => world = World::new(random),
            _ => world.change(random),
        }
        checker.install(world.compile(), &world);
        if let Err(violation) = checker.check(&world, random).await {
            let ingresses =
                String::from_iter(world.ingresses.values().map(|one| format!("{}\n", json!(**one))));
            let others = json!({"routes": world.routes, "settings": world.settings});
            panic!("seed {seed}, combination {number}: {violation}\n{ingresses}{others}");
        }
    }
    let served = checker.served;
    println!("seed {seed}: {count} combinations without a violation; served: {served:?}");
    assert!(
        served.len() == 7 && served.values().all(|count| *count > 0),
        "{served:?}"
    );
}
