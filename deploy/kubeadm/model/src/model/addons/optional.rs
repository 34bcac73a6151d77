//! The add-ons that `kubeadm addon` switches.

use anyhow::Context;

use super::Addon;
use crate::model::settings::Settings;
use crate::model::view::View;

/// Maps add-on names to `enabled` or `disabled`. Every node's agent watches it.
pub const CONFIG_MAP: &str = "keelson-addons";

/// Where each API server calls its node's ingress. A certificate for 127.0.0.1 would also be valid for the API server.
pub const INGRESS_WEBHOOK_IP: &str = "127.0.0.80";

/// The ingress's second unit on control nodes. It has the add-on's kubeconfig, which one process had up to release 0.3.
pub const INGRESS_CONTROLLER: &str = "keelson-ingress-controller";
/// Its port for health and metrics.
pub const INGRESS_CONTROLLER_PORT: u16 = 10270;
/// The identity of the proxy beside it, which has only the rights of a worker's.
pub const INGRESS_PROXY: Addon = Addon {
    unit: INGRESS.unit,
    conf: "keelson-ingress-proxy",
    user: "keelson:ingress-proxy",
    group: "keelson:ingress",
};
pub const INGRESS_PROXY_FILE: &str = "keelson-ingress-proxy.conf";

/// An add-on that a cluster can do without.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Optional {
    pub name: &'static str,
    /// The name of the unit and of its program.
    pub unit: &'static str,
    pub description: &'static str,
    /// Whether new clusters enable it.
    pub default: bool,
    /// Whether workers run it as well as control nodes.
    pub on_workers: bool,
    /// The system user that runs it.
    pub account: &'static str,
    /// Its API identity, if it has one, and the file name of that kubeconfig.
    pub identity: Option<Addon>,
    #[doc(hidden)]
    pub conf_file: &'static str,
    /// Whether it gets a serving certificate from the cluster's CA.
    pub serves_tls: bool,
    /// Its API objects, as YAML.
    pub manifest: &'static str,
}

/// An add-on that runs on every node by default, with conventional names.
macro_rules! addon {
    ($name:literal, $unit:literal, $description:literal) => {
        Optional {
            name: $name,
            unit: $unit,
            description: $description,
            default: true,
            on_workers: true,
            account: concat!("keelson-", $name),
            identity: Some(Addon {
                unit: $unit,
                conf: $unit,
                user: concat!("keelson:", $name),
                group: concat!("keelson:", $name),
            }),
            conf_file: concat!($unit, ".conf"),
            serves_tls: false,
            manifest: include_str!(concat!("../../../../../addons/", $name, ".yaml")),
        }
    };
}

pub const METRICS: Optional = Optional {
    on_workers: false,
    serves_tls: true,
    ..addon!(
        "metrics",
        "keelson-metrics",
        "Resource metrics for kubectl top and autoscalers"
    )
};
pub const LOCAL_STORAGE: Optional = addon!(
    "local-storage",
    "keelson-local-storage",
    "Volumes in local directories"
);
pub const LOAD_BALANCER: Optional = addon!(
    "load-balancer",
    "cloud-controller-manager",
    "Addresses for LoadBalancer Services"
);
pub const INGRESS: Optional = addon!("ingress", "keelson-ingress", "Ingress controller and proxy");
pub const LOGS: Optional = Optional {
    default: false,
    ..addon!("logs", "keelson-logs", "Log shipper")
};
pub const DASHBOARD: Optional = Optional {
    default: false,
    on_workers: false,
    identity: None,
    serves_tls: true,
    ..addon!("dashboard", "keelson-dashboard", "Web dashboard")
};
pub const ALL: [Optional; 6] = [METRICS, LOCAL_STORAGE, LOAD_BALANCER, INGRESS, LOGS, DASHBOARD];

impl Optional {
    pub fn named(name: &str) -> anyhow::Result<Self> {
        let known = || ALL.map(|addon| addon.name).join(", ");
        ALL.into_iter()
            .find(|addon| addon.name == name)
            .with_context(|| format!("unknown add-on {name:?}: expected one of {}", known()))
    }

    /// Whether it serves an admission webhook on this node. With an external CA, that takes the operator's certificate.
    #[doc(hidden)]
    pub fn serves_webhook(&self, settings: &Settings) -> bool {
        let certificate = settings.layout.pki_file(&format!("{}.crt", self.unit));
        *self == INGRESS
            && settings.node.control_plane
            && (!settings.node.external_ca || certificate.exists())
    }

    /// Whether its controller has a unit of its own here. With an external CA, that takes the operator's kubeconfig.
    #[doc(hidden)]
    pub fn has_controller_unit(&self, settings: &Settings) -> bool {
        *self == INGRESS
            && settings.node.control_plane
            && (!settings.node.external_ca || settings.layout.conf(INGRESS_PROXY.conf).exists())
    }

    /// The units that it can have on a node.
    #[doc(hidden)]
    pub fn unit_names(&self) -> impl Iterator<Item = &'static str> + use<> {
        [self.unit]
            .into_iter()
            .chain((*self == INGRESS).then_some(INGRESS_CONTROLLER))
    }

    /// Fails if this node's release lacks the program.
    pub fn require_program(&self, settings: &impl View<Settings>) -> anyhow::Result<()> {
        let settings = &*settings.view();
        let program = settings.bin_dir.join(self.unit);
        anyhow::ensure!(program.exists(), "{} is not installed", program.display());
        Ok(())
    }
}

/// Parses the value of `--addons`: names, `default`, `all` or `none`, separated by commas.
pub fn parse_selection(text: &str) -> anyhow::Result<Vec<Optional>> {
    let mut selected = Vec::new();
    for word in text.split(',').map(str::trim) {
        match word {
            "" | "none" => {}
            "all" => selected.extend(ALL),
            "default" => selected.extend(ALL.iter().filter(|addon| addon.default)),
            name => selected.push(Optional::named(name)?),
        }
    }
    Ok(ALL.into_iter().filter(|addon| selected.contains(addon)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selections_combine_names_and_sets() {
        let names = |text| -> Vec<_> {
            parse_selection(text)
                .unwrap()
                .iter()
                .map(|addon| addon.name)
                .collect()
        };
        assert_eq!(
            names("logs, default,ingress"),
            ["metrics", "local-storage", "load-balancer", "ingress", "logs"]
        );
        assert!(names("none").is_empty());
        assert!(
            parse_selection("ingres")
                .unwrap_err()
                .to_string()
                .starts_with("unknown add-on \"ingres\"")
        );
    }
}
