//! Measures paths through a network that is a function.

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::targets::Candidates;
use super::*;
use crate::plan::{Backend, Link, Member};

struct Bed {
    paths: Paths,
    now: Instant,
    rng: StdRng,
    sent: usize,
    changes: Vec<Path>,
}

fn path(is_tunnelled: bool, mtu: Option<u32>) -> Path {
    Path { is_tunnelled, mtu }
}

fn is_direct(probe: &Probe) -> bool {
    probe.lane.remote != probe.lane.next_hop
}

fn from(lane: Lane, message: Message) -> Received {
    Received {
        remote: lane.remote,
        local: lane.local,
        message,
    }
}

impl Bed {
    fn new(nodes: u16, backend: Backend, installed: Path) -> Self {
        let members = Vec::from_iter((1..=nodes).map(u16::to_be_bytes).map(|[high, low]| Member {
            name: format!("{high}-{low}"),
            pod_cidrs: vec![IpNet::new_assert([10, high, low, 0].into(), 24)],
            addresses: vec![[172, 16, high, low].into()],
        }));
        let link = Link {
            index: 2,
            net: "172.16.0.1/16".parse().unwrap(),
            mtu: 1500,
        };
        let targets = Candidates::new(&members[0], &members, &[link], backend)
            .unwrap()
            .targets();
        let (mut paths, now) = (Paths::default(), Instant::now());
        paths.retarget(&targets, &[(members[1].pod_cidrs[0], installed)].into(), now);
        Self {
            paths,
            now,
            rng: StdRng::seed_from_u64(1),
            sent: 0,
            changes: Vec::new(),
        }
    }

    /// Returns the first path after that time.
    fn run(&mut self, seconds: u32, mut is_answered: impl FnMut(&Probe) -> bool) -> Path {
        for _ in 0..seconds * 10 {
            self.now += TICK;
            let step = self.paths.tick(self.now, || self.rng.random());
            assert!(step.probes.len() <= 3 * ROUNDS_MAX);
            self.sent += step.probes.len();
            self.changes.extend(step.changed.iter().map(|(_, path)| path));
            for probe in step.probes.into_iter().filter(&mut is_answered) {
                if let Message::Request(nonce) = Received::parse(&probe.encode()).unwrap().message {
                    self.paths.receive(from(probe.lane, Message::Reply(nonce)));
                }
            }
        }
        self.paths.entries.values().next().unwrap().path
    }
}

#[test]
fn follows_the_network_there_and_back() {
    let mut bed = Bed::new(2, Backend::Auto, Path::default());
    assert_eq!(bed.run(1, |probe| !is_direct(probe)), path(true, None));
    assert_eq!(
        bed.run(30, |probe| !is_direct(probe) && probe.bytes <= 1400),
        path(true, Some(1350))
    );
    for (limit, mtu) in [
        (1400, Some(1400)),
        (1499, Some(1499)),
        (100, Some(576)),
        (1500, None),
    ] {
        assert_eq!(bed.run(30, |probe| probe.bytes <= limit), path(false, mtu));
    }
}

#[test]
fn a_silent_node_keeps_its_installed_path() {
    for installed in [path(false, None), path(false, Some(1300)), path(true, Some(1300))] {
        assert_eq!(
            Bed::new(2, Backend::Auto, installed).run(60, |_| false),
            installed
        );
    }
}

#[test]
fn sends_no_pod_address_to_a_node_that_does_not_answer() {
    let mut bed = Bed::new(2, Backend::Auto, Path::default());
    // It joins, runs, and reboots.
    for is_running in [false, true, false] {
        bed.run(55, |probe| {
            assert!(is_running || !is_direct(probe));
            is_running
        });
    }
}

#[test]
fn the_vxlan_backend_never_becomes_direct() {
    assert_eq!(
        Bed::new(2, Backend::Vxlan, Path::default()).run(60, |_| true),
        path(true, None)
    );
}

#[test]
fn random_loss_starts_no_tunnel() {
    let (mut bed, mut rng) = (
        Bed::new(2, Backend::Auto, Path::default()),
        StdRng::seed_from_u64(2),
    );
    bed.run(3600, |_| rng.random_bool(0.8));
    assert!(bed.changes.iter().all(|path| !path.is_tunnelled));
}

#[test]
fn packets_without_the_nonce_change_no_path() {
    for installed in [path(false, None), path(true, None)] {
        let mut bed = Bed::new(2, Backend::Auto, installed);
        let lanes = Vec::from_iter(bed.paths.lanes.values().map(|(lane, _)| *lane));
        for guess in 0..100 {
            for message in [Message::Reply(guess), Message::Request(guess), Message::Notice] {
                lanes
                    .iter()
                    .for_each(|lane| _ = bed.paths.receive(from(*lane, message)));
            }
            assert_eq!(bed.run(1, |_| false), installed);
        }
        let stranger = Lane {
            remote: [192, 0, 2, 9].into(),
            ..lanes[0]
        };
        assert!(bed.paths.receive(from(stranger, Message::Request(1))).is_none());
    }
}

#[test]
fn a_large_cluster_costs_25_probes_a_second() {
    let mut bed = Bed::new(1001, Backend::Auto, Path::default());
    bed.run(400, |_| true);
    assert!(bed.paths.is_settled());
    assert_eq!(bed.sent, 400 * 25);
}

#[test]
fn refuses_short_and_unknown_packets() {
    for address in ["192.0.2.1", "2001:db8::1"].map(|text| text.parse().unwrap()) {
        let lane = Lane {
            local: address,
            remote: address,
            next_hop: address,
        };
        let mut bytes = Probe::small(lane, Message::Reply(7)).encode();
        assert_eq!(Received::parse(&bytes), Some(from(lane, Message::Reply(7))));
        assert!((0..bytes.len()).all(|length| Received::parse(&bytes[..length]).is_none()));
        bytes[packet::header_bytes(address.is_ipv6()) + 12] = 9;
        assert_eq!(Received::parse(&bytes), None);
    }
}
