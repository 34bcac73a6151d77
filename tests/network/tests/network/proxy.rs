//! kube-proxy against a real kernel: firewall reloads, conntrack, node port addresses and health checks.

use std::io::{Read, Write};
use std::net::{TcpStream, UdpSocket};

use serde_json::json;

use crate::bed::{Bed, DUAL_STACK, host_ips, ips, service_ips};
use crate::eventually;

#[test]
fn restores_rules_after_a_firewall_reload() {
    let bed = Bed::new();
    let node = &bed.nodes[0];
    let _programs = (node.network(&[DUAL_STACK]), node.proxy(&[]));
    let pod = node.pod("x", "p");
    bed.service(
        1,
        json!({"ports": [{"port": 8, "targetPort": 80}]}),
        &pod,
        &json!({}),
    );
    let stale_copy = "nft 'flush ruleset; table ip kube-proxy { chain services { counter; }; }'";
    for script in [
        "true",
        "nft flush ruleset",
        "nft flush table ip6 kube-proxy",
        stale_copy,
    ] {
        node.netns.sh(script);
        eventually([true; 2], || node.netns.reaches(&service_ips(1), 8));
    }
}

#[test]
fn udp_flows_follow_a_new_service_and_a_changed_target_port() {
    let bed = Bed::new();
    let node = &bed.nodes[0];
    let _network = node.network(&[DUAL_STACK]);
    let pod = node.pod("x", "p");
    let responder = |flow: &UdpSocket| {
        let mut port = [0; 2];
        while flow.recv(&mut port).is_ok() {}
        _ = flow.send(b"?");
        u16::from_be_bytes(port)
    };
    // These flows begin before any rule translates them.
    let flows: Vec<_> = host_ips(1)
        .into_iter()
        .map(|ip| bed.outside.udp((ip, 30053).into()))
        .collect();
    let mut proxy = None;
    for target in [80, 81] {
        let port = json!({"port": 53, "protocol": "UDP", "nodePort": 30053, "targetPort": target});
        bed.service(1, json!({"ports": [port]}), &pod, &json!({}));
        proxy.get_or_insert_with(|| node.proxy(&[]));
        eventually([target; 2], || flows.iter().map(responder).collect::<Vec<_>>());
    }
}

#[test]
fn node_ports_follow_interface_addresses() {
    let bed = Bed::new();
    let node = &bed.nodes[0];
    let _network = node.network(&[DUAL_STACK]);
    let pod = node.pod("x", "p");
    bed.service(
        1,
        json!({"ports": [{"port": 8, "nodePort": 30080, "targetPort": 80}]}),
        &pod,
        &json!({}),
    );
    let reached = || bed.outside.reaches(&[host_ips(1)[0], host_ips(77)[0]], 30080);
    let proxy = node.proxy(&["--proxy-mode=iptables"]);
    eventually([true, false], reached);
    node.netns.sh("ip address add 192.0.2.77/32 dev eth0");
    eventually([true, true], reached);
    drop(proxy);
    let _proxy = node.proxy(&["--nodeport-addresses=192.0.2.64/26"]);
    eventually([false, true], reached);
}

#[test]
fn local_traffic_policy_drains_terminating_endpoints_and_serves_other_nodes() {
    let bed = Bed::new();
    let _programs = (
        bed.networks(&[DUAL_STACK]),
        bed.nodes.each_ref().map(|node| node.proxy(&[])),
    );
    let pod = bed.nodes[0].pod("x", "p");
    let external = ips("198.51.100.1", "2001:db8:1::1");
    let spec = json!({"externalTrafficPolicy": "Local", "healthCheckNodePort": 31000, "externalIPs": external,
        "ports": [{"port": 8, "targetPort": 80}]});
    let status = |ip| {
        let mut stream = bed.outside.enter(|| TcpStream::connect((ip, 31000))).ok()?;
        stream.write_all(b"GET /healthz HTTP/1.0\r\n\r\n").ok()?;
        let mut response = String::new();
        stream.read_to_string(&mut response).ok()?;
        response.split(' ').nth(1)?.parse::<u16>().ok()
    };
    for (ready, code) in [(true, 200), (false, 503)] {
        bed.service(
            1,
            spec.clone(),
            &pod,
            &json!({"ready": ready, "serving": true, "terminating": !ready}),
        );
        for ip in host_ips(1) {
            eventually(Some(code), || status(ip));
        }
        eventually([true; 2], || bed.nodes[1].netns.reaches(&external, 8));
    }
}

#[test]
fn sleeps_while_an_initial_list_is_missing() {
    let bed = Bed::new();
    *bed.api.failing.lock() = Some(("endpointslices", 500));
    let proxy = bed.nodes[0].proxy(&[]);
    eventually(true, || {
        bed.api.watched.lock().iter().any(|resource| resource == "nodes")
    });
    eventually(true, || {
        let before = proxy.counters_if_asleep();
        std::thread::sleep(std::time::Duration::from_millis(100));
        before.is_some() && before == proxy.counters_if_asleep()
    });
}
