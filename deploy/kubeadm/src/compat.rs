//! Earlier paths of public items, kept for code outside this crate.

pub use crate::certificates::kubeconfig;
pub use crate::commands::init::PHASES;
pub use crate::commands::{init, reset, restore};
pub use crate::daemons::agent;
pub use crate::host::{cri, release};
pub use crate::io::{files, process, yaml};
pub use crate::model::{configuration, layout, sealing, settings};
pub use crate::operations::{api, discovery, shared_keys, status};
pub use crate::render::{rbac, units};

pub mod addons {
    pub use crate::model::addons::*;
    pub use crate::operations::addons::credentials::*;
    pub use crate::operations::addons::{manifest, switch};

    pub mod optional {
        pub use crate::model::addons::optional::*;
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
    pub use crate::host::certs::*;
    pub use crate::io::output::short_duration;
}

pub mod cluster {
    pub use crate::model::cluster::*;
    pub use crate::operations::cluster::*;
}

pub mod encryption {
    pub use crate::model::encryption::*;
    pub use crate::operations::encryption::*;
}

pub mod join {
    pub use crate::commands::join::*;
    pub use crate::phases::Found;
}

pub mod objects {
    pub use crate::model::token::NODE_TOKEN_GROUP;
    pub use crate::operations::api::{api_of, ensure, ensure_all};
    pub use crate::render::objects::*;
    pub use crate::render::rbac::{admins, bootstrap_rules};
}

pub mod patches {
    pub use crate::model::patches::*;
    pub use crate::render::units::patched::apply_to_unit;
}

pub mod pki {
    pub use crate::certificates::pki::*;
    pub use crate::io::files::{write_public, write_secret};
}

pub mod services {
    pub use crate::host::services::*;
    pub use crate::model::service_manager::ServiceManager;
}

pub mod store {
    pub use crate::host::store_client::*;
    pub use crate::model::store::*;
}

pub mod token {
    pub use crate::io::output::table;
    pub use crate::model::token::*;
    pub use crate::operations::tokens::*;
}

pub mod upgrade {
    pub use crate::commands::upgrade::*;
    pub use crate::operations::legacy;
}
