//! The command line: upstream's commands and flags, a file per command.

mod access;
mod addon;
mod adopt;
mod arguments;
mod backup;
mod backup_target;
mod certs;
mod config;
mod dashboard;
mod diagnose;
mod firewall;
mod image;
mod init;
mod join;
mod node;
mod recovery;
mod registry;
mod reset;
mod rollout;
mod status;
mod token;
mod unit_access;
mod upgrade;
mod version;

use std::process::ExitCode;

use anyhow::Context;
use clap::{CommandFactory, Parser, Subcommand};
use keelson_base::fatal::Cause;
use keelson_base::runtime;

use self::node::LayoutArgs;
use crate::daemons::{agent, balancer};
use crate::phase::preflight::Refused;
use crate::render::units;

/// Create, join, upgrade, back up and reset Keelson clusters.
#[derive(Debug, Parser)]
#[command(name = "kubeadm", version = keelson_base::version::FULL)]
pub struct Cli {
    #[command(subcommand)]
    mode: Mode,
    /// Log verbosity.
    #[arg(short = 'v', long = "v", global = true, default_value_t = 0)]
    verbosity: u8,
    /// No effect: use --v.
    #[arg(long, global = true)]
    vmodule: Option<String>,
    /// Not supported: run kubeadm on the host itself.
    #[arg(long, global = true)]
    rootfs: Option<String>,
}

#[derive(Debug, Subcommand)]
enum Mode {
    #[command(flatten)]
    Command(Box<Command>),
    /// Run the keelson-agent service
    #[command(hide = true)]
    Agent(LayoutArgs),
    /// Run the keelson-balancer service
    #[command(hide = true)]
    Balancer(crate::daemons::balancer::Options),
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Set up the first control node
    Init(Box<init::InitArgs>),
    /// Add this machine to a cluster
    Join(Box<join::JoinArgs>),
    /// Take over a running node of upstream's kubeadm
    #[command(subcommand)]
    Adopt(adopt::AdoptCommand),
    /// Manage bootstrap tokens
    #[command(subcommand)]
    Token(token::TokenCommand),
    /// Check and renew certificates
    #[command(subcommand)]
    Certs(certs::CertsCommand),
    /// Print and check configuration files; to change a setting, run 'kubeadm upgrade cluster --config FILE'
    #[command(subcommand_required = true, arg_required_else_help = true)]
    Config(config::ConfigArgs),
    /// Undo 'kubeadm init' or 'kubeadm join' on this machine
    Reset(reset::ResetArgs),
    /// Print the version of kubeadm
    Version(version::VersionArgs),
    /// Show every component on every node; fail if any is unhealthy
    Status(status::StatusArgs),
    /// Write a support bundle with this node's status, logs, settings, rules and routes, but no secrets
    Diagnose(diagnose::DiagnoseArgs),
    /// List, enable and disable optional add-ons
    #[command(subcommand, alias = "addons")]
    Addon(addon::AddonCommand),
    /// Print the dashboard's address and a short-lived token for it
    Dashboard(dashboard::DashboardArgs),
    /// Import and list container images
    #[command(subcommand, alias = "images")]
    Image(image::ImageCommand),
    /// Set the cluster's registry mirrors, private CAs, logins and HTTP proxy
    #[command(subcommand, alias = "registries")]
    Registry(registry::RegistryCommand),
    /// Check, open and close this machine's firewall
    #[command(subcommand)]
    Firewall(firewall::FirewallCommand),
    /// Upgrade or reconfigure this node or the whole cluster
    #[command(subcommand)]
    Upgrade(upgrade::UpgradeCommand),
    /// Drain nodes in turn, run a script on each or reboot it, and uncordon it
    Maintain(rollout::MaintainArgs),
    #[command(flatten)]
    Recovery(recovery::RecoveryCommand),
    #[command(flatten)]
    Access(access::AccessCommand),
    /// Generate kubeconfig files
    #[command(subcommand)]
    Kubeconfig(certs::KubeconfigCommand),
    /// Print a shell completion script
    Completion { shell: clap_complete::Shell },
    /// Run the keelson-order service
    #[command(hide = true)]
    RunOrder(LayoutArgs),
    /// Grant or check access to a unit's files
    #[command(hide = true)]
    UnitAccess(unit_access::UnitAccessArgs),
    /// Write the manual pages to a directory
    #[command(hide = true)]
    ManPages { directory: std::path::PathBuf },
}

/// Parses this process's arguments. A subcommand's flags may precede its name.
pub fn parse() -> Result<Cli, clap::Error> {
    let words = arguments::without_empty_lists(std::env::args_os());
    Cli::try_parse_from(arguments::reorder(&Cli::command(), words))
}

/// Runs the command and prints any error.
pub fn run(cli: Cli) -> ExitCode {
    keelson_base::logging::init(&keelson_base::logging::Options {
        // kind passes 6, at which upstream lists requests. Here that level would add a trace of each TLS record.
        verbosity: if cli.verbosity == 6 { 5 } else { cli.verbosity },
        ..Default::default()
    });
    keelson_base::tls::install_provider();
    node::warn_without_effect(&[("vmodule", cli.vmodule.is_some())]);
    // Non-root services must be able to enter the directories created here. Private files get explicit modes.
    nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o022));
    let command = match cli.mode {
        Mode::Command(command) => *command,
        Mode::Agent(paths) => {
            return runtime::main(units::AGENT, runtime::WORKERS_FEW, async |shutdown| {
                agent::run(paths.node()?, shutdown).await
            });
        }
        Mode::Balancer(options) => {
            return runtime::main(units::BALANCER, runtime::WORKERS_FEW, |shutdown| {
                balancer::run(options, shutdown)
            });
        }
    };
    let outcome = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        _ if cli.rootfs.is_some() => Err(anyhow::anyhow!("--rootfs is not supported")),
        Ok(runtime) => runtime.block_on(dispatch(command)),
        Err(error) => Err(error).context("start the async runtime"),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let message = crate::io::text::describe(&error);
            // Release 0.3 looks for this prefix when it supervises an upgrade.
            eprintln!("error: {message}");
            Cause::new(Cause::of(error.as_ref()).code, &message).report();
            ExitCode::from(exit_code(&error))
        }
    }
}

/// 2 if preflight checks failed, otherwise 1.
fn exit_code(error: &anyhow::Error) -> u8 {
    let refused = error.chain().any(|cause| cause.is::<Refused>());
    if refused { Refused::EXIT_CODE } else { 1 }
}

async fn dispatch(command: Command) -> anyhow::Result<()> {
    match command {
        Command::Init(args) => init::ensure::run(*args).await,
        Command::Join(args) => join::ensure::run(*args).await,
        Command::Adopt(command) => Box::pin(adopt::run(command)).await,
        Command::Token(command) => token::run(command).await,
        Command::Certs(command) => certs::run(command).await,
        Command::Config(args) => config::run(&args).await,
        Command::Reset(args) => reset::run(args).await,
        Command::Version(args) => version::run(&args),
        Command::Addon(command) => addon::run(command).await,
        Command::Dashboard(args) => dashboard::run(args).await,
        Command::Image(command) => image::run(command).await,
        Command::Registry(command) => registry::run(command).await,
        Command::Firewall(command) => firewall::run(command).await,
        Command::Status(args) => status::run(args).await,
        Command::Diagnose(args) => diagnose::run(args).await,
        Command::Upgrade(command) => upgrade::run(&command).await,
        Command::Maintain(args) => rollout::maintain(args).await,
        Command::RunOrder(paths) => crate::commands::order::run(&paths.node()?).await,
        Command::UnitAccess(args) => unit_access::run(args),
        Command::Recovery(command) => recovery::run(command).await,
        Command::Access(command) => access::run(command).await,
        Command::Kubeconfig(command) => certs::user(command),
        Command::Completion { shell } => {
            clap_complete::generate(shell, &mut Cli::command(), "kubeadm", &mut std::io::stdout());
            Ok(())
        }
        Command::ManPages { directory } => Ok(clap_mangen::generate_to(Cli::command(), directory)?),
    }
}

/// Asks the operator before a disruptive step.
fn confirm(operation: &str) -> anyhow::Result<()> {
    print!("[{operation}] Are you sure you want to proceed? [y/N]: ");
    std::io::Write::flush(&mut std::io::stdout())?;
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer)?;
    anyhow::ensure!(
        matches!(answer.trim(), "y" | "Y" | "yes"),
        "aborted {operation} operation"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn preflight_failure_exits_with_2() {
        let failure = crate::phase::preflight::Failure::new("Port-6443", "Port 6443 is in use");
        let refused = crate::phase::preflight::report(vec![failure], &[]);
        let refused = refused.context("error execution phase preflight").unwrap_err();
        assert_eq!((exit_code(&refused), exit_code(&anyhow::anyhow!("else"))), (2, 1));
    }

    #[test]
    fn parses_common_command_lines() {
        for line in [
            "kubeadm join 192.0.2.1:6443 --token abcdef.0123456789abcdef --discovery-token-ca-cert-hash sha256:00",
            "kubeadm join --config join.yaml",
            "kubeadm init --pod-network-cidr 10.244.0.0/16 --apiserver-advertise-address=192.0.2.1 \
             --upload-certs=false",
            "kubeadm init --config init.yaml --ignore-preflight-errors=all",
            "kubeadm init phase certs",
            "kubeadm init phase upload-certs --upload-certs",
            "kubeadm join phase control-plane-prepare all 192.0.2.1:6443 --control-plane",
            "kubeadm upgrade apply v1.36.0 -y --certificate-renewal=false",
            "kubeadm token create --print-join-command --ttl 0",
            "kubeadm token list -o json",
            "kubeadm certs renew apiserver",
            "kubeadm certs renew all --config c.yaml --kubeconfig admin.conf",
            "kubeadm certs check-expiration -o yaml --show-managed-fields",
            "kubeadm token create --config c.yaml --dry-run",
            "kubeadm config print init-defaults --component-configs KubeletConfiguration",
            "kubeadm config validate --config c.yaml --allow-experimental-api",
            "kubeadm config print init-defaults",
            "kubeadm maintain --abandon",
            "kubeadm reset -f --v=5",
            "kubeadm version -o short",
        ] {
            let parsed = Cli::try_parse_from(line.split_whitespace());
            assert!(parsed.is_ok(), "{line}: {}", parsed.unwrap_err());
        }
    }

    /// Runs a command that only writes files below `dir`.
    async fn kubeadm(dir: &std::path::Path, line: &str) -> anyhow::Result<()> {
        let line = format!(
            "kubeadm {line} --state-dir DIR --node-name n --apiserver-advertise-address 192.0.2.1 \
             --service-manager none"
        );
        let words = line
            .split(' ')
            .map(|word| word.replace("DIR", dir.to_str().unwrap()));
        let Mode::Command(command) = Cli::try_parse_from(words)?.mode else {
            panic!()
        };
        dispatch(*command).await
    }

    #[tokio::test]
    async fn phases_honour_rsa_keys_and_an_external_etcd() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        let config = "apiVersion: kubeadm.k8s.io/v1beta4\nkind: ClusterConfiguration\nencryptionAlgorithm: RSA-2048\n\
                      etcd: {external: {endpoints: ['https://etcd.example:2379'], caFile: /etcd.crt}}";
        std::fs::write(dir.join("c.yaml"), config).unwrap();
        for phase in ["certs ca", "certs apiserver", "certs etcd-ca", "control-plane"] {
            kubeadm(dir, &format!("init phase {phase} --config DIR/c.yaml"))
                .await
                .unwrap();
        }
        assert!(
            crate::certificates::pki::read_key(&dir.join("pki"), "apiserver")
                .unwrap()
                .is_compatible(&rcgen::PKCS_RSA_SHA256)
        );
        assert!(!dir.join("pki/etcd").exists() && !dir.join("units/kube-store.service").exists());
        let unit = std::fs::read_to_string(dir.join("units/kube-apiserver.service")).unwrap();
        assert!(
            unit.contains("--etcd-servers=https://etcd.example:2379") && !unit.contains("--etcd-keyfile")
        );
    }

    #[tokio::test]
    async fn generate_csr_never_overwrites_keys() {
        let dir = tempfile::tempdir().unwrap();
        kubeadm(dir.path(), "certs generate-csr").await.unwrap();
        let request = std::fs::read_to_string(dir.path().join("pki/etcd/peer.csr")).unwrap();
        let request = keelson_identity::certificates::SigningRequest::from_pem(request.as_bytes());
        assert_eq!(request.unwrap().verify_signature(), Ok(()));
        let error = kubeadm(dir.path(), "certs generate-csr").await.unwrap_err();
        assert!(error.to_string().contains("already exists"));
    }

    #[tokio::test]
    async fn ensure_accepts_only_the_same_settings() {
        let dir = tempfile::tempdir().unwrap();
        let all = Vec::from_iter(crate::commands::init::PHASES.iter().map(|phase| phase.name)).join(",");
        let line = |domain: &str| format!("init --ensure --service-dns-domain={domain} --skip-phases={all}");
        let record = || std::fs::read_to_string(dir.path().join("keelson-node.json")).unwrap();
        kubeadm(dir.path(), &line("own.example")).await.unwrap();
        let first = record();
        assert!(first.contains(r#""taints": []"#));
        kubeadm(dir.path(), &line("own.example")).await.unwrap();
        let error = kubeadm(dir.path(), &line("other.example")).await.unwrap_err();
        assert!(
            error.to_string().contains("own.example -> other.example"),
            "{error}"
        );
        assert_eq!(record(), first);
    }

    #[tokio::test]
    async fn repeated_init_keeps_the_configuration() {
        let dir = tempfile::tempdir().unwrap();
        let all = Vec::from_iter(crate::commands::init::PHASES.iter().map(|phase| phase.name)).join(",");
        for flag in ["--service-dns-domain=own.example", "--skip-token-print"] {
            kubeadm(dir.path(), &format!("init {flag} --skip-phases={all}"))
                .await
                .unwrap();
        }
        let record = std::fs::read_to_string(dir.path().join("keelson-node.json")).unwrap();
        assert!(record.contains("own.example"));
    }
}
