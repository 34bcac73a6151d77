//! Runs the claims for one address family on one interface.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Instant;

use anyhow::Context;
use k8s_openapi::api::core::v1::Service;
use keelson_client::{EventType, Recorder};
use keelson_hostnet::link::{Link, NeighbourSocket};
use keelson_hostnet::neighbour::{self, Kind, Message};
use tokio::sync::watch;

use super::claim::{Claim, Output, Role, State};

/// The addresses that this node may hold.
pub type Candidacies = BTreeMap<IpAddr, (Role, Arc<Service>)>;

pub struct Segment {
    port: Port,
    node: String,
    recorder: Recorder,
    candidates: BTreeMap<IpAddr, Candidate>,
}

struct Candidate {
    claim: Claim,
    service: Arc<Service>,
    _subscription: Option<OwnedFd>,
}

struct Port {
    link: Link,
    socket: NeighbourSocket,
}

impl Port {
    /// Returns whether a frame was sent. A lost one is made up for by the next announcement or query.
    fn send(&self, address: IpAddr, output: Option<Output>) -> bool {
        let frame = output.and_then(|output| match output {
            Output::Probe => Some(neighbour::probe(self.link.mac, address)),
            Output::Announcement => Some(neighbour::announcement(self.link.mac, address)),
            Output::ReplyTo(query) => query.reply(self.link.mac),
        });
        let log = |error: &_| tracing::debug!(%address, %error, "cannot send a frame");
        frame.is_some_and(|frame| self.socket.send(&frame).inspect_err(log).is_ok())
    }

    fn subscribe(&self, address: IpAddr) -> Option<OwnedFd> {
        let IpAddr::V6(address) = address else { return None };
        let log =
            |error: &_| tracing::warn!(%address, %error, "cannot join the solicited-node multicast group");
        self.link.subscribe(address).inspect_err(log).ok()
    }
}

impl Segment {
    pub fn open(link: Link, ipv6: bool, node: &str, recorder: Recorder) -> anyhow::Result<Self> {
        let socket = link
            .listen(ipv6)
            .with_context(|| format!("cannot open a packet socket on {}", link.name))?;
        Ok(Self {
            port: Port { link, socket },
            node: node.to_owned(),
            recorder,
            candidates: BTreeMap::new(),
        })
    }

    /// Runs until the sender is dropped.
    pub async fn run(mut self, mut candidacies: watch::Receiver<Candidacies>) {
        loop {
            let deadline = self
                .candidates
                .values()
                .map(|candidate| candidate.claim.deadline)
                .min();
            tokio::select! {
                changed = candidacies.changed() => match changed {
                    Ok(()) => self.update(&candidacies.borrow_and_update()),
                    Err(_) => return self.update(&Candidacies::new()),
                },
                received = self.port.socket.receive() => match received {
                    Ok(Some(message)) => self.receive(message),
                    Ok(None) => {}
                    Err(error) => tracing::warn!(interface = self.port.link.name, %error, "cannot receive"),
                },
                () = tokio::time::sleep_until(deadline.unwrap_or_else(Instant::now).into()),
                    if deadline.is_some() => self.tick(),
            }
        }
    }

    fn update(&mut self, wanted: &Candidacies) {
        let now = Instant::now();
        for (address, mut candidate) in self
            .candidates
            .extract_if(.., |address, _| !wanted.contains_key(address))
        {
            self.port.send(address, candidate.claim.step_down(now));
        }
        for (&address, (role, service)) in wanted {
            let candidate = self.candidates.entry(address).or_insert_with(|| Candidate {
                claim: Claim::new(self.port.link.mac, address, *role, now),
                service: service.clone(),
                _subscription: self.port.subscribe(address),
            });
            candidate.service = service.clone();
            self.port.send(address, candidate.claim.set_role(*role, now));
        }
    }

    fn receive(&mut self, message: Message) {
        let Some(Candidate { claim, service, .. }) = self.candidates.get_mut(&message.address) else {
            return;
        };
        // Our nodes answer a probe with an announcement, so a reply comes from another device.
        if (claim.state, message.kind) == (State::Probing, Kind::Reply) {
            let mac = message.sender.map(|byte| format!("{byte:02x}")).join(":");
            let text = format!("Not announcing {}: the device {mac} uses it", message.address);
            self.recorder
                .event(&**service, EventType::Warning, "AddressInUse", text);
        }
        self.port
            .send(message.address, claim.receive(message, Instant::now()));
    }

    fn tick(&mut self) {
        for (&address, Candidate { claim, service, .. }) in &mut self.candidates {
            let was_probing = claim.state == State::Probing;
            if self.port.send(address, claim.tick(Instant::now())) && was_probing {
                let text = format!(
                    "Announcing {address} from node {} on {}",
                    self.node, self.port.link.name
                );
                tracing::info!("{text}");
                self.recorder
                    .event(&**service, EventType::Normal, "Announcing", text);
            }
        }
    }
}
