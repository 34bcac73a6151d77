//! Kubeconfig files for components and administrators.

use std::path::{Path, PathBuf};

use anyhow::Context;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use crate::certificates::pki::{self, Issued, Leaf, Policy, Subject, subject};
use crate::io::{files, yaml};
use crate::model::addons;
use crate::model::settings::Settings;
use crate::model::view::View;

/// The kubeconfig of a control node's agent and commands.
pub const AGENT_CONF: &str = "keelson-agent";

/// A kubeconfig's name without extension, and its identity.
#[derive(Clone, Debug)]
pub struct Identity {
    pub file: &'static str,
    /// The user's name within the file.
    pub user: String,
    pub subject: Subject,
}

/// The table of kubeconfigs of a control-plane node.
pub fn identities(settings: &Settings) -> Vec<Identity> {
    let node = format!("system:node:{}", settings.node.name);
    let agent = format!("keelson-agent:{}", settings.node.name);
    let plain = |file, name: &str| Identity {
        file,
        user: name.to_owned(),
        subject: subject(name, &[]),
    };
    let grouped = |file, name: &str, group: &str| Identity {
        file,
        user: name.to_owned(),
        subject: subject(name, &[group]),
    };
    vec![
        grouped("admin", "kubernetes-admin", "kubeadm:cluster-admins"),
        grouped("super-admin", "kubernetes-super-admin", "system:masters"),
        grouped("kubelet", &node, "system:nodes"),
        plain("controller-manager", "system:kube-controller-manager"),
        plain("scheduler", "system:kube-scheduler"),
        plain(addons::PROXY.conf, addons::PROXY.user),
        plain(addons::DNS.conf, addons::DNS.user),
        plain(addons::NETWORK.conf, addons::NETWORK.user),
        grouped(AGENT_CONF, &agent, pki::AGENTS),
    ]
}

/// The client certificate of an identity.
pub fn leaf(identity: &Identity) -> Leaf {
    Leaf::client(identity.file, "ca", identity.subject.clone())
}

/// The server URL that belongs in a kubeconfig.
pub fn server_for(settings: &Settings, file: &str) -> String {
    match file {
        "admin" | "super-admin" => settings.server(),
        "controller-manager" | "scheduler" => settings.local_server(),
        _ => settings.node_server(),
    }
}

/// Writes an identity's kubeconfig with a new certificate.
pub fn write(settings: &Settings, identity: &Identity) -> anyhow::Result<()> {
    let target = Target::new(settings, server_for(settings, identity.file))?;
    let issued = pki::issue(
        &settings.layout.pki(),
        &leaf(identity),
        Policy::of(&settings.cluster),
    )?;
    let text = if identity.file == "kubelet" {
        let file = store_kubelet_certificate(settings, &issued)?;
        target.render(
            &identity.user,
            &json!({"client-certificate": file, "client-key": file}),
        )
    } else {
        target.with_certificate(&identity.user, &issued)
    };
    files::write_secret(&settings.layout.conf(identity.file), &text)
}

/// Stores the certificate behind the link that the kubelet updates when it rotates.
pub fn store_kubelet_certificate(settings: &Settings, issued: &Issued) -> anyhow::Result<PathBuf> {
    let dir = settings.layout.kubelet().join("pki");
    let stamp = jiff::Timestamp::now().strftime("%Y-%m-%d-%H-%M-%S");
    let name = format!("kubelet-client-{stamp}.pem");
    files::write_secret(&dir.join(&name), &format!("{}{}", issued.cert, issued.key))?;
    let (staged, current) = (
        dir.join("kubelet-client-updated.pem"),
        dir.join("kubelet-client-current.pem"),
    );
    files::remove_file(&staged)?;
    std::os::unix::fs::symlink(&name, &staged).with_context(|| format!("link {}", staged.display()))?;
    files::rename(&staged, &current)?;
    Ok(current)
}

/// Points an existing kubeconfig at the server that the settings call for.
pub fn retarget(settings: &Settings, file: &str) -> anyhow::Result<()> {
    update(
        &settings.layout.conf(file),
        "cluster",
        &json!({"server": server_for(settings, file)}),
    )
}

/// Sets fields of the current context's `cluster` or `user` entry, keeping everything else.
pub fn update(path: &Path, section: &str, fields: &Value) -> anyhow::Result<()> {
    let mut config: Value =
        yaml::parse(&files::read(path)?).with_context(|| format!("parse {}", path.display()))?;
    let current = config["contexts"]
        .as_array()
        .into_iter()
        .flatten()
        .find(|one| one["name"] == config["current-context"]);
    let name = current
        .map(|context| context["context"][section].clone())
        .unwrap_or_default();
    let entries = config
        .get_mut(format!("{section}s"))
        .and_then(Value::as_array_mut);
    let entry = entries.into_iter().flatten().find(|one| one["name"] == name);
    let entry = entry.with_context(|| format!("{} has no current {section}", path.display()))?;
    let before = entry.clone();
    crate::model::configuration::overlay(entry, &json!({section: fields}));
    if *entry == before {
        return Ok(());
    }
    files::write_secret(path, &yaml::render(&config))
}

/// The fields of a user entry that embed a certificate.
pub fn embed(issued: &Issued) -> Value {
    json!({
        "client-certificate-data": STANDARD.encode(&issued.cert),
        "client-key-data": STANDARD.encode(&issued.key),
    })
}

/// The cluster that a kubeconfig points to.
#[derive(Clone, Debug)]
pub struct Target {
    pub name: String,
    pub server: String,
    pub ca_pem: String,
}

impl Target {
    pub fn new(settings: &impl View<Settings>, server: String) -> anyhow::Result<Self> {
        let settings = &*settings.view();
        Ok(Self {
            name: settings.cluster.name().to_owned(),
            server,
            ca_pem: files::read(&settings.layout.pki_file("ca.crt"))?,
        })
    }

    pub fn with_certificate(&self, user: &str, issued: &Issued) -> String {
        self.render(user, &embed(issued))
    }

    pub fn render(&self, user: &str, credentials: &Value) -> String {
        let context = format!("{user}@{}", self.name);
        yaml::render(&json!({
            "apiVersion": "v1", "kind": "Config", "current-context": context,
            "clusters": [{"name": self.name, "cluster": cluster(&self.server, &self.ca_pem)}],
            "contexts": [{"name": context, "context": {"cluster": self.name, "user": user}}],
            "users": [{"name": user, "user": credentials}],
        }))
    }
}

/// A kubeconfig without credentials, as published in `cluster-info`.
pub fn cluster_only(server: &str, ca_pem: &str) -> String {
    yaml::render(&json!({
        "apiVersion": "v1", "kind": "Config", "contexts": null, "current-context": "", "users": null,
        "clusters": [{"name": "", "cluster": cluster(server, ca_pem)}],
    }))
}

/// An external CA's certificate may not be there yet.
fn cluster(server: &str, ca_pem: &str) -> Value {
    if ca_pem.is_empty() {
        return json!({"server": server});
    }
    json!({"certificate-authority-data": STANDARD.encode(ca_pem), "server": server})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_reads_back() {
        let target = Target {
            name: "kubernetes".into(),
            server: "https://h:6443".into(),
            ca_pem: "PEM".into(),
        };
        let text = target.render(
            "tls-bootstrap-token-user",
            &json!({"token": "abcdef.0123456789abcdef"}),
        );
        let back: Value = crate::io::yaml::parse(&text).unwrap();
        assert_eq!(back["users"][0]["user"]["token"], "abcdef.0123456789abcdef");
        assert_eq!(back["current-context"], "tls-bootstrap-token-user@kubernetes");
        assert_eq!(back["clusters"][0]["cluster"]["server"], "https://h:6443");
    }
}
