//! Each port answers another client while one holds as many connections as it can.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use serde_json::json;

use crate::bed::{Bed, host_ips};
use crate::eventually;

/// A query for `a.cluster.local`, framed for TCP.
const QUERY: &[u8] = b"\0\x21\0\x01\x01\0\0\x01\0\0\0\0\0\0\x01a\x07cluster\x05local\0\0\x01\0\x01";

/// Opens connections from the second node and sends nothing.
fn flood(bed: &Bed, address: SocketAddr, count: usize) -> Vec<TcpStream> {
    let connect = |_| TcpStream::connect(address).unwrap();
    bed.nodes[1].netns.enter(|| (0..count).map(connect).collect())
}

#[test]
fn kube_proxy_answers_while_its_ports_are_flooded() {
    let bed = Bed::new();
    let _proxy = bed.nodes[0].proxy(&["--metrics-bind-address=0.0.0.0:10249"]);
    let spec = json!({"clusterIPs": ["10.96.0.1"], "healthCheckNodePort": 31000});
    bed.api.apply(
        "services",
        json!({"metadata": {"namespace": "x", "name": "s"}, "spec": spec}),
    );
    for (port, expected) in [(10256, 200), (10249, 200), (31000, 503)] {
        let address = (host_ips(1)[0], port).into();
        let status = || Some(bed.outside.get(address, "/healthz")?.0);
        eventually(Some(expected), status);
        let _held = flood(&bed, address, 64);
        assert_eq!(status(), Some(expected), "port {port}");
    }
}

#[test]
fn dns_answers_over_tcp_while_its_port_is_flooded() {
    let bed = Bed::new();
    let own = [
        "--node-name=n1",
        "--node-ip=192.0.2.1",
        "--no-publish",
        "--allow-from=192.0.2.0/24",
    ];
    let _dns = bed.nodes[0].spawn("cluster-dns", &own, &["--resolv-conf=/dev/null"]);
    let address = (host_ips(1)[0], 53).into();
    let is_answered = || {
        let mut stream = bed.outside.enter(|| TcpStream::connect(address)).ok()?;
        // Less than the idle timeout, after which the held connections would end anyway.
        stream.set_read_timeout(Some(Duration::from_secs(8))).unwrap();
        stream.write_all(QUERY).ok()?;
        stream.read_exact(&mut [0; 14]).ok()
    };
    eventually(Some(()), is_answered);
    let _held = flood(&bed, address, 160);
    assert_eq!(is_answered(), Some(()));
}
