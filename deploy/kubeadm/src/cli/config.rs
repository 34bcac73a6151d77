//! `kubeadm config`: printing, validating and migrating configuration files.

use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::node::warn_without_effect;
use crate::commands::upgrade::data_trial::{self, Mode};
use crate::commands::upgrade::reconfigure;
use crate::commands::upgrade::target::Scope;
use crate::io::files;
use crate::io::yaml::render_all as documents;
use crate::model::configuration;
use crate::model::layout::Layout;
use crate::model::settings::Settings;
use crate::phase::{risks, trial};

#[derive(Args, Debug)]
pub struct ConfigArgs {
    #[command(subcommand)]
    command: ConfigCommand,
    /// No effect: these commands do not contact the cluster.
    #[arg(long, global = true)]
    kubeconfig: Option<PathBuf>,
    /// No effect: there is no experimental API.
    #[arg(long, global = true)]
    allow_experimental_api: bool,
}

#[derive(Debug, Subcommand)]
pub enum ConfigCommand {
    /// Print configuration
    #[command(subcommand)]
    Print(PrintCommand),
    /// Convert a v1beta3 file to v1beta4
    Migrate {
        /// The file to convert.
        #[arg(long)]
        old_config: PathBuf,
        /// The file to write [default: standard output]
        #[arg(long)]
        new_config: Option<PathBuf>,
    },
    /// List or pull the images that kubeadm needs from a registry: there are none
    Images {
        #[arg(value_parser = ["list", "pull"])]
        action: String,
        /// Upstream's flags, which have no effect
        #[arg(allow_hyphen_values = true, trailing_var_arg = true)]
        flags: Vec<String>,
    },
    /// Check a configuration file
    Validate {
        /// Path to a kubeadm configuration file.
        #[arg(long)]
        config: PathBuf,
    },
}

#[derive(Debug, Subcommand)]
#[expect(clippy::enum_variant_names, reason = "the names are the subcommands")]
pub enum PrintCommand {
    /// Print the default configuration for 'kubeadm init'
    InitDefaults {
        /// Also print an empty document of these kinds.
        #[arg(long, value_delimiter = ',', value_parser = ["KubeletConfiguration", "KubeProxyConfiguration"])]
        component_configs: Vec<String>,
    },
    /// Print the default configuration for 'kubeadm join'
    JoinDefaults,
    /// Print the default configuration for 'kubeadm reset'
    ResetDefaults,
}

/// Runs the command.
pub async fn run(args: &ConfigArgs) -> anyhow::Result<()> {
    warn_without_effect(&[
        ("kubeconfig", args.kubeconfig.is_some()),
        ("allow-experimental-api", args.allow_experimental_api),
    ]);
    match &args.command {
        ConfigCommand::Print(PrintCommand::InitDefaults { component_configs }) => {
            let mut all = init_defaults().to_vec();
            all.extend(component_configs.iter().map(|kind| component_document(kind)));
            print!("{}", documents(&all));
        }
        ConfigCommand::Print(PrintCommand::ResetDefaults) => print!("{}", documents(&[reset_defaults()])),
        ConfigCommand::Print(PrintCommand::JoinDefaults) => print!("{}", documents(&[join_defaults()])),
        ConfigCommand::Migrate {
            old_config,
            new_config,
        } => {
            configuration::read(Some(old_config))?;
            let mut all = configuration::read_documents(old_config)?;
            configuration::to_current(&mut all);
            match new_config {
                Some(path) => files::write_private(path, &documents(&all))?,
                None => print!("{}", documents(&all)),
            }
        }
        ConfigCommand::Images { action, .. } => eprintln!(
            "No images to {action}: components run as units, and the package includes the pause image."
        ),
        ConfigCommand::Validate { config } => {
            configuration::check(config)?;
            try_components(config).await?;
            println!("ok");
        }
    }
    Ok(())
}

/// The programs check the file's flags. On a node, they also try a file of changes with the node's other settings.
async fn try_components(path: &Path) -> anyhow::Result<()> {
    let file = configuration::from_documents(configuration::read_documents(path)?)?;
    trial::require_known_flags(&file)?;
    let is_change = !file.has("InitConfiguration") && !file.has("JoinConfiguration");
    // Only root can read the record.
    match Settings::load(&Layout::default())
        .ok()
        .flatten()
        .filter(|_| is_change)
    {
        Some(old) => {
            let mut new = old.clone();
            reconfigure(&old, &mut new, &file, None, Scope::Cluster)
                .and_then(|_| trial::require_start(&old, &new))
                .context("this node could not use the file")?;
            Box::pin(data_trial::require_safe(&old, &new, Mode::Strict)).await
        }
        None => risks::warn_about_file(&file, is_change),
    }
}

/// The values upstream shows where there is no default: an address and a token to replace.
fn init_defaults() -> [Value; 2] {
    let version = "kubeadm.k8s.io/v1beta4";
    [
        json!({
            "apiVersion": version, "kind": "InitConfiguration",
            "bootstrapTokens": [{
                "groups": [crate::model::token::NODE_TOKEN_GROUP], "token": "abcdef.0123456789abcdef", "ttl": "24h0m0s",
                "usages": ["signing", "authentication"],
            }],
            "localAPIEndpoint": {"advertiseAddress": "1.2.3.4", "bindPort": 6443},
            "nodeRegistration": {"criSocket": "unix:///run/containerd/containerd.sock", "name": "node"},
        }),
        json!({
            "apiVersion": version, "kind": "ClusterConfiguration",
            "apiServer": {}, "controllerManager": {}, "scheduler": {}, "etcd": {"local": {}},
            "certificatesDir": "/etc/kubernetes/pki", "clusterName": "kubernetes",
            "encryptionAlgorithm": "ECDSA-P256", "kubernetesVersion": keelson_base::version::KUBERNETES,
            "networking": {"dnsDomain": "cluster.local", "podSubnet": "10.244.0.0/16", "serviceSubnet": "10.96.0.0/12"},
        }),
    ]
}

fn component_document(kind: &str) -> Value {
    let version = match kind {
        "KubeletConfiguration" => "kubelet.config.k8s.io/v1beta1",
        _ => "kubeproxy.config.k8s.io/v1alpha1",
    };
    json!({"apiVersion": version, "kind": kind})
}

fn reset_defaults() -> Value {
    json!({
        "apiVersion": "kubeadm.k8s.io/v1beta4", "kind": "ResetConfiguration",
        "certificatesDir": "/etc/kubernetes/pki", "criSocket": "unix:///run/containerd/containerd.sock",
    })
}

fn join_defaults() -> Value {
    json!({
        "apiVersion": "kubeadm.k8s.io/v1beta4", "kind": "JoinConfiguration",
        "discovery": {
            "bootstrapToken": {
                "apiServerEndpoint": "kube-apiserver:6443", "token": "abcdef.0123456789abcdef",
                "unsafeSkipCAVerification": true,
            },
            "tlsBootstrapToken": "abcdef.0123456789abcdef",
        },
        "nodeRegistration": {"criSocket": "unix:///run/containerd/containerd.sock", "name": "node"},
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_without_documents_is_not_valid() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for text in ["", "\n", "# maxPods: 50\n", "---\n"] {
            std::fs::write(file.path(), text).unwrap();
            let error = configuration::check(file.path()).unwrap_err().to_string();
            assert!(
                error.ends_with("it is empty, or has only comments"),
                "{text:?}: {error}"
            );
        }
    }

    #[test]
    fn the_printed_defaults_are_accepted() {
        let all = configuration::parse(&documents(&init_defaults())).unwrap();
        assert_eq!(all.init.local_api_endpoint.bind_port, Some(6443));
        let all = configuration::parse(&documents(&[join_defaults()])).unwrap();
        assert!(all.join.discovery.bootstrap_token.unsafe_skip_ca_verification);
        configuration::parse(&documents(&[reset_defaults()])).unwrap();
    }
}
