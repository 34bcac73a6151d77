//! Command-line flags, upstream's names. A flag that is given wins over the configuration file.

use crate::settings::field_flags::FieldFlags;
use crate::settings::file::unimplemented::{self, UnimplementedFlags};
use clap::Parser;
use keelson_base::settings::{Unused, describe_fields};
use std::path::PathBuf;

/// Runs the pods bound to this node.
#[derive(Parser, Clone, Debug)]
#[command(name = "kubelet", version = keelson_base::version::FULL, args_override_self = true)]
#[command(after_long_help = describe_fields("KubeletConfiguration", unimplemented::FIELDS))]
pub struct Flags {
    /// File with the configuration (KubeletConfiguration, kubelet.config.k8s.io/v1beta1).
    #[arg(long)]
    pub config: Option<PathBuf>,
    /// Directory of drop-in configuration files (*.conf), merged in name order.
    #[arg(long)]
    pub config_dir: Option<PathBuf>,
    /// Kubeconfig for connecting to the API server. Without it, only static pods run.
    #[arg(long)]
    pub kubeconfig: Option<PathBuf>,
    /// Kubeconfig used to request a client certificate when --kubeconfig does not exist.
    #[arg(long)]
    pub bootstrap_kubeconfig: Option<PathBuf>,
    /// Name of the node instead of the host name.
    #[arg(long)]
    pub hostname_override: Option<String>,
    /// Address (or a dual-stack pair) of the node.
    #[arg(long)]
    pub node_ip: Option<String>,
    /// Directory of the kubelet's files.
    #[arg(long, default_value = "/var/lib/kubelet")]
    pub root_dir: PathBuf,
    /// Directory for the kubelet's client and serving certificates.
    #[arg(long, default_value = "/var/lib/kubelet/pki")]
    pub cert_dir: PathBuf,
    /// CredentialProviderConfig file, or a directory of them.
    #[arg(long, requires = "image_credential_provider_bin_dir")]
    pub image_credential_provider_config: Option<PathBuf>,
    /// Directory of the credential provider plugins.
    #[arg(long, requires = "image_credential_provider_config")]
    pub image_credential_provider_bin_dir: Option<PathBuf>,
    /// Labels the node registers with, key=value, comma separated.
    #[arg(long)]
    pub node_labels: Option<String>,
    /// Set to external if a cloud controller manager initializes the node.
    #[arg(long, value_parser = ["", "external"])]
    pub cloud_provider: Option<String>,
    #[command(flatten)]
    pub fields: FieldFlags,
    #[command(flatten)]
    pub logging: keelson_base::logging::Options,
    #[command(flatten)]
    pub unimplemented: Unused<UnimplementedFlags>,
}
