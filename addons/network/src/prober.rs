//! Sends and receives the probes of `paths`.
//!
//! Packet sockets see a probe before reverse path filtering does, so a way can be tried while another is in use. They
//! also need no VXLAN device, so that port stays closed until a tunnel is needed.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::io::{self, Read};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use ipnet::IpNet;
use nix::libc::{
    BPF_ABS, BPF_B, BPF_H, BPF_JEQ, BPF_JMP, BPF_LD, BPF_RET, BPF_W, ETH_P_IP, ETH_P_IPV6, IPPROTO_RAW,
    PACKET_HOST, SKF_AD_IFINDEX, SKF_AD_OFF, SKF_AD_PKTTYPE,
};
use parking_lot::Mutex;
use socket2::{Domain, SockFilter, Socket, Type};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::{Notify, watch};

use crate::paths::packet::{self, Probe, Received, SMALL_BYTES, UDP};
use crate::paths::{Path, Paths, TICK, Target};
use crate::render::{PROBE_MAGIC, VXLAN_PORT};

/// Packets of one family that are read in a tick. The kernel drops the rest of a flood.
const RECEIVED_MAX: usize = 500;
const RETRY: Duration = Duration::from_secs(60);

#[derive(Default)]
pub struct Prober {
    paths: Mutex<Paths>,
    /// The interfaces on which probes count. Pods are on none of them.
    links: watch::Sender<BTreeSet<u32>>,
    wake: Notify,
}

impl Prober {
    /// See [`Paths::retarget`].
    pub fn retarget(
        &self,
        targets: &BTreeMap<IpNet, Target>,
        installed: &BTreeMap<IpNet, Path>,
        links: impl Iterator<Item = u32>,
    ) -> BTreeMap<IpNet, Path> {
        let paths = self.paths.lock().retarget(targets, installed, Instant::now());
        let links = links.filter(|_| !targets.is_empty()).collect();
        if *self.links.borrow() != links {
            self.links.send_replace(links);
        }
        self.wake.notify_one();
        paths
    }

    pub fn is_settled(&self) -> bool {
        self.paths.lock().is_settled()
    }

    /// Measures, and notifies `changed` of the results.
    pub async fn run(&self, changed: &Notify) -> anyhow::Result<()> {
        let mut wanted = self.links.subscribe();
        loop {
            let links = wanted.borrow_and_update().clone();
            let work = async {
                let [ipv4, ipv6] = [listen(false, &links)?, listen(true, &links)?];
                tokio::try_join!(self.receive(ipv4), self.receive(ipv6), self.measure(changed))
            };
            tokio::select! {
                outcome = wanted.changed() => outcome?,
                outcome = work, if !links.is_empty() => {
                    let Err(error) = outcome;
                    tracing::warn!(%error, "cannot measure the paths to other nodes, which needs CAP_NET_RAW");
                    tokio::time::sleep(RETRY).await;
                }
            }
        }
    }

    async fn measure(&self, changed: &Notify) -> io::Result<Infallible> {
        loop {
            let step = self.paths.lock().tick(Instant::now(), rand::random);
            step.probes.iter().for_each(send);
            for (range, path) in &step.changed {
                tracing::info!(%range, vxlan = path.is_tunnelled, mtu = path.mtu, "measured a new path");
            }
            if step.has_news || !step.changed.is_empty() {
                changed.notify_one();
            }
            tokio::time::sleep(TICK).await;
            let due = self.paths.lock().next_due(Instant::now());
            match due {
                Some(due) => _ = tokio::time::timeout_at(due.into(), self.wake.notified()).await,
                None => self.wake.notified().await,
            }
        }
    }

    async fn receive(&self, socket: AsyncFd<Socket>) -> io::Result<Infallible> {
        let mut bytes = [0; SMALL_BYTES as usize];
        loop {
            let end_of_tick = tokio::time::Instant::now() + TICK;
            for _ in 0..RECEIVED_MAX {
                let length = socket
                    .async_io(Interest::READABLE, |mut socket| socket.read(&mut bytes))
                    .await?;
                let reply =
                    Received::parse(&bytes[..length]).and_then(|packet| self.paths.lock().receive(packet));
                reply.iter().for_each(send);
                self.wake.notify_one();
            }
            tokio::time::sleep_until(end_of_tick).await;
        }
    }
}

/// Each probe has its own socket, because those that wait for a dead neighbour would fill a shared buffer.
fn send(probe: &Probe) {
    let next_hop = SocketAddr::new(probe.lane.next_hop, 0);
    let socket = Socket::new(
        Domain::for_address(next_hop),
        Type::RAW.nonblocking(),
        Some(IPPROTO_RAW.into()),
    );
    if let Err(error) = socket.and_then(|socket| socket.send_to(&probe.encode(), &next_hop.into())) {
        tracing::debug!(%error, to = %probe.lane.remote, "cannot send a probe");
    }
}

fn listen(is_ipv6: bool, links: &BTreeSet<u32>) -> io::Result<AsyncFd<Socket>> {
    let ethertype = if is_ipv6 { ETH_P_IPV6 } else { ETH_P_IP } as u16;
    let socket = Socket::new(
        Domain::PACKET,
        Type::DGRAM.nonblocking(),
        Some(i32::from(ethertype.to_be()).into()),
    )?;
    socket.attach_filter(&filter(is_ipv6, links))?;
    #[expect(deprecated, reason = "sound for a Socket, which owns its descriptor")]
    AsyncFd::new(socket)
}

/// Has the kernel deliver only probes for this host that arrive on `links`.
fn filter(is_ipv6: bool, links: &BTreeSet<u32>) -> Vec<SockFilter> {
    let load =
        |width: u32, offset: i32| SockFilter::new((BPF_LD | width | BPF_ABS) as u16, 0, 0, offset as u32);
    let skip = |if_equal: bool, value| {
        SockFilter::new(
            (BPF_JMP | BPF_JEQ) as u16,
            if_equal.into(),
            (!if_equal).into(),
            value,
        )
    };
    let deliver = |bytes| SockFilter::new(BPF_RET as u16, 0, 0, bytes);
    let (protocol, udp) = (if is_ipv6 { 6 } else { 9 }, packet::header_bytes(is_ipv6) as i32);
    let mut program = Vec::new();
    for (width, offset, value) in [
        (BPF_B, protocol, UDP.into()),
        (BPF_H, udp + 2, VXLAN_PORT.into()),
        (BPF_W, udp + 8, PROBE_MAGIC),
        (BPF_W, SKF_AD_OFF + SKF_AD_PKTTYPE, PACKET_HOST.into()),
    ] {
        program.extend([load(width, offset), skip(true, value), deliver(0)]);
    }
    program.push(load(BPF_W, SKF_AD_OFF + SKF_AD_IFINDEX));
    program.extend(
        links
            .iter()
            .flat_map(|index| [skip(false, *index), deliver(SMALL_BYTES)]),
    );
    program.push(deliver(0));
    program
}
