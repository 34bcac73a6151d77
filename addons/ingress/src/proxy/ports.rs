//! Opens and closes the ports of Gateways on this node.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use keelson_base::Shutdown;
use keelson_base::health::Condition;
use socket2::{Domain, Socket, Type};
use tokio::sync::watch;

use super::server::Server;
use super::sockets::Kept;
use crate::flags::Flags;
use crate::limits::{RETRY_INTERVAL, UPDATE_INTERVAL_MIN};
use crate::routing::frontend::{Frontend, Frontends, Transport};

/// Dropping it closes the port and drains its connections.
struct OpenPort {
    frontend: watch::Sender<Arc<Frontend>>,
    closing: Shutdown,
    sockets: Vec<Kept>,
}

impl Drop for OpenPort {
    fn drop(&mut self) {
        self.closing.set();
    }
}

/// `--bind-address`, or else all addresses of the families that the node has.
pub fn bind_address(flags: &Flags) -> IpAddr {
    flags
        .bind_address
        .unwrap_or_else(|| match Socket::new(Domain::IPV6, Type::STREAM, None) {
            Ok(_) => Ipv6Addr::UNSPECIFIED.into(),
            Err(_) => Ipv4Addr::UNSPECIFIED.into(),
        })
}

/// Runs until it is cancelled, which closes the ports. `listening` fails while one cannot be opened.
pub async fn maintain(
    server: Arc<Server>,
    mut frontends: watch::Receiver<Frontends>,
    flags: Flags,
    listening: Condition,
) {
    let (mut ports, mut pause) = (BTreeMap::<u16, OpenPort>::new(), UPDATE_INTERVAL_MIN);
    loop {
        let mut wanted = frontends.borrow_and_update().clone();
        ports.retain(|number, port| {
            let old = port.frontend.borrow().clone();
            let is_same = |new: &Arc<Frontend>| {
                (&new.gateway, new.port, new.transport) == (&old.gateway, old.port, old.transport)
            };
            let new = wanted.extract_if(number..=number, |_, new| is_same(new)).next();
            new.map(|(_, new)| port.frontend.send_replace(new)).is_some()
        });
        let mut failure = None;
        for (number, frontend) in wanted {
            match open(&server, &flags, number, &frontend) {
                Ok(port) => _ = ports.insert(number, port),
                Err(error) => {
                    failure = Some(format!(
                        "cannot listen on port {number} for Gateway {}: {error}",
                        frontend.gateway
                    ))
                }
            }
        }
        let Some(failure) = failure else {
            listening.pass();
            pause = UPDATE_INTERVAL_MIN;
            _ = frontends.changed().await;
            continue;
        };
        // The first retries are quick, because a port that has changed its protocol may not be closed yet.
        if pause < RETRY_INTERVAL && pause * 2 >= RETRY_INTERVAL {
            tracing::error!("{failure}; retrying");
        }
        listening.fail(failure);
        pause = RETRY_INTERVAL.min(pause * 2);
        _ = tokio::time::timeout(pause, frontends.changed()).await;
    }
}

fn open(server: &Arc<Server>, flags: &Flags, number: u16, frontend: &Arc<Frontend>) -> io::Result<OpenPort> {
    let mut port = OpenPort {
        sockets: Vec::new(),
        frontend: watch::Sender::new(frontend.clone()),
        closing: Shutdown::default(),
    };
    let any = [bind_address(flags)];
    if frontend.transport != Transport::Udp {
        let (listener, kept) = server.sockets.listen((any[0], number).into())?;
        port.sockets.push(kept);
        server.listen_for_gateway(listener, port.frontend.subscribe(), port.closing.clone());
        return Ok(port);
    }
    // A reply must come from the address that the datagram was sent to, which a socket on all addresses does not ensure.
    let addresses = if any[0].is_unspecified() && !flags.node_ip.is_empty() {
        &flags.node_ip[..]
    } else {
        &any
    };
    for address in addresses {
        let kept = server.sockets.bind((*address, number).into(), Type::DGRAM)?;
        server.relay_datagrams(
            kept.try_clone()?.into(),
            port.frontend.subscribe(),
            port.closing.clone(),
        )?;
        port.sockets.push(kept);
    }
    Ok(port)
}
