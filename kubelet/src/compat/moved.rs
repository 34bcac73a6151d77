//! Modules that moved or were renamed.

pub use crate::resources::{certificates, cgroups, cri, metrics, objects, user_namespaces};
pub use crate::rules::{admission, allocation, pod, preemption, version};
pub use crate::settings::flags;
pub use crate::system::{checkpoint, directories, program, socket};

pub mod config {
    pub use crate::settings::{Config, ImageConfig, RuntimeConfig, ServerConfig};
}

pub mod configuration {
    pub use crate::compat::file::{KubeletConfiguration, decode, typed};
    pub use crate::settings::file::*;
}

pub mod cpus {
    pub use crate::resources::cpus::*;

    pub mod topology {
        pub use crate::compat::topology::Topology;
        pub use crate::system::topology::*;
    }

    pub mod policy {
        pub use crate::rules::cpu_policy::*;
        pub use crate::settings::cpu_policy::Policy;
    }
}

pub mod field_flags {
    pub use crate::settings::field_flags::*;
}

pub use crate::compat::string_errors::handlers;

pub mod host {
    pub use crate::compat::methods::ReleaseError;
    pub use crate::resources::node_settings::Settings;
    pub use crate::worker::Host;
}

pub mod limits {
    pub use crate::settings::limits::EVICTION_INTERVAL as EVICTION_LOOK_EVERY;
    pub use crate::settings::limits::*;
}

pub mod plan {
    pub use crate::rules::plan::*;

    pub mod backoff {
        pub use crate::rules::plan::backoff::*;
        pub use crate::settings::values::{Bounds, DEFAULT_BACKOFF as DEFAULT};
    }
}

pub mod probes {
    pub use crate::worker::probes::*;
}

pub mod runtime {
    pub use crate::compat::string_errors::{container_config, env, security};
    pub use crate::rules::runtime::*;

    pub mod dns {
        pub use crate::rules::runtime::dns::*;
        pub use crate::settings::values::ClusterDns;
        pub use crate::system::resolver::parse_resolv_conf;
    }
}

pub mod status {
    pub use crate::rules::status::*;

    pub mod patch {
        pub use crate::rules::status::patch::{RESIZE_CONDITIONS as PASSING, *};
    }

    pub mod sender {
        pub use crate::worker::status_sender::*;
    }
}

pub mod sysctls {
    pub use crate::rules::sysctls::*;
    pub use crate::settings::unsafe_sysctls::check_patterns;
}

pub mod runtime_events {
    pub use crate::resources::runtime_events::{RuntimeEvent as News, *};
}

pub mod turns {
    pub use crate::resources::throttle::{Activity as Wanted, StartPermit as Start, Throttle as Turns};
}

pub mod volumes {
    pub use crate::compat::payloads::{atomic_writer, payload};
    pub use crate::compat::string_errors::{claims, ownership};
    pub use crate::resources::volumes::*;

    pub mod tokens {
        pub use crate::resources::volumes::tokens::{Token as Held, *};
    }
}
