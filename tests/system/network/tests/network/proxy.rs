//! kube-proxy against a real kernel: firewall reloads, conntrack, node port addresses and health checks.

use std::net::{IpAddr, TcpListener, UdpSocket};
use std::time::Duration;

use serde_json::{Value, json};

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
fn slow_pass_reopens_a_health_check_port_and_restores_a_sysctl() {
    let bed = Bed::new();
    let node = &bed.nodes[0];
    let _network = node.network(&[DUAL_STACK]);
    let pod = node.pod("x", "p");
    let spec = json!({"externalTrafficPolicy": "Local", "healthCheckNodePort": 31000,
        "ports": [{"port": 8, "targetPort": 80}]});
    bed.service(1, spec, &pod, &json!({}));
    let holder = node.netns.enter(|| TcpListener::bind("0.0.0.0:31000").unwrap());
    let _proxy = node.proxy(&[]);
    eventually([true; 2], || node.netns.reaches(&service_ips(1), 8));
    eventually(true, || {
        bed.api.has_event("s1", "FailedToStartServiceHealthcheck")
    });
    let sysctl = "/proc/sys/net/netfilter/nf_conntrack_tcp_timeout_close_wait";
    node.netns.sh(&format!("echo 7 > {sysctl}"));
    drop(holder);
    for ip in host_ips(1) {
        eventually(Some(200), || {
            Some(bed.outside.get((ip, 31000).into(), "/healthz")?.0)
        });
    }
    eventually("3600\n", || node.netns.sh(&format!("cat {sysctl}")));
}

#[test]
fn slow_pass_rebuilds_only_a_table_that_was_edited() {
    let bed = Bed::new();
    let node = &bed.nodes[0];
    let _network = node.network(&[DUAL_STACK]);
    let pod = node.pod("x", "p");
    let ports = json!([{"port": 8, "targetPort": 80}]);
    bed.service(1, json!({"ports": ports}), &pod, &json!({}));
    let sticky = json!({"sessionAffinity": "ClientIP", "externalTrafficPolicy": "Local",
        "ports": [{"port": 8, "nodePort": 30080, "targetPort": 80}]});
    bed.service(2, sticky, &pod, &json!({}));
    bed.service(3, json!({"ports": ports}), &pod, &json!({"ready": false}));
    let _proxy = node.proxy(&[]);
    let reached = |number| node.netns.reaches(&service_ips(number), 8);
    eventually([true; 2], || reached(2));
    let handle = || {
        node.netns
            .sh("nft --handle list table ip6 kube-proxy | sed -n 1p")
    };
    let before = handle();
    node.netns.sh("nft flush map ip kube-proxy endpoint-1");
    eventually([true; 2], || reached(1));
    eventually(true, || bed.api.has_event(&node.name(), "ServiceRulesRestored"));
    assert_eq!(handle(), before);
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
    let status = |ip| Some(bed.outside.get((ip, 31000).into(), "/healthz")?.0);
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
fn exits_and_keeps_its_rules_when_its_node_changes_address_or_is_deleted() {
    let bed = Bed::new();
    let node = &bed.nodes[0];
    let _network = node.network(&[DUAL_STACK]);
    let (pod, moved) = (node.pod("x", "p"), node.object(&host_ips(9)));
    let spec = json!({"ports": [{"port": 8, "targetPort": 80}]});
    for (number, is_deleted) in [(1, false), (2, true)] {
        let mut proxy = node.proxy(&[]);
        bed.service(number, spec.clone(), &pod, &json!({}));
        let reached = || node.netns.reaches(&service_ips(number), 8);
        eventually([true; 2], reached);
        assert_eq!(proxy.exit_code(), None);
        match is_deleted {
            true => bed.api.delete("nodes", moved.clone()),
            false => bed.api.apply("nodes", moved.clone()),
        }
        eventually(Some(1), || proxy.exit_code());
        eventually([true; 2], reached);
    }
}

#[test]
fn health_check_fails_while_the_node_does_not_exist() {
    let bed = Bed::new();
    let node = &bed.nodes[0];
    let object = node.object(&host_ips(1));
    bed.api.delete("nodes", object.clone());
    let _proxy = node.proxy(&[]);
    let status = |path| Some(bed.outside.get((host_ips(1)[0], 10256).into(), path)?.0);
    eventually(Some(200), || status("/livez"));
    assert_eq!(status("/healthz"), Some(503));
    bed.api.apply("nodes", object);
    eventually(Some(200), || status("/healthz"));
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
        std::thread::sleep(Duration::from_millis(100));
        before.is_some() && before == proxy.counters_if_asleep()
    });
}

#[test]
fn external_addresses_capture_no_cluster_ip_or_load_balancer_address() {
    let bed = Bed::new();
    let node = &bed.nodes[0];
    let _network = node.network(&[DUAL_STACK]);
    let pod = node.pod("x", "p");
    let balanced = ips("198.51.100.1", "2001:db8:1::1");
    let targets = [service_ips(2), balanced.clone()].concat();
    let status = |ips: &[IpAddr]| {
        json!({"loadBalancer": {"ingress": Value::from_iter(ips.iter().map(|ip| json!({"ip":
            ip})))}})
    };
    // The port of the pod that responds tells the Services apart.
    let publish = |namespace: &str, number, target: u16, mut spec: Value, status: Value| {
        for (ip, family) in pod.ips.iter().zip(["IPv4", "IPv6"]) {
            let metadata = json!({"namespace": namespace, "name": family,
                "labels": {"kubernetes.io/service-name": namespace}});
            let slice = json!({"metadata": metadata, "addressType": family, "endpoints": [{"addresses": [ip]}],
                "ports": [{"port": target, "protocol": "UDP"}]});
            bed.api.apply("endpointslices", slice);
        }
        (spec["type"], spec["clusterIPs"]) = ("LoadBalancer".into(), json!(service_ips(number)));
        spec["ports"] = json!([{"port": 8, "protocol": "UDP"}]);
        let metadata = json!({"namespace": namespace, "name": namespace});
        bed.api.apply(
            "services",
            json!({"metadata": metadata, "spec": spec, "status": status}),
        );
    };
    let responders = || {
        let flows = Vec::from_iter(targets.iter().map(|ip| node.netns.udp((*ip, 8).into())));
        std::thread::sleep(Duration::from_millis(40));
        let mut port = [0; 2];
        Vec::from_iter(
            flows
                .iter()
                .map(|flow| flow.recv(&mut port).map_or(0, |_| u16::from_be_bytes(port))),
        )
    };
    let proxy = node.proxy(&[]);
    publish(
        "a",
        1,
        81,
        json!({"externalIPs": targets[1..]}),
        status(&targets[..1]),
    );
    eventually([81; 4], responders);
    publish("owner", 2, 80, json!({}), status(&balanced));
    eventually([80; 4], responders);
    eventually(true, || bed.api.has_event("a", "AddressConflict"));
    drop(proxy);
    node.netns.sh("nft flush ruleset");
    let _proxy = node.proxy(&[]);
    eventually([80; 4], responders);
    bed.api.delete(
        "services",
        json!({"metadata": {"namespace": "owner", "name": "owner"}}),
    );
    eventually([81; 4], responders);
}
