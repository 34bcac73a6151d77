//! `kubeadm certs` and `kubeadm kubeconfig`.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::ensure;
use base64::Engine;
use clap::{Args, Subcommand};
use serde_json::json;

use super::node::{ClusterArgs, LayoutArgs, NodeArgs, control_settings, warn_without_effect};
use super::token::{Format, Output};
use crate::certificates::kubeconfig::{self, Target};
use crate::certificates::pki::{self, Leaf, Policy, Subject};
use crate::host::{access, certs};
use crate::io::{files, yaml};
use crate::model::cluster::Cluster;
use crate::model::configuration;
use crate::model::settings::Settings;

#[derive(Debug, Subcommand)]
pub enum CertsCommand {
    /// Show when this node's certificates expire
    CheckExpiration {
        #[command(flatten)]
        location: Location,
        #[command(flatten)]
        format: Format,
    },
    /// Renew certificates now, with new keys
    Renew {
        /// A name from check-expiration, or 'all'
        name: String,
        #[command(flatten)]
        location: Location,
    },
    /// Replace the CAs and the service account key on all nodes, or resume doing so
    RotateCa(super::rollout::RotateArgs),
    /// Print a new key for --certificate-key
    CertificateKey,
    /// Generate a control node's keys and signing requests for an external CA
    GenerateCsr {
        #[command(flatten)]
        source: Source,
        /// The directory for kubeconfig files [default: /etc/kubernetes]
        #[arg(long)]
        kubeconfig_dir: Option<PathBuf>,
    },
}

/// Where the certificates are.
#[derive(Args, Debug)]
pub struct Location {
    #[command(flatten)]
    paths: LayoutArgs,
    /// A kubeadm configuration file, for certificatesDir. A node's own key type and validity override the file's.
    #[arg(long)]
    config: Option<PathBuf>,
    /// No effect: the node's own files are used.
    #[arg(long)]
    kubeconfig: Option<PathBuf>,
}

impl Location {
    /// The paths, and the key type and lifetimes that the configuration file asks for.
    fn read(self) -> anyhow::Result<(LayoutArgs, Policy)> {
        warn_without_effect(&[("kubeconfig", self.kubeconfig.is_some())]);
        let (mut paths, file) = (self.paths, configuration::read(self.config.as_deref())?);
        paths.cert_dir = paths.cert_dir.or_else(|| file.cluster.certificates_dir.clone());
        let cluster = Cluster {
            config: file.cluster,
            ..Cluster::default()
        };
        Ok((paths, Policy::of(&cluster)))
    }
}

#[derive(Args, Debug)]
pub struct Source {
    /// Path to a kubeadm configuration file [default: this node's settings]
    #[arg(long)]
    config: Option<PathBuf>,
    #[command(flatten)]
    node: NodeArgs,
}

impl Source {
    fn settings(&self) -> anyhow::Result<Settings> {
        control_settings(
            &self.node,
            &ClusterArgs::default(),
            &mut configuration::read(self.config.as_deref())?,
            self.node.paths.existing()?,
        )
    }
}

pub async fn run(command: CertsCommand) -> anyhow::Result<()> {
    match command {
        CertsCommand::CheckExpiration { location, format } => {
            let (layout, now) = (location.read()?.0.layout(), jiff::Timestamp::now());
            match format.chosen() {
                Output::Text => print!("{}", certs::render_expiration(&layout, now)?),
                Output::Json => println!("{:#}", certs::describe_expiration(&layout, now)?),
                Output::Yaml => print!("{}", yaml::render(&certs::describe_expiration(&layout, now)?)),
            }
        }
        CertsCommand::Renew { name, location } => {
            let (paths, fallback) = location.read()?;
            let had_group = !certs::overprivileged(&paths.layout()).is_empty();
            let renewed = certs::renew_with(&paths.layout(), &name, fallback);
            if let Ok(Some(settings)) = paths.existing() {
                access::refresh(&access::installed_units(&settings)?)?;
            }
            if had_group {
                crate::operations::rights::bind_after_renewal(&paths.layout()).await;
            }
            renewed?;
        }
        CertsCommand::RotateCa(args) => super::rollout::rotate(&args).await?,
        CertsCommand::CertificateKey => println!("{}", crate::model::sealing::Key::generate().reveal()),
        CertsCommand::GenerateCsr {
            source,
            kubeconfig_dir,
        } => generate_requests(&source.settings()?, kubeconfig_dir)?,
    }
    Ok(())
}

fn generate_requests(settings: &Settings, kubeconfig_dir: Option<PathBuf>) -> anyhow::Result<()> {
    let (layout, policy) = (&settings.layout, Policy::of(&settings.cluster));
    let mut output = Vec::new();
    for leaf in pki::leaves(settings)? {
        let (request, key) = pki::signing_request(&leaf, policy)?;
        output.extend(
            [("csr", request), ("key", key)]
                .map(|(ending, text)| (layout.pki_file(&format!("{}.{ending}", leaf.file)), text)),
        );
    }
    let dir = kubeconfig_dir.unwrap_or_else(|| layout.conf_dir());
    for identity in kubeconfig::identities(settings) {
        let (request, key) = pki::signing_request(&kubeconfig::leaf(&identity), policy)?;
        let target = Target {
            name: settings.cluster.name().to_owned(),
            server: kubeconfig::server_for(settings, identity.file),
            ca_pem: files::read(&layout.pki_file("ca.crt")).unwrap_or_default(),
        };
        let conf = target.render(
            &identity.user,
            &json!({"client-key-data": base64::prelude::BASE64_STANDARD.encode(key)}),
        );
        output.extend(
            [("conf.csr", request), ("conf", conf)]
                .map(|(ending, text)| (dir.join(format!("{}.{ending}", identity.file)), text)),
        );
    }
    for (path, _) in &output {
        ensure!(!path.exists(), "{} already exists", path.display());
    }
    for (path, text) in &output {
        files::write_private(path, text)?;
        println!("{}", path.display());
    }
    Ok(())
}

#[derive(Debug, Subcommand)]
pub enum KubeconfigCommand {
    /// Print a kubeconfig for an additional user
    User {
        #[command(flatten)]
        source: Source,
        /// The user's name.
        #[arg(long)]
        client_name: String,
        /// The user's groups.
        #[arg(long, value_delimiter = ',')]
        org: Vec<String>,
        /// Use this token instead of a client certificate.
        #[arg(long)]
        token: Option<String>,
        /// How long the certificate is valid [default: certificateValidityPeriod]
        #[arg(long, value_parser = keelson_machinery::time::parse_std_duration)]
        validity_period: Option<Duration>,
    },
}

pub fn user(command: KubeconfigCommand) -> anyhow::Result<()> {
    let KubeconfigCommand::User {
        mut source,
        client_name,
        org,
        token,
        validity_period,
    } = command;
    if source.config.is_none() {
        let found = source.node.paths.searching().layout();
        source.node.paths.state_dir = found.state_dir().map(PathBuf::from);
    }
    let settings = source.settings()?;
    let mut policy = Policy::of(&settings.cluster);
    policy.leaf = validity_period.unwrap_or(policy.leaf);
    let leaf = Leaf::client(
        "user",
        "ca",
        Subject {
            common_name: client_name.clone(),
            organizations: org,
        },
    );
    let credentials = match token {
        Some(token) => json!({"token": token}),
        None => kubeconfig::embed(&pki::issue(&settings.layout.pki(), &leaf, policy)?),
    };
    print!(
        "{}",
        Target::new(&settings, settings.server())?.render(&client_name, &credentials)
    );
    Ok(())
}
