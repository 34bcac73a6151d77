//! Earlier paths of public items, kept for code outside this crate.
//!
//! The items of the lower crates are named one by one, because most of them are `pub` only for this crate.

pub use crate::commands::init::PHASES;
pub use crate::commands::{init, reset, restore};
pub use crate::daemons::agent;
pub use crate::model::sealing;
pub use crate::operations::{api, discovery, shared_keys, status};

pub mod addons {
    pub use crate::model::addons::{ALL, Addon, DNS, NETWORK, PROXY, enabled};
    pub use crate::operations::addons::credentials::*;
    pub use crate::operations::addons::{manifest, switch};

    pub mod optional {
        pub use crate::model::addons::optional::{
            ALL, CONFIG_MAP, DASHBOARD, INGRESS, LOAD_BALANCER, LOCAL_STORAGE, LOGS, METRICS, Optional,
            parse_selection,
        };
        pub use crate::operations::addons::selection::*;
    }
}

pub mod backup {
    pub use crate::host::scratch::unlocked as scratch;
    pub use crate::operations::backup::*;
}

pub mod balancer {
    pub use crate::daemons::balancer::*;
    pub use crate::model::servers::{ADDRESS, Servers};
    pub use crate::operations::api::{probe, probe_client};
}

pub mod certs {
    pub use crate::host::certs::{
        add_missing_names, earliest_expiry, embedded_certificate, lock, names_of, render_expiration, renew,
        renew_due,
    };
    pub use crate::io::output::short_duration;
}

pub mod cluster {
    pub use crate::model::cluster::{CONTROL_NODES, Cluster, ControlNodes};
    pub use crate::operations::cluster::*;
}

pub mod configuration {
    pub use crate::model::configuration::{
        AddonFlags, ApiServer, Arg, BackupSchedule, BootstrapToken, BootstrapTokenDiscovery,
        ClusterConfiguration, Component, Configuration, Discovery, Etcd, ExternalEtcd, FileDiscovery,
        InitConfiguration, JoinConfiguration, JoinControlPlane, KeelsonConfiguration, KeyAlgorithm,
        LocalApiEndpoint, LocalEtcd, Networking, NodeRegistration, OptionalAddon, Patches, Period,
        PodNetwork, ResetConfiguration, Switch, Timeouts, Volume, document, from_documents, or_seconds,
        overlay, parse, read, read_documents, take, to_current, validate, with_extra_args,
    };
}

pub mod cri {
    pub use crate::host::cri::{configuration, remove_pods, wait_for};
}

pub mod encryption {
    pub use crate::model::encryption::*;
    pub use crate::operations::encryption::*;
}

pub mod files {
    pub use crate::io::files::{entries, name, read, remove_file, replace, write_public, write_secret};
}

pub mod join {
    pub use crate::commands::join::*;
    pub use crate::phase::Found;
}

pub mod kubeconfig {
    pub use crate::certificates::kubeconfig::{
        Identity, Target, cluster_only, embed, identities, leaf, retarget, server_for, update, write,
    };
}

pub mod layout {
    pub use crate::model::layout::{Layout, bin_dir};
}

pub mod objects {
    pub use crate::model::token::NODE_TOKEN_GROUP;
    pub use crate::operations::api::{api_of, ensure, ensure_all};
    pub use crate::render::objects::*;
    pub use crate::render::rbac::{admins, bootstrap_rules};
}

pub mod patches {
    pub use crate::model::patches::{KUBELET, Patch, apply, read};
    pub use crate::render::units::patched::apply_to_unit;
}

pub mod phases {
    #[doc(hidden)]
    pub use crate::commands::init::PHASES;
    pub use crate::phase::*;
}

pub mod pki {
    pub use crate::certificates::pki::{
        CA_DAYS, CAS, Issued, LEAF_DAYS, Leaf, Made, Policy, Subject, Validity, ensure_ca, ensure_leaf,
        ensure_service_account_key, issue, leaves, read_key, renew_leaf, sign, signing_request, spki_hash,
        subject,
    };
    pub use crate::io::files::{write_public, write_secret};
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
    pub use crate::host::release::{copy_program, directory, prune, stage};
}

pub mod services {
    pub use crate::host::services::{
        prepare, present, remove, restart, running, start, stop, supervises_runtime, systemctl, unit_file,
    };
    pub use crate::model::service_manager::ServiceManager;
}

pub mod settings {
    pub use crate::model::settings::{
        Node, Settings, default_address, default_node_name, nth_address, split_endpoint,
    };
}

pub mod store {
    pub use crate::host::store_client::{Added, Health, Member, Store, command};
    pub use crate::model::store::{client_url, member_flags, peer_url};
}

pub mod token {
    pub use crate::io::output::table;
    pub use crate::model::token::{NODE_TOKEN_GROUP, Terms, Token, check, from_configuration};
    pub use crate::operations::tokens::*;
}

pub mod units {
    pub use crate::render::units::{
        AGENT, ALL, BALANCER, CONTROL_PLANE, HEADER, Sandbox, Unit, argument, check, of, patched, render,
    };

    pub mod optional {
        pub use crate::render::units::optional::{dashboard_address, is_unit, unit};
    }
}

pub mod upgrade {
    pub use crate::commands::upgrade::*;
    pub use crate::operations::legacy;
}

pub mod yaml {
    pub use crate::io::yaml::{parse, render, render_all};
}
