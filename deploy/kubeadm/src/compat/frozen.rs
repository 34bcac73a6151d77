//! The settings as release 0.5 had them, and the types that contain them.
//!
//! Like that release, they drop the settings that were added since.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::LazyLock;

use anyhow::Result;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::model::addons::Addon;
use crate::model::cluster;
use crate::model::configuration::{
    self, AddonFlags, BackupSchedule, ClusterConfiguration, InitConfiguration, JoinConfiguration,
    OptionalAddon, PodNetwork, ResetConfiguration, Switch,
};
use crate::model::layout::Layout;
use crate::model::servers::Servers;
use crate::model::service_manager::ServiceManager;
use crate::model::settings::{self, Node};
use crate::model::view::View;
use crate::operations::backup;
use crate::operations::shared_keys::SharedKeys;

/// Declares a released struct, with the conversions from and to the live one. `..` fills the fields that it lacks.
macro_rules! freeze {
    ($module:ident $(..$rest:expr)? => $(#[$attribute:meta])* pub struct $name:ident {
        $($(#[$field_attribute:meta])* pub $field:ident: $type:ty,)*
    }) => {
        $(#[$attribute])*
        #[deprecated(since = "0.6.0")]
        pub struct $name {
            $($(#[$field_attribute])* pub $field: $type,)*
        }

        impl From<$module::$name> for $name {
            fn from(live: $module::$name) -> Self {
                Self { $($field: live.$field.into(),)* }
            }
        }

        impl From<$name> for $module::$name {
            #[allow(clippy::needless_update, reason = "a new setting needs no change here")]
            fn from(frozen: $name) -> Self {
                Self { $($field: frozen.$field.into(),)* $(..$rest)? }
            }
        }

        impl View<$module::$name> for $name {
            fn view(&self) -> Cow<'_, $module::$name> {
                Cow::Owned(self.clone().into())
            }
        }
    };
}

/// Declares methods that call the live type's methods of the same names.
macro_rules! forward_methods {
    (impl $owner:ident { $(fn $name:ident(&self $(, $argument:ident: $type:ty)*) -> $output:ty;)* }) => {
        impl $owner {$(
            pub fn $name(&self $(, $argument: $type)*) -> $output {
                self.view().$name($($argument),*)
            }
        )*}
    };
}

freeze! {
    configuration ..Self::default() =>
    /// Cluster-wide settings that upstream does not have.
    #[derive(Clone, Debug, Default, PartialEq, Deserialize, Serialize)]
    #[serde(default, deny_unknown_fields, rename_all = "camelCase")]
    pub struct KeelsonConfiguration {
        pub network: PodNetwork,
        pub network_policy: Switch,
        pub dns: AddonFlags,
        pub proxy: AddonFlags,
        pub secrets_encryption: Switch,
        pub certificate_renewal: Switch,
        #[serde(rename = "virtualIP")]
        pub virtual_ip: Option<Ipv4Addr>,
        pub backup: BackupSchedule,
        #[serde(skip_serializing_if = "BTreeMap::is_empty")]
        pub addons: BTreeMap<String, OptionalAddon>,
    }
}

freeze! {
    cluster =>
    /// Settings that all nodes share.
    #[derive(Clone, Debug, Default, Deserialize, Serialize)]
    #[serde(default, rename_all = "camelCase")]
    pub struct Cluster {
        pub config: ClusterConfiguration,
        pub keelson: KeelsonConfiguration,
        pub kubelet: Option<Value>,
        pub proxy: Option<Value>,
        pub agentless: bool,
    }
}

forward_methods! {
    impl Cluster {
        fn config_map(&self, endpoint: &str) -> Value;
        fn is_stacked(&self) -> bool;
    }
}

/// The source of the default names and ranges, which must outlive a call.
static UNSET: LazyLock<cluster::Cluster> = LazyLock::new(Default::default);

impl Cluster {
    pub async fn fetch(client: &kube::Client) -> Result<Self> {
        cluster::Cluster::fetch(client).await.map(Self::from)
    }

    pub fn update(&mut self, file: &Configuration) {
        let mut live = self.view().into_owned();
        live.update(&file.live());
        *self = live.into();
    }

    pub fn name(&self) -> &str {
        self.config.cluster_name.as_deref().unwrap_or(UNSET.name())
    }

    pub fn service_cidr(&self) -> &str {
        let range = self.config.networking.service_subnet.as_deref();
        range.unwrap_or(UNSET.service_cidr())
    }

    pub fn pod_cidr(&self) -> &str {
        let range = self.config.networking.pod_subnet.as_deref();
        range.unwrap_or(UNSET.pod_cidr())
    }

    pub fn dns_domain(&self) -> &str {
        let domain = self.config.networking.dns_domain.as_deref();
        domain.unwrap_or(UNSET.dns_domain())
    }
}

freeze! {
    settings =>
    /// A node and the cluster it belongs to.
    #[derive(Clone, Debug, Deserialize, Serialize)]
    #[serde(rename_all = "camelCase")]
    pub struct Settings {
        pub layout: Layout,
        pub bin_dir: PathBuf,
        pub manager: ServiceManager,
        pub node: Node,
        pub cluster: Cluster,
        pub unfinished: Option<String>,
    }
}

forward_methods! {
    impl Settings {
        fn save(&self) -> Result<()>;
        fn endpoint(&self) -> String;
        fn server(&self) -> String;
        fn api_address(&self) -> SocketAddr;
        fn local_server(&self) -> String;
        fn node_server(&self) -> String;
        fn uses_balancer(&self) -> bool;
        fn has_store(&self) -> bool;
        fn store_dir(&self) -> PathBuf;
        fn addon_conf(&self, addon: Addon) -> PathBuf;
        fn service_address(&self, n: u32) -> Result<IpAddr>;
        fn log_of(&self, unit: &str) -> String;
    }
}

impl Settings {
    pub fn load(layout: &Layout) -> Result<Option<Self>> {
        Ok(settings::Settings::load(layout)?.map(Self::from))
    }

    pub fn inspect_host(&mut self) {
        let mut live = self.view().into_owned();
        live.inspect_host();
        *self = live.into();
    }
}

/// All documents of a file.
#[derive(Clone, Debug, Default)]
#[deprecated(since = "0.6.0")]
pub struct Configuration {
    pub init: InitConfiguration,
    pub cluster: ClusterConfiguration,
    pub join: JoinConfiguration,
    pub reset: ResetConfiguration,
    pub keelson: Option<KeelsonConfiguration>,
    pub kubelet: Option<Value>,
    pub proxy: Option<Value>,
    /// The source of the live type's private fields.
    rest: configuration::Configuration,
}

impl Configuration {
    pub fn has(&self, kind: &str) -> bool {
        self.rest.has(kind)
    }

    pub(super) fn of(live: configuration::Configuration) -> Self {
        Self {
            rest: live.clone(),
            init: live.init,
            cluster: live.cluster,
            join: live.join,
            reset: live.reset,
            keelson: live.keelson.map(Into::into),
            kubelet: live.kubelet,
            proxy: live.proxy,
        }
    }

    pub(super) fn live(&self) -> configuration::Configuration {
        let own = self.clone();
        let mut live = own.rest;
        (live.init, live.cluster, live.join, live.reset) = (own.init, own.cluster, own.join, own.reset);
        (live.keelson, live.kubelet, live.proxy) = (own.keelson.map(Into::into), own.kubelet, own.proxy);
        live
    }
}

/// Everything in a backup besides the snapshot.
#[derive(Clone, Deserialize, Serialize)]
#[serde(from = "backup::Manifest", into = "backup::Manifest")]
#[deprecated(since = "0.6.0")]
pub struct Manifest {
    pub settings: Settings,
    pub servers: Servers,
    pub keys: SharedKeys,
    /// The source of the live type's private fields.
    rest: backup::Manifest,
}

impl From<backup::Manifest> for Manifest {
    fn from(live: backup::Manifest) -> Self {
        Self {
            rest: live.clone(),
            settings: live.settings.into(),
            servers: live.servers,
            keys: live.keys,
        }
    }
}

impl From<Manifest> for backup::Manifest {
    fn from(frozen: Manifest) -> Self {
        let mut live = frozen.rest;
        (live.settings, live.servers, live.keys) = (frozen.settings.into(), frozen.servers, frozen.keys);
        live
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::io::files;
    use crate::testing::{recorded, sample};

    #[test]
    fn released_record_is_written_back_as_that_release_writes_it() {
        let text = files::read(&recorded("0.5.0", "keelson-node.json")).unwrap();
        let live: settings::Settings = serde_json::from_str(&text).unwrap();
        assert_eq!(serde_json::to_string_pretty(&live).unwrap(), text.trim_end());
        let frozen = Settings::from(live);
        assert_eq!(serde_json::to_string_pretty(&frozen).unwrap(), text.trim_end());
    }

    #[test]
    fn released_functions_and_methods_see_changed_fields() {
        let text =
            "{apiVersion: kubeadm.keelson.io/v1alpha1, kind: KeelsonConfiguration, virtualIP: 192.0.2.8}";
        let mut file = crate::compat::configuration::parse(text).unwrap();
        file.keelson.as_mut().unwrap().network.disabled = true;
        let mut settings = Settings::from(sample());
        settings.cluster.update(&file);
        let addons = crate::compat::addons::enabled(&settings.cluster);
        assert!(addons.len() == 2 && !addons.contains(&crate::model::addons::NETWORK));
        let servers = Servers::new(&Arc::new(settings), &BTreeMap::new());
        assert_eq!(servers.endpoint, "192.0.2.8:6443");
    }
}
