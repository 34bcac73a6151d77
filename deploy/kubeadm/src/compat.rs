//! Earlier paths of public items, kept for code outside this crate.
//!
//! The items of the lower crates are named one by one, because most of them are `pub` only for this crate.
//! What takes or returns the settings is declared again over their frozen form, and hides the live item of its name.

#![expect(deprecated, reason = "earlier items refer to each other")]

/// Declares functions over the frozen types that call those of the same names in a module, which becomes `live`.
macro_rules! forward {
    ($module:path =>
        $(fn $name:ident($($argument:ident: $type:ty),*) -> $output:ty;)*
        $(async fn $async_name:ident($($async_argument:ident: $async_type:ty),*) -> $async_output:ty;)*
    ) => {
        use $module as live;
        $(
            #[deprecated(since = "0.6.0")]
            pub fn $name($($argument: $type),*) -> $output {
                live::$name($(convert!($argument $argument)),*)
            }
        )*
        $(
            #[deprecated(since = "0.6.0")]
            pub async fn $async_name($($async_argument: $async_type),*) -> $async_output {
                live::$async_name($(convert!($async_argument $async_argument)),*).await
            }
        )*
    };
}

/// Converts an argument to its live type. Its name says whether it needs that.
macro_rules! convert {
    (settings $value:ident) => {
        &$value.view()
    };
    (cluster $value:ident) => {
        &$value.view()
    };
    (manifest $value:ident) => {
        &$value.clone().into()
    };
    (run $value:ident) => {
        &mut $value.lend()
    };
    (selected $value:ident) => {
        &phases::runnable($value)
    };
    ($other:ident $value:ident) => {
        $value
    };
}

/// The released form of the rows of `live::PHASES`. A function pointer cannot capture its row, so each is named.
macro_rules! released_phases {
    ($($row:literal)*) => {
        &[$(Phase {
            name: live::PHASES[$row].name,
            about: live::PHASES[$row].about,
            run: |run, part| Box::pin(phases::run_live(&live::PHASES[$row], run, part)),
        },)*]
    };
}

mod frozen;
pub mod phases;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::Client;
use serde_json::Value;

use self::frozen::{Cluster, Settings};
pub use self::init::PHASES;
use self::phases::{Phase, Run};
use crate::model::addons::optional::Optional;
use crate::model::layout::Layout;
pub use crate::model::sealing;
use crate::model::view::View;
pub use crate::operations::discovery;

pub mod addons {
    use super::*;
    pub use crate::model::addons::{ALL, Addon, DNS, NETWORK, PROXY};
    pub use crate::operations::addons::credentials::*;

    forward! { crate::operations::addons::credentials =>
        async fn obtain_credentials(settings: &Settings) -> Result<()>;
        async fn refresh_credentials(kubelet: &Client, settings: &Settings) -> Result<()>;
    }

    #[deprecated(since = "0.6.0")]
    pub fn enabled(cluster: &Cluster) -> Vec<Addon> {
        crate::model::addons::enabled(&cluster.view())
    }

    pub mod manifest {
        use super::*;
        pub use crate::operations::addons::manifest::*;

        forward! { crate::operations::addons::manifest =>
            async fn apply(client: &Client, settings: &Settings, addon: &Optional) -> Result<()>;
        }
    }

    pub mod switch {
        use super::*;
        pub use crate::operations::addons::switch::*;

        forward! { crate::operations::addons::switch =>
            async fn enable(client: &Client, settings: &Settings, addons: &[Optional]) -> Result<()>;
        }
    }

    pub mod optional {
        pub use crate::model::addons::optional::{
            ALL, CONFIG_MAP, DASHBOARD, INGRESS, LOAD_BALANCER, LOCAL_STORAGE, LOGS, METRICS, Optional,
            parse_selection,
        };
        pub use crate::operations::addons::selection::*;
    }
}

pub mod agent {
    use super::*;

    #[deprecated(since = "0.6.0")]
    pub async fn run(settings: Settings, shutdown: keelson_base::Shutdown) -> Result<()> {
        crate::daemons::agent::run(settings.into(), shutdown).await
    }
}

pub mod api {
    use super::*;
    pub use crate::operations::api::*;

    forward! { crate::operations::api =>
        async fn admin(settings: &Settings) -> Result<Client>;
        async fn admin_of_other_node(settings: &Settings) -> Result<Client>;
        async fn any_admin(settings: &Settings) -> Result<Client>;
        async fn kubelet(settings: &Settings) -> Result<Client>;
        async fn admin_at(settings: &Settings, server: SocketAddr) -> Result<Client>;
        async fn wait_ready(settings: &Settings) -> Result<()>;
        async fn wait_registered(client: &Client, settings: &Settings) -> Result<()>;
    }
}

pub mod backup {
    pub use super::frozen::Manifest;
    use super::*;
    pub use crate::host::scratch::unlocked as scratch;
    pub use crate::operations::backup::*;

    forward! { crate::operations::backup =>
        fn default_path(settings: &Settings, reason: &str) -> PathBuf;
        fn interval(settings: &Settings) -> Option<Duration>;
        fn latest(settings: &Settings) -> Option<jiff::Timestamp>;
        fn take(settings: &Settings, path: &Path) -> Result<()>;
        fn take_and_prune(settings: &Settings, reason: &str) -> Result<PathBuf>;
        fn take_if_due(settings: &Settings, interval: Duration) -> Result<()>;
    }

    #[deprecated(since = "0.6.0")]
    pub fn unpack(path: &Path, dir: &Path) -> Result<Manifest> {
        live::unpack(path, dir).map(Manifest::from)
    }
}

pub mod balancer {
    pub use crate::daemons::balancer::*;
    pub use crate::model::servers::{ADDRESS, Servers};
    pub use crate::operations::api::{probe, probe_client};
}

pub mod certs {
    use super::*;
    pub use crate::host::certs::{
        earliest_expiry, embedded_certificate, lock, names_of, render_expiration, renew, renew_due,
    };
    pub use crate::io::output::short_duration;

    forward! { crate::host::certs =>
        fn add_missing_names(settings: &Settings, wanted: &pki::Leaf) -> Result<()>;
    }
}

pub mod cluster {
    pub use super::frozen::Cluster;
    pub use crate::model::cluster::{CONTROL_NODES, ControlNodes};
    pub use crate::operations::cluster::*;
}

pub mod configuration {
    pub use super::frozen::{Configuration, KeelsonConfiguration};
    use super::*;
    use crate::model::configuration as live;
    pub use crate::model::configuration::{
        AddonFlags, ApiServer, Arg, BackupSchedule, BootstrapToken, BootstrapTokenDiscovery,
        ClusterConfiguration, Component, Discovery, Etcd, ExternalEtcd, FileDiscovery, InitConfiguration,
        JoinConfiguration, JoinControlPlane, KeyAlgorithm, LocalApiEndpoint, LocalEtcd, Networking,
        NodeRegistration, OptionalAddon, Patches, Period, PodNetwork, ResetConfiguration, Switch, Timeouts,
        Volume, document, or_seconds, overlay, read_documents, take, to_current, with_extra_args,
    };

    #[deprecated(since = "0.6.0")]
    pub fn read(path: Option<&Path>) -> Result<Configuration> {
        live::read(path).map(Configuration::of)
    }

    #[deprecated(since = "0.6.0")]
    pub fn parse(text: &str) -> Result<Configuration> {
        live::parse(text).map(Configuration::of)
    }

    #[deprecated(since = "0.6.0")]
    pub fn from_documents(documents: Vec<Value>) -> Result<Configuration> {
        live::from_documents(documents).map(Configuration::of)
    }

    pub mod validate {
        pub use crate::model::configuration::validate::{host, version};

        #[deprecated(since = "0.6.0")]
        pub fn validate(all: &super::Configuration) -> anyhow::Result<()> {
            super::live::validate::validate(&all.live())
        }
    }
}

pub mod cri {
    pub use crate::host::cri::{configuration, remove_pods, wait_for};
}

pub mod encryption {
    use super::*;
    pub use crate::model::encryption::FILE;
    pub use crate::operations::encryption::*;

    forward! { crate::operations::encryption =>
        fn ensure_file(settings: &Settings, encrypt: bool) -> Result<()>;
        async fn fetch(client: &Client, settings: &Settings) -> Result<()>;
        async fn published(client: &Client, settings: &Settings) -> Result<ConfigMap>;
        async fn rotate(settings: &Settings) -> Result<()>;
    }

    #[deprecated(since = "0.6.0")]
    pub fn is_managed(cluster: &Cluster) -> bool {
        crate::model::encryption::is_managed(&cluster.view())
    }
}

pub mod files {
    pub use crate::io::files::{entries, name, read, remove_file, replace, write_public, write_secret};
}

pub mod init {
    use super::*;

    pub const PHASES: &[Phase] = released_phases!(
        0 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 19
        20 21 22 23 24 25 26 27 28 29 30 31 32 33 34 35 36 37
    );

    forward! { crate::commands::init =>
        async fn run(run: &mut Run, selected: &[&'static Phase], whole: bool) -> Result<()>;
    }

    #[deprecated(since = "0.6.0")]
    pub fn disable_skipped_addons(cluster: &mut Cluster, selected: &[&Phase]) {
        let mut changed = cluster.view().into_owned();
        live::disable_skipped_addons(&mut changed, &phases::runnable(selected));
        *cluster = changed.into();
    }
}

pub mod join {
    use super::*;
    pub use crate::phase::Found;

    pub const PHASES: &[Phase] = released_phases!(0 1 2 3 4 5 6 7 8 9 10);

    forward! { crate::commands::join =>
        async fn run(run: &mut Run, selected: &[&'static Phase], whole: bool) -> Result<()>;
    }

    #[deprecated(since = "0.6.0")]
    pub fn applies_to_workers(phase: &Phase) -> bool {
        live::applies_to_workers(&phase.heading())
    }
}

pub mod kubeconfig {
    use super::*;
    pub use crate::certificates::kubeconfig::{Identity, Target, cluster_only, embed, leaf, update};

    forward! { crate::certificates::kubeconfig =>
        fn identities(settings: &Settings) -> Vec<Identity>;
        fn retarget(settings: &Settings, file: &str) -> Result<()>;
        fn server_for(settings: &Settings, file: &str) -> String;
        fn write(settings: &Settings, identity: &Identity) -> Result<()>;
    }
}

pub mod layout {
    pub use crate::model::layout::{Layout, bin_dir};
}

pub mod objects {
    use super::*;
    pub use crate::model::token::NODE_TOKEN_GROUP;
    pub use crate::operations::api::{api_of, ensure, ensure_all};
    pub use crate::render::objects::*;
    pub use crate::render::rbac::{admins, bootstrap_rules};

    forward! { crate::render::objects =>
        fn cluster_info(settings: &Settings, ca_pem: &str) -> Value;
        fn dns_service(settings: &Settings) -> Result<Value>;
        fn kubelet_configuration(settings: &Settings) -> Result<Value>;
        fn node_kubelet_configuration(settings: &Settings) -> Result<Value>;
        fn proxy_configuration(settings: &Settings) -> Option<Value>;
    }
}

pub mod patches {
    pub use crate::model::patches::{KUBELET, Patch, apply, read};
    pub use crate::render::units::patched::apply_to_unit;
}

pub mod pki {
    use super::*;
    pub use crate::certificates::pki::{
        CA_DAYS, CAS, Issued, LEAF_DAYS, Leaf, Made, Policy, Subject, Validity, ensure_ca, ensure_leaf,
        ensure_service_account_key, issue, read_key, renew_leaf, sign, signing_request, spki_hash, subject,
    };
    pub use crate::io::files::{write_public, write_secret};

    forward! { crate::certificates::pki =>
        fn leaves(settings: &Settings) -> Result<Vec<Leaf>>;
    }
}

pub mod process {
    pub use crate::io::process::{find, output};
}

pub mod rbac {
    pub use crate::render::rbac::{
        addon_rules, admins, bootstrap_rules, configuration_rules, dns_policy, network_policy_rules,
        uploaded_keys_rules,
    };
}

pub mod release {
    use super::*;
    pub use crate::host::release::{copy_program, directory, prune};

    forward! { crate::host::release =>
        fn stage(settings: &Settings) -> Result<()>;
    }
}

pub mod reset {
    pub use crate::commands::reset::*;

    pub mod membership {
        use crate::compat::*;

        forward! { crate::commands::reset::membership =>
            async fn leave(settings: &Settings) -> Result<()>;
            async fn remove(settings: &Settings, name: &str) -> Result<()>;
        }
    }
}

pub mod restore {
    use super::frozen::Manifest;
    use super::*;

    forward! { crate::commands::restore =>
        async fn run(run: &mut Run, manifest: &Manifest, snapshot: &Path, command: &str) -> Result<()>;
    }

    #[deprecated(since = "0.6.0")]
    pub fn cluster_of(manifest: &Manifest) -> Cluster {
        live::cluster_of(&manifest.clone().into()).into()
    }

    #[deprecated(since = "0.6.0")]
    pub async fn reconnect(settings: Settings, endpoint: &str) -> Result<()> {
        live::reconnect(settings.into(), endpoint).await
    }
}

pub mod services {
    pub use crate::host::services::{
        prepare, present, remove, restart, running, start, stop, supervises_runtime, systemctl, unit_file,
    };
    pub use crate::model::service_manager::ServiceManager;
}

pub mod settings {
    pub use super::frozen::Settings;
    pub use crate::model::settings::{Node, default_address, default_node_name, nth_address, split_endpoint};
}

pub mod shared_keys {
    use super::*;
    pub use crate::operations::shared_keys::{SharedKeys, download};

    forward! { crate::operations::shared_keys =>
        fn paths(settings: &Settings) -> Vec<(String, PathBuf)>;
        fn read(settings: &Settings) -> Result<SharedKeys>;
        fn require_present(settings: &Settings) -> Result<()>;
        fn write(settings: &Settings, keys: &SharedKeys) -> Result<()>;
        async fn upload(client: &Client, settings: &Settings, key: &sealing::Key) -> Result<()>;
    }
}

pub mod status {
    use super::*;
    pub use crate::operations::status::*;

    forward! { crate::operations::status =>
        async fn probe_control_plane(client: &Client, settings: &Settings, status: &mut Status) -> Result<()>;
    }

    impl Report {
        #[deprecated(since = "0.6.0")]
        pub fn collect(settings: &Settings) -> Result<Self> {
            Self::of_units(
                &settings.view(),
                &services::running(settings.manager, &settings.layout)?,
            )
        }
    }
}

pub mod store {
    use super::*;
    pub use crate::host::store_client::{Added, Health, Member, Store, command};
    pub use crate::model::store::{client_url, peer_url};

    forward! { crate::model::store =>
        fn member_flags(settings: &Settings) -> Vec<String>;
    }
}

pub mod token {
    pub use crate::io::output::table;
    pub use crate::model::token::{NODE_TOKEN_GROUP, Terms, Token, check, from_configuration};
    pub use crate::operations::tokens::*;
}

pub mod units {
    use super::*;
    pub use crate::render::units::{
        AGENT, ALL, BALANCER, CONTROL_PLANE, HEADER, Sandbox, Unit, argument, patched, render,
    };

    forward! { crate::render::units =>
        fn check(settings: &Settings) -> Result<()>;
        fn of(settings: &Settings) -> Result<Vec<Unit>>;
    }

    pub mod optional {
        use super::*;
        pub use crate::render::units::optional::is_unit;

        forward! { crate::render::units::optional =>
            fn dashboard_address(settings: &Settings) -> SocketAddr;
            fn unit(settings: &Settings, addon: &Optional) -> Unit;
        }
    }
}

pub mod upgrade {
    use super::*;
    use crate::commands::upgrade::target::Scope;
    pub use crate::commands::upgrade::*;

    impl Plan {
        #[deprecated(since = "0.6.0")]
        pub async fn new(
            old: Settings,
            file: &frozen::Configuration,
            patches: Option<&Path>,
            cluster_wide: bool,
        ) -> Result<Self> {
            let scope = if cluster_wide { Scope::Cluster } else { Scope::Node };
            Self::with_cluster(old.into(), None, &file.live(), patches, scope).await
        }
    }

    pub mod legacy {
        use crate::compat::*;
        pub use crate::operations::legacy::rights_are_shared;

        forward! { crate::operations::legacy =>
            async fn revoke_when_unused(client: &Client, settings: &Settings) -> Result<()>;
        }

        #[deprecated(since = "0.6.0")]
        pub fn adopt(layout: &Layout) -> Result<Option<Settings>> {
            Ok(live::adopt(layout)?.map(Settings::from))
        }

        #[deprecated(since = "0.6.0")]
        pub fn keep_local_settings(old: &Settings, new: &mut Settings) -> Result<()> {
            let mut changed = new.view().into_owned();
            let outcome = live::keep_local_settings(&old.view(), &mut changed);
            *new = changed.into();
            outcome
        }
    }
}

pub mod yaml {
    pub use crate::io::yaml::{parse, render, render_all};
}
