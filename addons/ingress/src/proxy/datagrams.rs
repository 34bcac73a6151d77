//! Relays the datagrams of a UDP listener. Each client address has a session with one endpoint.

use std::cell::RefCell;
use std::collections::HashMap;
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use keelson_base::Shutdown;
use parking_lot::Mutex;
use socket2::SockRef;
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::pipeline::{Upstream, Verdict};
use super::shared::Shared;
use crate::limits::gateway::{UDP_IDLE_TIMEOUT, UDP_REPLY_GRACE, UDP_SESSIONS_MAX};
use crate::routing::Route;
use crate::routing::backend::Backend;
use crate::routing::frontend::Frontend;

const DATAGRAM_BYTES_MAX: usize = u16::MAX as usize;

thread_local! {
    static BUFFER: RefCell<Vec<u8>> = RefCell::new(vec![0; DATAGRAM_BYTES_MAX]);
}

struct Session {
    route: Weak<Route>,
    backend: Arc<Backend>,
    endpoint: SocketAddr,
    link: Arc<Link>,
    replies: AbortOnDropHandle<()>,
    /// Counts against the client's limits.
    _verdict: Verdict,
}

struct Link {
    socket: UdpSocket,
    used: Mutex<Instant>,
}

struct Relay {
    shared: Arc<Shared>,
    socket: Arc<UdpSocket>,
    frontend: watch::Receiver<Arc<Frontend>>,
    sessions: HashMap<SocketAddr, Session>,
}

/// Runs until `closing` is set.
pub async fn serve(
    shared: Arc<Shared>,
    socket: UdpSocket,
    frontend: watch::Receiver<Arc<Frontend>>,
    closing: Shutdown,
) {
    shared.udp_ports.fetch_add(1, Ordering::Relaxed);
    let socket = Arc::new(socket);
    let mut relay = Relay {
        shared,
        socket: socket.clone(),
        frontend,
        sessions: HashMap::new(),
    };
    let mut sweep = tokio::time::interval(UDP_IDLE_TIMEOUT / 4);
    let mut closed = std::pin::pin!(closing.wait());
    loop {
        tokio::select! {
            () = &mut closed => break,
            _ = sweep.tick() => relay.sessions.retain(|_,
                session| session.link.used.lock().elapsed() < UDP_IDLE_TIMEOUT),
            _ = socket.readable() => BUFFER.with_borrow_mut(|buffer| {
                if let Ok((length, client)) = socket.try_recv_from(buffer) {
                    relay.forward(client, &buffer[..length]);
                }
            }),
        }
        tokio::task::consume_budget().await;
    }
    if !relay.sessions.is_empty() {
        tokio::time::sleep(UDP_REPLY_GRACE).await;
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.shared.udp_ports.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Relay {
    /// Returns `None` if the datagram is dropped.
    fn forward(&mut self, client: SocketAddr, datagram: &[u8]) -> Option<()> {
        let (frontend, session) = (self.frontend.borrow().clone(), self.sessions.remove(&client));
        let route = frontend
            .route(frontend.listener("")?, "", None, &self.shared.table().settings)
            .ok()?;
        let session = session
            .filter(|session| session.is_current(&route))
            .or_else(|| self.open(client, &route))?;
        let link = &self.sessions.entry(client).or_insert(session).link;
        *link.used.lock() = Instant::now();
        // tokio does not know yet that a new socket is writable.
        SockRef::from(&link.socket).send(datagram).ok().map(drop)
    }

    fn open(&mut self, client: SocketAddr, route: &Arc<Route>) -> Option<Session> {
        let backend = route.action.next_backend()?.clone();
        let verdict = Verdict::for_stream(&self.shared, route.clone(), client.ip().to_canonical()).ok()?;
        let Upstream { endpoints, turn, .. } = Upstream::of_rule(&self.shared, &verdict, &backend).ok()?;
        let endpoint = endpoints.addresses[turn % endpoints.addresses.len()];
        self.make_room();
        let any: IpAddr = if endpoint.is_ipv4() {
            Ipv4Addr::UNSPECIFIED.into()
        } else {
            Ipv6Addr::UNSPECIFIED.into()
        };
        let socket = std::net::UdpSocket::bind((any, 0)).ok()?;
        socket.connect(endpoint).and(socket.set_nonblocking(true)).ok()?;
        let link = Arc::new(Link {
            socket: UdpSocket::from_std(socket).ok()?,
            used: Instant::now().into(),
        });
        let replies = AbortOnDropHandle::new(tokio::spawn(relay_replies(
            link.clone(),
            self.socket.clone(),
            client,
        )));
        Some(Session {
            route: Arc::downgrade(route),
            backend,
            endpoint,
            link,
            replies,
            _verdict: verdict,
        })
    }

    /// The ports share the limit equally. A full one ends the eighth of its sessions that have been idle longest.
    fn make_room(&mut self) {
        let share = (UDP_SESSIONS_MAX / self.shared.udp_ports.load(Ordering::Relaxed)).max(1);
        if let Some(excess) = self.sessions.len().checked_sub(share) {
            let mut times = Vec::from_iter(self.sessions.values().map(|session| *session.link.used.lock()));
            let (_, newest_ended, _) = times.select_nth_unstable(excess + share / 8);
            self.sessions
                .retain(|_, session| *session.link.used.lock() > *newest_ended);
        }
    }
}

impl Session {
    fn is_current(&self, route: &Arc<Route>) -> bool {
        self.route.as_ptr() == Arc::as_ptr(route)
            && !self.replies.is_finished()
            && self
                .backend
                .endpoints()
                .is_ok_and(|endpoints| endpoints.addresses.contains(&self.endpoint))
    }
}

/// Ends when the endpoint is unreachable, so that the client's next datagram goes to another.
async fn relay_replies(link: Arc<Link>, listener: Arc<UdpSocket>, client: SocketAddr) {
    while link
        .socket
        .ready(Interest::READABLE | Interest::ERROR)
        .await
        .is_ok_and(|ready| !ready.is_error())
    {
        let received = BUFFER.with_borrow_mut(|buffer| {
            link.socket
                .try_recv(buffer)
                .map(|length| _ = listener.try_send_to(&buffer[..length], client))
        });
        match received {
            Ok(()) => *link.used.lock() = Instant::now(),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(_) => return,
        }
        tokio::task::consume_budget().await;
    }
}
