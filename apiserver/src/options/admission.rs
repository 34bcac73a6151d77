//! Flags that configure admission plugins.

use std::path::PathBuf;

#[derive(Clone, Debug, clap::Args)]
pub struct AdmissionOptions {
    /// AdmissionConfiguration file with the settings of admission plugins.
    #[arg(long)]
    pub admission_control_config_file: Option<PathBuf>,
    /// Deprecated: the complete list of admission plugins to run, replacing the default ones.
    #[arg(long, value_delimiter = ',', conflicts_with_all = ["enable_admission_plugins", "disable_admission_plugins"])]
    pub admission_control: Vec<String>,
    /// Seconds that a pod without its own toleration stays on a node that is not ready.
    #[arg(long, default_value_t = 300)]
    pub default_not_ready_toleration_seconds: i64,
    /// Seconds that a pod without its own toleration stays on an unreachable node.
    #[arg(long, default_value_t = 300)]
    pub default_unreachable_toleration_seconds: i64,
}
