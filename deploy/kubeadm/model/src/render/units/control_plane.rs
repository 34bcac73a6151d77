//! The units of the control plane, with the flags that upstream's kubeadm gives its static Pods.

use std::path::Path;

use super::{Sandbox, Unit, text, unit};
use crate::model::configuration::{Arg, Component, with_extra_args};
use crate::model::settings::Settings;
use crate::model::{encryption, store};

/// The API server and the controller manager share a user because both read `sa.key`.
const CONTROL_USER: &str = "keelson-control";

pub fn units(settings: &Settings) -> Vec<Unit> {
    let mut units = Vec::from_iter(settings.has_store().then(|| kube_store(settings)));
    if settings.node.control_plane {
        units.extend([
            kube_apiserver(settings),
            controller_manager(settings),
            scheduler(settings),
        ]);
    }
    units
}

/// Opens the sandbox for files that the operator named. They usually belong to root, as upstream runs as root.
pub fn allow_named_files(settings: &Settings, unit: &mut Unit) {
    let Some(sandbox) = &mut unit.sandbox else { return };
    let mut foreign = !sandbox.volumes.is_empty();
    for (flag, value) in unit
        .command
        .iter()
        .filter_map(|word| word.split_once('='))
        .filter(|(_, value)| value.starts_with('/'))
    {
        let path = Path::new(value);
        let public =
            path.starts_with(settings.layout.pki()) && (value.ends_with(".crt") || value.ends_with(".pub"));
        let needed = path
            .parent()
            .filter(|_| flag == "--audit-log-path")
            .unwrap_or(path);
        foreign |= !public && !sandbox.owns.iter().any(|own| Path::new(own) == needed);
        if sandbox
            .volumes
            .iter()
            .any(|volume| path.starts_with(&volume.mount_path))
        {
            continue;
        }
        match flag {
            "--audit-log-path" | "--log-outputs" => sandbox.writes.extend(path.parent().map(text)),
            "--data-dir" | "--wal-dir" | "--cert-dir" => sandbox.writes.push(value.to_owned()),
            _ => {}
        }
    }
    sandbox.capabilities.extend(foreign.then_some("CAP_DAC_OVERRIDE"));
}

/// A leader-elected unit stops before the API server, so that it can release its lease.
fn elected(base: Unit, sandbox: Sandbox, extra: &Component) -> Unit {
    Unit {
        after: vec!["kube-apiserver"],
        command: with_extra_args(base.command, &extra.extra_args),
        environment: extra.extra_envs.clone(),
        sandbox: Some(Sandbox {
            volumes: extra.extra_volumes.clone(),
            ..sandbox
        }),
        ..base
    }
}

/// The variable is an extension that upstream's binaries ignore.
fn with_id_file(settings: &Settings, extra: &[Arg]) -> Vec<Arg> {
    let id_file = Arg::new(store::ID_FILE_VARIABLE, text(&store::id_file(&settings.layout)));
    [&[id_file], extra].concat()
}

/// Lets a unit write the store's ID file: the member does, or with an external etcd the API server.
fn records_id(settings: &Settings, mut sandbox: Sandbox) -> Sandbox {
    let dir = store::id_file(&settings.layout).parent().map(text);
    sandbox.owns.extend(dir.clone());
    sandbox.writes.extend(dir);
    sandbox
}

fn kube_apiserver(settings: &Settings) -> Unit {
    let pki = |name: &str| text(&settings.layout.pki_file(name));
    let extra = &settings.cluster.config.api_server;
    let mut owns: Vec<String> = [
        "apiserver.key",
        "apiserver-kubelet-client.key",
        "front-proxy-client.key",
        "sa.key",
    ]
    .map(pki)
    .into();
    owns.extend(settings.has_store().then(|| pki("apiserver-etcd-client.key")));
    owns.extend(crate::model::hardening::owned_paths(settings));
    let mut flags = apiserver_flags(settings);
    let (endpoints, tls) = store::access(settings);
    flags.extend(store::access_flags(
        &endpoints,
        &tls,
        ["etcd-servers", "etcd-cafile", "etcd-certfile", "etcd-keyfile"],
    ));
    if encryption::is_managed(&settings.cluster) {
        owns.push(pki(encryption::FILE));
        flags.push(format!("--encryption-provider-config={}", pki(encryption::FILE)));
        flags.push("--encryption-provider-config-automatic-reload=true".to_owned());
    }
    let mut sandbox = Sandbox {
        capabilities: Vec::from_iter((settings.node.bind_port < 1024).then_some("CAP_NET_BIND_SERVICE")),
        hides: ["ca.key", "front-proxy-ca.key", "etcd/ca.key"].map(pki).into(),
        volumes: extra.extra_volumes.clone(),
        ..Sandbox::user(CONTROL_USER, owns)
    };
    if !settings.has_store() {
        sandbox = records_id(settings, sandbox);
    }
    Unit {
        after: vec!["kube-store"],
        environment: [
            vec![super::no_huge_pages(), crate::model::addons::pod_summary_groups()],
            with_id_file(settings, &extra.extra_envs),
        ]
        .concat(),
        sandbox: Some(sandbox),
        ..unit(
            settings,
            "kube-apiserver",
            "Kubernetes API server",
            with_extra_args(flags, &extra.extra_args),
        )
    }
}

fn kube_store(settings: &Settings) -> Unit {
    let pki = |name: &str| text(&settings.layout.pki_file(name));
    let (client, peer) = (
        store::client_url(settings.node.address),
        store::peer_url(settings.node.address),
    );
    let mut listen = vec!["https://127.0.0.1:2379", &client];
    listen.dedup();
    let mut flags = store::member_flags(settings);
    flags.extend([
        format!("--listen-client-urls={}", listen.join(",")),
        format!("--advertise-client-urls={client}"),
        format!("--listen-peer-urls={peer}"),
        format!("--cert-file={}", pki("etcd/server.crt")),
        format!("--key-file={}", pki("etcd/server.key")),
        format!("--trusted-ca-file={}", pki("etcd/ca.crt")),
        "--client-cert-auth=true".to_owned(),
        format!("--peer-cert-file={}", pki("etcd/peer.crt")),
        format!("--peer-key-file={}", pki("etcd/peer.key")),
        format!("--peer-trusted-ca-file={}", pki("etcd/ca.crt")),
        "--peer-client-cert-auth=true".to_owned(),
        "--listen-metrics-urls=http://127.0.0.1:2381".to_owned(),
        "--watch-progress-notify-interval=5s".to_owned(),
    ]);
    let extra = &settings.cluster.config.etcd.local;
    let owns = vec![
        text(&settings.store_dir()),
        pki("etcd/server.key"),
        pki("etcd/peer.key"),
    ];
    Unit {
        environment: [
            vec![super::no_huge_pages()],
            with_id_file(settings, &extra.extra_envs),
        ]
        .concat(),
        sandbox: Some(records_id(
            settings,
            Sandbox::user(super::render::STORE_USER, owns),
        )),
        ..unit(
            settings,
            "kube-store",
            "Keelson store (etcd v3 API over Raft)",
            with_extra_args(flags, &extra.extra_args),
        )
    }
}

fn apiserver_flags(settings: &Settings) -> Vec<String> {
    let pki = |name: &str| text(&settings.layout.pki_file(name));
    vec![
        format!("--advertise-address={}", settings.node.address),
        format!("--secure-port={}", settings.node.bind_port),
        "--allow-privileged=true".to_owned(),
        "--authorization-mode=Node,RBAC".to_owned(),
        format!("--client-ca-file={}", pki("ca.crt")),
        "--enable-admission-plugins=NodeRestriction".to_owned(),
        "--enable-bootstrap-token-auth=true".to_owned(),
        format!(
            "--kubelet-client-certificate={}",
            pki("apiserver-kubelet-client.crt")
        ),
        format!("--kubelet-client-key={}", pki("apiserver-kubelet-client.key")),
        "--kubelet-preferred-address-types=InternalIP,ExternalIP,Hostname".to_owned(),
        format!("--proxy-client-cert-file={}", pki("front-proxy-client.crt")),
        format!("--proxy-client-key-file={}", pki("front-proxy-client.key")),
        format!("--requestheader-client-ca-file={}", pki("front-proxy-ca.crt")),
        "--requestheader-allowed-names=front-proxy-client".to_owned(),
        "--requestheader-extra-headers-prefix=X-Remote-Extra-".to_owned(),
        "--requestheader-group-headers=X-Remote-Group".to_owned(),
        "--requestheader-username-headers=X-Remote-User".to_owned(),
        format!(
            "--service-account-issuer=https://kubernetes.default.svc.{}",
            settings.cluster.dns_domain()
        ),
        format!("--service-account-key-file={}", pki("sa.pub")),
        format!("--service-account-signing-key-file={}", pki("sa.key")),
        format!("--service-cluster-ip-range={}", settings.cluster.service_cidr()),
        format!("--tls-cert-file={}", pki("apiserver.crt")),
        format!("--tls-private-key-file={}", pki("apiserver.key")),
    ]
}

fn controller_manager(settings: &Settings) -> Unit {
    let pki = |name: &str| text(&settings.layout.pki_file(name));
    let conf = text(&settings.layout.conf("controller-manager"));
    let mut flags = vec![
        "--allocate-node-cidrs=true".to_owned(),
        format!("--authentication-kubeconfig={conf}"),
        format!("--authorization-kubeconfig={conf}"),
        "--bind-address=127.0.0.1".to_owned(),
        format!("--client-ca-file={}", pki("ca.crt")),
        format!("--cluster-cidr={}", settings.cluster.pod_cidr()),
        format!("--cluster-name={}", settings.cluster.name()),
        format!("--cluster-signing-cert-file={}", pki("ca.crt")),
        format!("--cluster-signing-key-file={}", pki("ca.key")),
        "--controllers=*,bootstrapsigner,tokencleaner".to_owned(),
        format!("--kubeconfig={conf}"),
        "--leader-elect=true".to_owned(),
        format!("--requestheader-client-ca-file={}", pki("front-proxy-ca.crt")),
        format!("--root-ca-file={}", pki("ca.crt")),
        format!("--service-account-private-key-file={}", pki("sa.key")),
        format!("--service-cluster-ip-range={}", settings.cluster.service_cidr()),
        "--use-service-account-credentials=true".to_owned(),
    ];
    if settings.node.external_ca {
        flags.retain(|flag| !flag.starts_with("--cluster-signing-"));
    }
    elected(
        unit(
            settings,
            "kube-controller-manager",
            "Kubernetes controller manager",
            flags,
        ),
        Sandbox::user(CONTROL_USER, vec![conf, pki("ca.key"), pki("sa.key")]),
        &settings.cluster.config.controller_manager,
    )
}

fn scheduler(settings: &Settings) -> Unit {
    let conf = text(&settings.layout.conf("scheduler"));
    let flags = vec![
        format!("--authentication-kubeconfig={conf}"),
        format!("--authorization-kubeconfig={conf}"),
        "--bind-address=127.0.0.1".to_owned(),
        format!("--kubeconfig={conf}"),
        "--leader-elect=true".to_owned(),
    ];
    elected(
        unit(settings, "kube-scheduler", "Kubernetes scheduler", flags),
        Sandbox::user("keelson-scheduler", vec![conf]),
        &settings.cluster.config.scheduler,
    )
}
