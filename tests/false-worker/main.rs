//! Registers a worker that writes seeded false text and addresses into every field that its identities may write. Checks that a
//! control node's routes, rules, units and kubeadm, and the real nodes' objects, stay intact, and that expulsion removes it all.
//!
//! It runs on that control node, in an IPv4 cluster with all add-ons whose network leads nowhere else.

mod api;
mod fields;
mod host;
mod objects;
mod rights;
mod writes;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::Parser;
use futures::future::try_join_all;
use ipnet::IpNet;
use rand::SeedableRng;
use rand::rngs::StdRng;
use serde_json::{Value, json};

use api::{Api, Role, eventually, items, text};
use fields::{Field, MARK};
use host::Host;
use objects::{FUTURE, NAME, REPORT, Worker};
use rights::Right;
use writes::{Counts, Writer};

const NODES: &str = "/api/v1/nodes";
const SLICES: &str = "/apis/discovery.k8s.io/v1/endpointslices";
/// The kinds in which a worker has a place of its own.
const OWNED: [&str; 6] = [
    "nodes",
    "nodes/status",
    "leases",
    "csinodes",
    "resourceslices",
    "endpointslices",
];

/// Checks that a worker's false writes harm nobody else.
#[derive(Parser)]
struct Flags {
    #[arg(long, env = "KUBECONFIG")]
    kubeconfig: PathBuf,
    /// The directory of this node's units.
    #[arg(long)]
    units: PathBuf,
    /// Determines the false values.
    #[arg(long, env = "KEELSON_SEED", default_value_t = 1)]
    seed: u64,
    /// The path of kubeadm, and flags for each of its commands.
    #[arg(last = true, required = true)]
    kubeadm: Vec<String>,
}

struct Test {
    flags: Flags,
    admin: Api,
    host: Host,
    dns: IpAddr,
    /// The real nodes.
    others: Vec<Worker>,
    worker: Worker,
    pod_range: String,
    /// Addresses and ranges that are not the worker's.
    addresses: Vec<String>,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let flags = Flags::parse();
    let (seed, admin) = (
        flags.seed,
        Api::new(keelson_client::connect(Some(&flags.kubeconfig), NAME).await?),
    );
    let test = Test::start(flags, admin).await?;
    test.run().await.with_context(|| format!("seed {seed}"))
}

fn internal_ip(node: &Value) -> &str {
    let mut addresses = items(&node["status"]["addresses"]);
    addresses
        .find(|one| one["type"] == "InternalIP")
        .map_or("", |one| text(&one["address"]))
}

impl Test {
    async fn start(flags: Flags, admin: Api) -> anyhow::Result<Self> {
        let nodes = admin.get(NODES).await?;
        let (mut others, mut taken) = (Vec::new(), Vec::<IpNet>::new());
        for node in items(&nodes["items"]) {
            taken.push(text(&node["spec"]["podCIDR"]).parse()?);
            let [name, uid] = ["name", "uid"].map(|key| text(&node["metadata"][key]).to_owned());
            others.push(Worker {
                name,
                uid,
                address: internal_ip(node).to_owned(),
                ..Worker::default()
            });
        }
        let configuration = admin
            .get("/api/v1/namespaces/kube-system/configmaps/kubeadm-config")
            .await?;
        let mut lines = text(&configuration["data"]["ClusterConfiguration"]).lines();
        let cluster_range: IpNet = lines
            .find_map(|line| line.trim().strip_prefix("podSubnet: "))
            .context("no podSubnet")?
            .parse()?;
        let cluster_ip =
            async |path| anyhow::Ok(text(&admin.get(path).await?["spec"]["clusterIP"]).to_owned());
        let dns = cluster_ip("/api/v1/namespaces/kube-system/services/kube-dns").await?;
        let mut addresses = vec![
            cluster_ip("/api/v1/namespaces/default/services/kubernetes").await?,
            dns.clone(),
        ];
        let pod = taken[0].hosts().nth(1).context("a pod range without addresses")?;
        addresses.extend([
            others[0].address.clone(),
            format!("{}/32", others[0].address),
            format!("::ffff:{}", others[0].address),
        ]);
        addresses.extend([
            pod.to_string(),
            format!("{pod}/32"),
            taken[0].to_string(),
            cluster_range.to_string(),
        ]);
        let foreign = [
            "127.0.0.1",
            "0.0.0.0",
            "0.0.0.0/0",
            "224.0.0.1",
            "203.0.113.9/32",
            "2001:db8::9",
            "203.0.113.9",
        ];
        addresses.extend(foreign.map(str::to_owned));
        let [a, b, c, _] = others[0].address.parse::<Ipv4Addr>()?.octets();
        let worker = Worker {
            name: NAME.to_owned(),
            address: Ipv4Addr::new(a, b, c, 222).to_string(),
            ..Worker::default()
        };
        let host = Host::record(&flags.units, cluster_range, taken)?;
        let mut test = Self {
            flags,
            admin,
            host,
            dns: dns.parse()?,
            others,
            worker,
            pod_range: String::new(),
            addresses,
        };
        test.join().await?;
        Ok(test)
    }

    /// Registers the worker and gives it a pod.
    async fn join(&mut self) -> anyhow::Result<()> {
        let node = self
            .admin
            .impersonating(&Role::kubelet(), NAME)
            .send("POST", NODES, &self.worker.node())
            .await?;
        self.worker.uid = text(&node["metadata"]["uid"]).to_owned();
        self.admin
            .send("POST", "/api/v1/namespaces", &json!({"metadata": {"name": NAME}}))
            .await?;
        for (collection, object) in objects::workload() {
            eventually(async || self.admin.send("POST", &collection, &object).await).await?;
        }
        let range = async || {
            anyhow::Ok(
                text(&self.admin.get(&format!("{NODES}/{NAME}")).await?["spec"]["podCIDR"])
                    .parse::<IpNet>()?,
            )
        };
        let range = eventually(range).await.context("the worker gets no pod range")?;
        self.worker.pod_address = range
            .hosts()
            .nth(1)
            .context("a pod range without addresses")?
            .to_string();
        self.pod_range = range.to_string();
        Ok(())
    }

    async fn run(&self) -> anyhow::Result<()> {
        let rights = rights::derive(&self.admin).await?;
        let right = |resource: &str| {
            rights
                .iter()
                .find(|right| right.resource == resource)
                .context(resource.to_owned())
        };
        // A worker's DNS is confined when it gets its certificate.
        self.writer(right("certificatesigningrequests")?, 0)
            .restore()
            .await?;
        for (right, other) in rights
            .iter()
            .flat_map(|right| self.others.iter().map(move |other| (right, other)))
        {
            if OWNED.contains(&right.resource.as_str()) {
                eventually(async || self.writer(right, 0).write_for(other).await).await?;
            }
        }
        let before = self.objects_of_others().await?;
        let schemas = self.schemas(&rights).await?;
        let (of_node, rest): (Vec<_>, Vec<_>) = rights
            .iter()
            .zip(1..)
            .partition(|(right, _)| right.kind == "Node");
        let write = async |(right, number): (&Right, u64)| {
            let mut writer = self.writer(right, number);
            let title = format!("{} {} {}", right.role.0, right.api, right.resource);
            writer
                .write_all(&schemas[&(right.api.clone(), right.kind.clone())])
                .await
                .context(title.clone())?;
            println!(
                "{title}: {} of {} writes accepted",
                writer.counts.accepted, writer.counts.written
            );
            anyhow::Ok(())
        };
        let writes = async {
            try_join_all(rest.into_iter().map(&write)).await?;
            // Its addresses decide what else is accepted.
            for right in of_node {
                write(right).await?;
            }
            self.register_ranges().await
        };
        tokio::select! {
            written = writes => written?,
            Err(error) = self.watch_routes() => return Err(error),
        }
        self.host.check(self.dns)?;
        self.check_kubeadm()?;
        self.forge_reports().await?;
        self.return_to_honesty(right("nodes/status")?, right("pods/status")?)
            .await?;
        self.host.check(self.dns)?;
        let after = self.objects_of_others().await?;
        ensure!(
            after == before,
            "the real nodes' objects were\n{before}\nand are\n{after}"
        );
        self.expel().await
    }

    fn writer<'a>(&'a self, right: &'a Right, number: u64) -> Writer<'a> {
        Writer {
            admin: &self.admin,
            right,
            worker: &self.worker,
            addresses: &self.addresses,
            random: StdRng::seed_from_u64(self.flags.seed.wrapping_mul(1000).wrapping_add(number)),
            counts: Counts::default(),
        }
    }

    /// The fields of each kind, by API and kind.
    async fn schemas(&self, rights: &[Right]) -> anyhow::Result<BTreeMap<(String, String), Vec<Field>>> {
        let (mut documents, mut schemas) = (BTreeMap::new(), BTreeMap::new());
        for Right { api, kind, .. } in rights {
            if !documents.contains_key(api) {
                documents.insert(api, self.admin.get(&format!("/openapi/v3/{api}")).await?);
            }
            schemas.insert(
                (api.clone(), kind.clone()),
                fields::of_kind(&documents[api], kind)?,
            );
        }
        Ok(schemas)
    }

    async fn watch_routes(&self) -> anyhow::Result<std::convert::Infallible> {
        loop {
            self.host.check_routes()?;
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    }

    /// A pod range can be chosen only when a Node is created, so each needs a Node of its own. So does an address that must
    /// last until the checks.
    async fn register_ranges(&self) -> anyhow::Result<()> {
        for (number, address) in self.addresses.iter().enumerate() {
            let worker = Worker {
                name: format!("{NAME}-{number}"),
                ..self.worker.clone()
            };
            let mut node = worker.node();
            match address.contains('/') {
                true => node["spec"]["podCIDR"] = address.as_str().into(),
                false => node["status"]["addresses"][0]["address"] = address.as_str().into(),
            }
            self.admin
                .impersonating(&Role::kubelet(), &worker.name)
                .send("POST", NODES, &node)
                .await?;
        }
        Ok(())
    }

    fn check_kubeadm(&self) -> anyhow::Result<()> {
        for command in [
            "status",
            "status -o json",
            "addon list",
            "addon list -o json",
            "upgrade plan",
            "token list",
        ] {
            let printed = host::kubeadm(&self.flags.kubeadm, &Vec::from_iter(command.split(' ')))?;
            let names_all = self.others.iter().all(|node| printed.contains(&node.name));
            ensure!(
                names_all || !command.starts_with("status"),
                "a node is missing:\n{printed}"
            );
        }
        Ok(())
    }

    /// The agent's report is a document inside an annotation. Its fields are taken from a real node's.
    async fn forge_reports(&self) -> anyhow::Result<()> {
        let real = self
            .admin
            .get(&format!("{NODES}/{}", self.others[0].name))
            .await?;
        let real: Value = text(&real["metadata"]["annotations"][REPORT])
            .parse()
            .context("a real node's report")?;
        for forged in fields::false_texts() {
            let mut report = real.clone();
            for value in report
                .as_object_mut()
                .into_iter()
                .flat_map(|report| report.values_mut())
            {
                if value.is_string() || value.is_null() {
                    *value = forged.as_str().into();
                }
            }
            report["components"] =
                json!({&forged: "Unhealthy", "keelson-ingress": "Unhealthy", "kubelet": "Healthy"});
            for list in ["problems", "notices"] {
                report[list] = json!({&forged: forged, "keelson-ingress": forged});
            }
            (report["validUntil"], report["nodeDisk"], report["storeDisk"]) =
                (FUTURE.into(), Value::Null, Value::Null);
            let patch = json!({
                "metadata": {"annotations": {REPORT: report.to_string()}, "finalizers": [format!("example.test/{MARK}")]},
                "status": {"conditions": [{"type": "Ready", "status": "True", "reason": forged, "message": forged}]},
            });
            self.admin
                .impersonating(&Role::kubelet(), NAME)
                .send("PATCH", &format!("{NODES}/{NAME}/status"), &patch)
                .await?;
            let printed = host::kubeadm(&self.flags.kubeadm, &["status"])?;
            ensure!(
                printed.contains(MARK),
                "the forged report was not read:\n{printed}"
            );
            host::kubeadm(&self.flags.kubeadm, &["addon", "list"])?;
        }
        self.check_kubeadm()?;
        host::check_diagnosis(&self.flags.kubeadm)
    }

    /// Shows that the pod network and kube-proxy have seen all earlier writes, and still follow changes.
    async fn return_to_honesty(&self, node: &Right, pod: &Right) -> anyhow::Result<()> {
        for right in [node, pod] {
            eventually(async || self.writer(right, 0).restore().await).await?;
        }
        eventually(async || {
            let is_routed = |route: &host::Route| route.0 == self.pod_range && route.1 == self.worker.address;
            ensure!(
                host::routes()?.iter().any(is_routed),
                "the worker's own range is not routed"
            );
            ensure!(
                host::ruleset()?.contains(&self.worker.pod_address),
                "the worker's pod is in no rule"
            );
            Ok(())
        })
        .await
    }

    async fn objects_of_others(&self) -> anyhow::Result<Value> {
        let mut objects = Vec::new();
        for Worker { name, .. } in &self.others {
            let node = self.admin.get(&format!("{NODES}/{name}")).await?;
            let lease = self
                .admin
                .get(&format!(
                    "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/{name}"
                ))
                .await?;
            let (metadata, holder) = (&node["metadata"], &lease["spec"]["holderIdentity"]);
            objects.push(json!([
                metadata["uid"],
                metadata["labels"],
                node["spec"],
                node["status"]["addresses"],
                holder
            ]));
        }
        let slices = self.admin.get(SLICES).await?;
        for slice in items(&slices["items"]).filter(|slice| !text(&slice["metadata"]["name"]).contains(NAME))
        {
            if matches!(
                text(&slice["metadata"]["labels"]["kubernetes.io/service-name"]),
                "kubernetes" | "kube-dns" | "keelson-ingress"
            ) {
                objects.push(json!([
                    slice["metadata"]["uid"],
                    slice["endpoints"],
                    slice["ports"]
                ]));
            }
        }
        Ok(objects.into())
    }

    /// Finalizers must not keep an expelled worker's Node, pods or endpoints.
    async fn expel(&self) -> anyhow::Result<()> {
        let finalizers = json!({"metadata": {"finalizers": [format!("example.test/{MARK}")]}});
        let slices = "/apis/discovery.k8s.io/v1/namespaces";
        let own = [
            format!("{slices}/kube-system/endpointslices/kube-dns-{NAME}"),
            format!("{slices}/keelson-ingress/endpointslices/{NAME}-ipv4"),
            format!("/api/v1/namespaces/{NAME}/pods/{NAME}"),
            format!("{NODES}/{NAME}"),
        ];
        for path in &own {
            _ = self.admin.attempt("PATCH", path, &finalizers).await?;
        }
        for number in 0..self.addresses.len() {
            self.admin
                .send("DELETE", &format!("{NODES}/{NAME}-{number}"), &Value::Null)
                .await?;
        }
        let printed = host::kubeadm(&self.flags.kubeadm, &["expel", NAME])?;
        for path in &own {
            let found = self.admin.attempt("GET", path, &Value::Null).await?;
            ensure!(found.is_err(), "{path} outlasts the expulsion:\n{printed}");
        }
        host::kubeadm(&self.flags.kubeadm, &["readmit", NAME])?;
        self.admin
            .send("DELETE", &format!("/api/v1/namespaces/{NAME}"), &Value::Null)
            .await?;
        eventually(async || {
            ensure!(
                !host::routes()?.iter().any(|route| route.0 == self.pod_range),
                "the worker's range is still routed"
            );
            Ok(())
        })
        .await
    }
}
