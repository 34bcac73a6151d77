//! Modules whose functions took the whole `Host` and pod table.

use crate::pods::Pods;
use crate::worker::Host;
use crate::{loops, rules, settings};
use k8s_openapi::api::core::v1::Pod;
use std::path::PathBuf;
use std::sync::Arc;
use tonic::Status;

pub mod csi {
    pub use crate::compat::string_errors::driver;
    pub use crate::resources::volumes::csi::*;

    pub mod held {
        pub use crate::resources::volumes::csi::held::{VolumeLock as Turn, *};
    }

    pub mod saved {
        pub use crate::compat::saved::*;
    }

    pub mod growth {
        use super::super::*;
        pub use crate::resources::volumes::csi::growth::*;

        #[deprecated(since = "0.4.0")]
        pub async fn follow(host: Arc<Host>, pods: Arc<Pods>) {
            loops::volume_expansion::run(host.as_ref().into(), pods).await
        }
    }
}

pub mod devices {
    pub use crate::resources::devices::*;

    pub mod pod_resources {
        use super::super::*;

        #[deprecated(since = "0.4.0")]
        pub fn serve(host: Arc<Host>, pods: Arc<Pods>) -> std::io::Result<()> {
            crate::server::pod_resources::serve(host.as_ref().into(), pods.placements.clone(), pods)
        }
    }
}

pub mod eviction {
    use super::*;
    pub use crate::worker::Eviction;

    pub mod rank {
        pub use crate::rules::eviction::rank::*;
        use crate::settings::thresholds::Signal;

        /// The pod that is ranked first for eviction.
        #[deprecated(since = "0.6.0")]
        pub fn first(candidates: Vec<Candidate>, signal: Signal, own_image_fs: bool) -> Option<Candidate> {
            let is_image_fs = matches!(signal, Signal::ImageFs | Signal::ImageFsInodes);
            let (layers, others) = (!own_image_fs || is_image_fs, !own_image_fs || !is_image_fs);
            let parts = Parts {
                images: layers,
                layers,
                logs: others,
                volumes: others,
            };
            let order = |one: &Candidate| key(one, signal, one.used(signal, parts));
            candidates.into_iter().min_by_key(order)
        }
    }

    pub mod pressure {
        pub use crate::rules::eviction::pressure::{Shortage as Starved, *};
    }

    #[deprecated(since = "0.4.0")]
    pub async fn run(host: Arc<Host>, pods: Arc<Pods>) {
        loops::eviction::run(host.as_ref().into(), pods).await
    }

    pub mod usage {
        use super::super::*;
        pub use crate::loops::eviction::usage::*;

        #[deprecated(since = "0.4.0")]
        pub async fn measure(
            host: &Arc<Host>,
            pods: Vec<Arc<Pod>>,
            disk: bool,
        ) -> Result<Vec<super::rank::Candidate>, Status> {
            let samples = samples(&host.cri).await?;
            loops::eviction::usage::measure(&host.cgroups, &host.settings, pods, samples, disk).await
        }
    }
}

pub mod garbage {
    use super::*;

    #[deprecated(since = "0.6.0")]
    pub async fn remove_pod(host: &Host, uid: &str) {
        crate::worker::removal::remove_pod(host, "", uid).await
    }

    #[deprecated(since = "0.4.0")]
    pub async fn collect(host: Arc<Host>, pods: Arc<Pods>) {
        loops::garbage::run(host.as_ref().into(), pods).await
    }
}

pub mod images {
    pub use crate::compat::string_errors::name;
    pub use crate::resources::images::*;

    pub mod puller {
        pub use crate::resources::images::puller::{EventSink as Tell, *};
    }

    pub mod access {
        pub use crate::resources::images::access::*;
        pub use crate::settings::values::PullVerification as Policy;
    }

    pub mod collect {
        use super::super::*;
        pub use crate::loops::image_gc::root;
        pub use crate::settings::values::{Ages, Marks};

        #[deprecated(since = "0.4.0")]
        pub async fn run(host: Arc<Host>, pods: Arc<Pods>) {
            loops::image_gc::run(host.as_ref().into(), pods).await
        }

        #[deprecated(since = "0.4.0")]
        pub async fn free(host: &Host, pods: &Pods, wanted: u64) -> Result<u64, Status> {
            loops::image_gc::free(&host.into(), pods, wanted).await
        }
    }

    pub mod providers {
        pub use crate::resources::images::providers::*;

        pub use crate::compat::string_errors::credential_providers as config;
    }
}

pub mod log_rotation {
    use super::*;

    #[deprecated(since = "0.4.0")]
    pub async fn run(host: Arc<Host>) {
        loops::log_rotation::run(host.as_ref().into()).await
    }
}

pub mod node {
    pub use crate::loops::lease;
    pub use crate::rules::node::*;
    pub use crate::system::{machine, resolver};

    pub mod kernel {
        pub use crate::resources::kernel::*;
        pub use crate::settings::values::KernelConfig;
    }

    pub mod register {
        use super::super::*;
        pub use crate::loops::node_status::{Schedule, register};
        pub use crate::rules::node::object::reference;

        #[deprecated(since = "0.4.0")]
        pub async fn keep(host: Arc<Host>, facts: rules::node::object::Facts, schedule: Schedule) {
            loops::node_status::keep(host.as_ref().into(), facts, schedule).await
        }
    }

    pub mod thresholds {
        pub use crate::settings::thresholds::*;
    }
}

pub mod plugins {
    use super::*;

    #[deprecated(since = "0.4.0")]
    pub async fn follow(registry: PathBuf, host: Arc<Host>) {
        loops::plugins::follow(registry, host.as_ref().into()).await
    }
}

pub(crate) mod server {
    use super::*;

    pub mod certificate {
        pub use crate::resources::certificates::self_signed::*;
    }

    #[deprecated(since = "0.4.0")]
    pub async fn start(
        config: &settings::Config,
        host: Arc<Host>,
        pods: Arc<Pods>,
        shutdown: keelson_base::Shutdown,
    ) -> anyhow::Result<()> {
        let inputs = crate::server::Inputs {
            config: config.clone(),
            ..host.as_ref().into()
        };
        crate::server::listen(inputs, pods, Default::default(), shutdown).await
    }
}

pub mod shutdown {
    use super::*;

    pub mod stages {
        pub use crate::compat::file::from_file;
        pub use crate::settings::shutdown_stages::*;
    }

    #[deprecated(since = "0.4.0")]
    pub async fn run(host: Arc<Host>, pods: Arc<Pods>) {
        loops::shutdown::run(host.as_ref().into(), pods).await
    }
}

pub mod static_pods {
    use super::*;
    use crate::pods::static_pods as current;

    #[deprecated(since = "0.4.0")]
    pub async fn follow(path: PathBuf, host: Arc<Host>, pods: Arc<Pods>) {
        current::follow(path, host.settings.root_dir.clone(), host.as_ref().into(), pods).await
    }

    #[deprecated(since = "0.4.0")]
    pub async fn publish(host: Arc<Host>, pods: Arc<Pods>, pod: Arc<Pod>) {
        current::publish(host.as_ref().into(), pods, pod).await
    }

    #[deprecated(since = "0.4.0")]
    pub async fn ensure_mirror(host: &Host, pod: &Pod) -> Option<Pod> {
        current::ensure_mirror(&host.into(), pod).await
    }

    #[deprecated(since = "0.4.0")]
    pub async fn delete_mirror(host: &Host, pod: &Pod) {
        current::delete_mirror(host.client.clone(), pod).await
    }
}

pub mod stats {
    use super::*;
    pub use crate::server::stats::*;

    #[deprecated(since = "0.4.0")]
    pub async fn collect(host: &Arc<Host>, pods: &Pods) -> Result<Vec<PodStats>, Status> {
        crate::server::stats::collect(&host.cri, &host.cgroups, pods).await
    }
}
