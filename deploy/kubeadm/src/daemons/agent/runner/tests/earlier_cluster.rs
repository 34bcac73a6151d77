//! A control node in a temporary directory, whose cluster an earlier release has left with work for the duties.

use std::net::Ipv4Addr;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use k8s_openapi::ByteString;
use keelson_base::version::{FULL, MINOR};
use nix::sched::{CloneFlags, unshare};
use serde_json::{Value, from_value, json};

use super::{Node, mock_host};
use crate::certificates::kubeconfig;
use crate::certificates::pki::{self, Policy};
use crate::host::{access, certs, services};
use crate::io::{files, process};
use crate::model::addons::optional::{self, LOCAL_STORAGE};
use crate::model::addons::placement::{NODES_KEY, SELECTOR_KEY};
use crate::model::checks::{ENDPOINT, State};
use crate::model::cluster::CONTROL_NODES;
use crate::model::firewall::{Permission, peers};
use crate::model::owned::{CONTROL_PLANE_ROLE, name};
use crate::model::sealing::Key;
use crate::model::servers::Servers;
use crate::model::settings::Settings;
use crate::model::{addons, encryption::FILE, images};
use crate::operations::addons::credentials::SIGNER;
use crate::operations::{api, backup, cluster, encryption, identity, legacy, registries, transfer, versions};
use crate::render::dns_pods::{self, RELEASE_KEY};
use crate::render::{objects, rbac};
use crate::testing::api_server::ApiServer;

/// The public first block of `sa.key`, from which earlier releases derived their seals.
const PARAMETERS: &[u8] = b"a curve's name";
const OLD_POLICY: &str = "keelson-cluster-dns-address";
const EARLIER_RELEASE: &str = "0.1.0";
const ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
const VIRTUAL_IP: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 100);

/// Gives this thread, and what it starts, a network without a way out and an empty `/run`. The temporary directory is
/// private too, so that other tests do not change the free space in the node's report.
fn isolate() {
    unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS).expect("this test needs root");
    let script = format!(
        "mount --make-rprivate /; mount -t tmpfs tmpfs /run; mount -t tmpfs tmpfs \"$0\"
        ip link add eth0 type veth peer name peer; ip address add {ADDRESS}/32 dev eth0
        for link in lo eth0 peer; do ip link set $link up; done"
    );
    process::output(
        Command::new("sh")
            .args(["-ec", &script])
            .arg(std::env::temp_dir()),
    )
    .unwrap();
}

/// The node has no service manager and an external etcd, so its duties run no program but the mocks.
pub(super) async fn start() -> (Node, ApiServer) {
    isolate();
    let listener = tokio::net::TcpListener::bind((ADDRESS, 0)).await.unwrap();
    let (address, (dir, mut settings)) = (listener.local_addr().unwrap(), crate::testing::control_node());
    (settings.node.address, settings.node.bind_port) = (address.ip(), address.port());
    settings.node.cri_socket = format!("unix://{}", settings.layout.runtime_socket().display());
    settings.bin_dir = settings.layout.releases();
    settings.cluster.keelson.network.disabled = true;
    settings.cluster.keelson.virtual_ip = Some(VIRTUAL_IP);
    // On a busy machine the virtual IP can lapse, so no client uses it.
    settings.cluster.config.control_plane_endpoint = from_value(json!(address)).unwrap();
    settings.cluster.keelson.backup.interval = from_value(json!("1h")).unwrap();
    settings.cluster.config.etcd.external = from_value(json!({"endpoints": [settings.server()]})).unwrap();
    write_files(&settings).unwrap();
    mock_host::start(&settings.layout).unwrap();
    let server = ApiServer::default();
    tokio::spawn(
        server
            .clone()
            .serve(listener, transfer::acceptor(&settings.layout).unwrap()),
    );
    let client = identity::agent_client(&settings).await.unwrap();
    let all = [config_maps(&settings), other_objects(&settings)].map(Result::unwrap);
    api::ensure_all(&client, &all.concat()).await.unwrap();
    registries::store(&client, &settings, None).await.unwrap();
    (Node::start(dir.into(), settings.into(), client), server)
}

fn write_files(settings: &Settings) -> Result<()> {
    let layout = &settings.layout;
    for mut leaf in pki::leaves(settings)? {
        if leaf.subject.common_name == pki::KUBELET_CLIENT {
            leaf.subject.organizations = vec!["system:masters".to_owned()];
        }
        pki::ensure_leaf(&layout.pki(), &leaf, Policy::of(&settings.cluster))?;
    }
    let admin = kubeconfig::identities(settings)
        .into_iter()
        .find(|identity| identity.file == "admin");
    kubeconfig::write(settings, &admin.unwrap())?;
    encryption::ensure_file(settings, true)?;
    let (key, parameters) = (
        layout.pki_file("sa.key"),
        pem::Pem::new("EC PARAMETERS", PARAMETERS),
    );
    let pid_file = layout.run().join(format!("{}.pid", LOCAL_STORAGE.unit));
    for (path, text) in [
        (key.clone(), pem::encode(&parameters) + &files::read(&key)?),
        (settings.bin_dir.join(LOCAL_STORAGE.unit), String::new()),
        // The add-on counts as running.
        (pid_file, std::process::id().to_string()),
        (backup::default_path(settings, "scheduled"), String::new()),
        (backup::default_path(settings, "incomplete"), String::new()),
        (Permission::path(layout), "{}".to_owned()),
        (Path::new(access::NOTES_DIR).join("unit"), "a note".to_owned()),
    ] {
        files::write_private(&path, &text)?;
    }
    // The DNS image is built from a dynamically linked program.
    std::fs::copy("/bin/true", settings.bin_dir.join(addons::DNS.unit))?;
    Ok(())
}

fn config_maps(settings: &Settings) -> Result<Vec<Value>> {
    let keys = files::read(&settings.layout.pki_file(FILE))?;
    let mut sealed = objects::config_map(encryption::CONFIG_MAP, &json!({}));
    sealed["binaryData"][FILE] = json!(ByteString(
        Key::derive(encryption::CONFIG_MAP, PARAMETERS).seal(&keys)?
    ));
    let offer = json!({"id": 1, "server": settings.api_address(), "bytes": 1, "nodes": ["one"]});
    let addons = json!({LOCAL_STORAGE.name: "enabled", SELECTOR_KEY: CONTROL_PLANE_ROLE});
    Ok(vec![
        settings.cluster.config_map_at(&settings.endpoint(), MINOR - 1),
        objects::kubelet_config_map(&objects::kubelet_configuration(settings)?),
        objects::config_map(CONTROL_NODES, &json!({"one": settings.api_address()})),
        objects::config_map(optional::CONFIG_MAP, &addons),
        objects::config_map(images::CONFIG_MAP, &json!({"unsigned": offer.to_string()})),
        sealed,
    ])
}

fn other_objects(settings: &Settings) -> Result<Vec<Value>> {
    let mut pods = dns_pods::deployment(&settings.cluster)?;
    pods["spec"]["template"]["spec"]["containers"][0]["args"] = json!([]);
    pods["spec"]["template"]["metadata"]["annotations"][RELEASE_KEY] = EARLIER_RELEASE.into();
    let mut service = objects::dns_service(settings)?;
    service["spec"]["selector"] = dns_pods::selector();
    let mut all = vec![pods, service, rbac::agents()];
    all.extend(rbac::addon_rules(addons::DNS, true));
    all.extend(rbac::expulsion_policy().map(|mut object| {
        object["metadata"]["name"] = OLD_POLICY.into();
        object
    }));
    let (request, _) = pki::signing_request(&addons::NETWORK.leaf("two"), Policy::of(&settings.cluster))?;
    all.push(json!({
        "apiVersion": "certificates.k8s.io/v1", "kind": "CertificateSigningRequest", "metadata": {"name": "two"},
        "spec": {
            "request": ByteString(request.into_bytes()), "signerName": SIGNER,
            "username": "system:node:two", "groups": ["system:nodes"],
        },
    }));
    all.push(json!({
        "apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
        "metadata": {"name": "one", "namespace": "kube-node-lease"},
        "spec": {"leaseDurationSeconds": 3600, "renewTime": format!("{:.6}", jiff::Timestamp::now())},
    }));
    // The worker is lost. Its address is only recorded.
    for (name, ready, address, labels) in [
        (
            "one",
            "True",
            "192.0.2.1",
            json!({CONTROL_PLANE_ROLE: "", RELEASE_KEY: EARLIER_RELEASE}),
        ),
        ("two", "Unknown", "192.0.2.2", json!({})),
    ] {
        let report = json!({"keelson.io/status": json!({"version": FULL}).to_string()});
        all.push(json!({
            "apiVersion": "v1", "kind": "Node", "metadata": {"name": name, "labels": labels, "annotations": report},
            "status": {
                "conditions": [{"type": "Ready", "status": ready}],
                "addresses": [{"type": "InternalIP", "address": address}],
            },
        }));
        all.push(json!({
            "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
            "metadata": {
                "name": name, "namespace": "kube-system", "labels": {"kubernetes.io/service-name": "kube-dns"},
                "ownerReferences": [{"apiVersion": "v1", "kind": "Node", "name": name, "uid": name}],
            },
            "endpoints": [{"addresses": [address], "nodeName": name}],
        }));
    }
    Ok(all)
}

/// `null` if there is no such object.
pub(super) fn find(server: &ApiServer, resource: &str, wanted: &str) -> Value {
    let mut all = server.objects().into_iter();
    let found = all.find(|((collection, name), _)| collection.ends_with(resource) && name == wanted);
    found.unwrap_or_default().1
}

/// Fails until the migrations are done.
pub(super) async fn require_migrated(node: &Node, server: &ApiServer) -> Result<()> {
    let (client, settings) = (&node.agent.client, &node.agent.settings);
    let maps = cluster::config_maps(client);
    ensure!(certs::overprivileged(&settings.layout).is_empty());
    ensure!(find(server, "clusterrolebindings", name(&rbac::kubelet_client())).is_object());
    ensure!(server.objects().keys().all(|(_, name)| name != OLD_POLICY));
    ensure!(encryption::is_installed(
        settings,
        &maps.get(encryption::CONFIG_MAP).await?
    ));
    ensure!(!legacy::rights_are_shared(client).await?);
    ensure!(!versions::is_outdated(&maps.get(versions::CONFIG_MAP).await?));
    Ok(())
}

/// Fails until the other duties have done their work too.
pub(super) async fn require_current(node: &Node, server: &ApiServer) -> Result<()> {
    let settings = &node.agent.settings;
    ensure!(Servers::recorded_control_nodes(settings).contains_key("one"));
    ensure!(peers::known(settings).len() == 1);
    ensure!(services::unit_file(&settings.layout, LOCAL_STORAGE.unit).exists());
    ensure!(find(server, "configmaps", optional::CONFIG_MAP)["data"][NODES_KEY] == "one");
    ensure!(find(server, "endpointslices", "two")["endpoints"][0]["conditions"]["ready"] == false);
    let template = &find(server, "deployments", dns_pods::NAME)["spec"]["template"];
    ensure!(template["spec"]["containers"][0]["args"] != json!([]));
    ensure!(template["metadata"]["annotations"][RELEASE_KEY] == dns_pods::release());
    ensure!(find(server, "nodes", "one")["metadata"]["labels"][RELEASE_KEY] == dns_pods::release());
    ensure!(mock_host::image_file(&settings.layout).exists());
    ensure!(files::read(&mock_host::rules_file(&settings.layout))?.contains("from 192.0.2.2 "));
    ensure!(node.published().facts.advisories.unsigned_image_offer);
    ensure!(node.published().facts.checks[ENDPOINT].state == State::Passed);
    ensure!(find(server, "certificatesigningrequests", "two")["status"]["certificate"].is_string());
    ensure!(find(server, "leases", "one")["metadata"]["annotations"].is_object());
    ensure!(
        server
            .objects()
            .values()
            .any(|event| event["message"] == "a note")
    );
    ensure!(settings.layout.registries_version().exists());
    // The metrics are served on the node's address, and the virtual IP is local.
    tokio::net::TcpStream::connect((ADDRESS, 10269)).await?;
    ensure!(crate::model::settings::is_assigned(VIRTUAL_IP.into()));
    require_migrated(node, server).await
}
