//! Two dual-stack nodes and an external host on one switch. Pods are attached by the real CNI plugins.

use std::net::{IpAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::Arc;

use serde_json::{Value, json};

use crate::api::Api;
use crate::eventually;
use crate::netns::Netns;

pub const DUAL_STACK: &str = "--cluster-cidr=10.244.0.0/16,fd00:244::/48";
/// The ports that every pod and the external host listen on.
pub const PORTS: [u16; 2] = [80, 81];
/// The last part of the external host's addresses.
pub const OUTSIDE: usize = 9;

pub fn ips(v4: &str, v6: &str) -> Vec<IpAddr> {
    vec![v4.parse().unwrap(), v6.parse().unwrap()]
}

pub fn host_ips(number: usize) -> Vec<IpAddr> {
    ips(&format!("192.0.2.{number}"), &format!("2001:db8::{number}"))
}

pub fn service_ips(number: usize) -> Vec<IpAddr> {
    ips(&format!("10.96.0.{number}"), &format!("fd00:96::{number}"))
}

/// Killed when dropped.
pub struct Process(Child);

impl Process {
    /// The scheduler's counters of each thread; `None` if one is runnable.
    pub fn counters_if_asleep(&self) -> Option<Vec<String>> {
        let threads = std::fs::read_dir(format!("/proc/{}/task", self.0.id())).unwrap();
        threads
            .map(|thread| {
                let status = std::fs::read_to_string(thread.ok()?.path().join("status")).ok()?;
                status.contains("S (sleeping)").then(|| {
                    status
                        .lines()
                        .filter(|line| line.contains("ctxt_switches"))
                        .collect()
                })
            })
            .collect()
    }

    /// `None` while it runs.
    pub fn exit_code(&mut self) -> Option<i32> {
        self.0.try_wait().unwrap()?.code()
    }

    pub fn wait(mut self) {
        assert!(self.0.wait().unwrap().success());
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        _ = self.0.kill();
        _ = self.0.wait();
    }
}

pub struct Bed {
    pub api: Arc<Api>,
    pub outside: Netns,
    pub nodes: [Node; 2],
}

pub struct Node {
    pub number: usize,
    pub netns: Netns,
    pub dir: tempfile::TempDir,
}

pub struct Pod {
    pub netns: Netns,
    pub ips: Vec<IpAddr>,
    /// Not sent to the API until a test does so.
    pub object: Value,
}

fn address_commands(number: usize) -> String {
    format!(
        "ip address add 192.0.2.{number}/24 dev eth0; ip address add 2001:db8::{number}/64 dev eth0 nodad; \
         ip link set eth0 up"
    )
}

impl Bed {
    pub fn new() -> Self {
        let (api, outside) = (Arc::new(Api::default()), Netns::new());
        outside.sh("ip link add eth0 type bridge");
        outside.sh(&address_commands(OUTSIDE));
        listen(&outside, &host_ips(OUTSIDE));
        let nodes = [1, 2].map(|number| {
            let node = Node {
                number,
                netns: Netns::new(),
                dir: tempfile::tempdir().unwrap(),
            };
            let peer = node.netns.path();
            outside.sh(&format!(
                "ip link add n{number} up master eth0 type veth peer name eth0 netns {peer}"
            ));
            node.netns.sh(&address_commands(number));
            for gateway in host_ips(OUTSIDE) {
                node.netns.sh(&format!("ip route add default via {gateway}"));
            }
            api.clone()
                .serve(node.netns.enter(|| TcpListener::bind("127.0.0.1:6443").unwrap()));
            api.apply("nodes", node.object(&host_ips(number)));
            node.write(
                "kubeconfig",
                &json!({"current-context": "c", "users": [{"name": "c", "user": {}}],
                "contexts": [{"name": "c", "context": {"cluster": "c", "user": "c"}}],
                "clusters": [{"name": "c", "cluster": {"server": "http://127.0.0.1:6443"}}]}),
            );
            node
        });
        Self { api, outside, nodes }
    }

    /// Replaces the rules for packets that cross the switch.
    pub fn filter(&self, rules: &str) {
        self.outside.sh(&format!(
            "echo 1 | tee /proc/sys/net/bridge/bridge-nf-call-ip*tables
             nft 'table inet switch; delete table inet switch
             table inet switch {{ chain forward {{ type filter hook forward priority 0; {rules}; }}; }}'"
        ));
    }

    /// Turns on strict reverse path filtering, and has the nodes send packets of the size that a wire would carry.
    pub fn strict() -> Self {
        let bed = Self::new();
        for node in &bed.nodes {
            node.netns
                .sh("echo 1 | tee /proc/sys/net/ipv4/conf/*/rp_filter; ip link set eth0 gso_max_segs 1");
        }
        bed
    }

    /// Starts keelson-network on both nodes.
    pub fn networks(&self, flags: &[&str]) -> [Process; 2] {
        self.nodes.each_ref().map(|node| node.network(flags))
    }

    /// Publishes a Service with `pod` as its endpoint. Each port needs a `targetPort`.
    pub fn service(&self, number: usize, mut spec: Value, pod: &Pod, conditions: &Value) {
        let name = format!("s{number}");
        let mut ports = spec["ports"].as_array().unwrap().clone();
        for port in &mut ports {
            port["port"] = port["targetPort"].clone();
        }
        for (ip, family) in pod.ips.iter().zip(["IPv4", "IPv6"]) {
            let labels = json!({"kubernetes.io/service-name": name});
            let endpoint = json!({"addresses": [ip], "nodeName": pod.object["spec"]["nodeName"],
                "conditions": conditions});
            let metadata = json!({"namespace": "x", "name": format!("{name}-{family}"), "labels": labels});
            self.api.apply(
                "endpointslices",
                json!({"metadata": metadata, "addressType": family, "ports": ports, "endpoints": [endpoint]}),
            );
        }
        spec["clusterIPs"] = json!(service_ips(number));
        self.api.apply(
            "services",
            json!({"metadata": {"namespace": "x", "name": name}, "spec": spec}),
        );
    }
}

impl Node {
    pub fn name(&self) -> String {
        format!("n{}", self.number)
    }

    pub fn object(&self, addresses: &[IpAddr]) -> Value {
        let addresses: Value = addresses
            .iter()
            .map(|ip| json!({"type": "InternalIP", "address": ip}))
            .collect();
        let cidrs = [
            format!("10.244.{}.0/24", self.number),
            format!("fd00:244:0:{}::/64", self.number),
        ];
        let metadata = json!({"name": self.name(), "creationTimestamp": "2026-01-01T00:00:00Z"});
        json!({"metadata": metadata, "spec": {"podCIDRs": cidrs}, "status": {"addresses": addresses}})
    }

    pub fn write(&self, name: &str, content: &Value) {
        let path = self.dir.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, content.to_string()).unwrap();
    }

    pub fn conf(&self) -> PathBuf {
        self.dir.path().join("net.d/10-keelson.conflist")
    }

    /// Writes a line for each later change of a device to `log`.
    pub fn monitor_links(&self, log: &Path) -> Process {
        let mut command = Command::new("ip");
        command
            .args(["-oneline", "monitor", "link"])
            .stdout(std::fs::File::create(log).unwrap());
        let monitor = Process(self.netns.enter(|| command.spawn().unwrap()));
        eventually(true, || {
            self.netns.sh("ip link set lo alias monitored");
            log.metadata().unwrap().len() > 0
        });
        monitor
    }

    pub fn spawn(&self, program: &str, own: &[&str], flags: &[&str]) -> Process {
        let built = std::env::current_exe().unwrap().with_file_name("..");
        let path = std::env::var_os("KEELSON_BIN")
            .map_or(built, PathBuf::from)
            .join(program);
        let mut command = Command::new(
            path.canonicalize()
                .expect("build the workspace or set KEELSON_BIN"),
        );
        command
            .current_dir(&self.dir)
            .arg("--kubeconfig=kubeconfig")
            .args(own)
            .args(flags);
        Process(self.netns.enter(|| command.spawn()).unwrap())
    }

    pub fn network(&self, flags: &[&str]) -> Process {
        self.spawn(
            "keelson-network",
            &[
                "--node-name",
                &self.name(),
                "--cni-conf-dir=net.d",
                "--cni-state-dir=cni",
            ],
            flags,
        )
    }

    /// keelson-network's answer about the pod network: `ok`, or the reason why not.
    pub fn readiness(&self) -> String {
        self.check("pod-network")
    }

    fn check(&self, name: &str) -> String {
        let response = self
            .netns
            .get(([127, 0, 0, 1], 10265).into(), &format!("/readyz/{name}"));
        response.map(|(_, body)| body).unwrap_or_default()
    }

    #[track_caller]
    pub fn wait_unready(&self, reason: &str) {
        self.wait_for_check("pod-network", reason);
    }

    #[track_caller]
    pub fn wait_for_check(&self, name: &str, reason: &str) {
        eventually(reason, || {
            let found = self.check(name);
            if found.contains(reason) {
                reason.to_owned()
            } else {
                found
            }
        });
    }

    pub fn proxy(&self, flags: &[&str]) -> Process {
        // The conntrack table's size is shared with the host.
        self.spawn(
            "kube-proxy",
            &[
                "--hostname-override",
                &self.name(),
                DUAL_STACK,
                "--conntrack-max-per-core=0",
            ],
            flags,
        )
    }

    /// Returns the bridge plugin's result or error.
    pub fn attach(&self, name: &str, netns: &Netns) -> Value {
        eventually(true, || self.conf().exists());
        let list: Value = serde_json::from_slice(&std::fs::read(self.conf()).unwrap()).unwrap();
        let mut conf = list["plugins"][0].clone();
        (conf["name"], conf["cniVersion"]) = (list["name"].clone(), list["cniVersion"].clone());
        conf["ipam"]["dataDir"] = json!(self.dir.path().join("cni/networks"));
        let result = self.netns.sh(&format!(
            "export CNI_PATH=/usr/lib/cni:/opt/cni/bin CNI_COMMAND=ADD CNI_IFNAME=eth0
             echo '{conf}' | CNI_CONTAINERID={name} CNI_NETNS={} PATH=$CNI_PATH:$PATH bridge || true",
            netns.path()
        ));
        serde_json::from_str(&result).unwrap()
    }

    /// Does what a runtime does for a sandbox: calls the bridge plugin and caches its result.
    pub fn pod(&self, namespace: &str, name: &str) -> Pod {
        let netns = Netns::new();
        let result = self.attach(name, &netns);
        assert!(result["ips"].is_array(), "{result}");
        let address = |ip: &Value| ip["address"].as_str()?.split('/').next()?.parse().ok();
        let ips: Vec<IpAddr> = result["ips"]
            .as_array()
            .unwrap()
            .iter()
            .filter_map(address)
            .collect();
        listen(&netns, &ips);
        let arguments = [
            ["K8S_POD_NAMESPACE", namespace],
            ["K8S_POD_NAME", name],
            ["K8S_POD_UID", name],
        ];
        self.write(
            &format!("cni/results/keelson-{name}-eth0"),
            &json!({"containerId": name, "cniArgs": arguments, "result": result}),
        );
        let object = json!({
            "metadata": {"namespace": namespace, "name": name, "uid": name},
            "spec": {"nodeName": self.name(), "containers": [{"name": "c"}]},
            "status": {"podIPs": ips.iter().map(|ip| json!({"ip": ip})).collect::<Value>()},
        });
        Pod { netns, ips, object }
    }
}

fn listen(netns: &Netns, ips: &[IpAddr]) {
    for port in PORTS {
        ips.iter().for_each(|ip| netns.listen(*ip, port));
    }
}
