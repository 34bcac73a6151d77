//! The subjects and names in the certificates of add-ons.

use super::kubeconfig;
use super::pki::{self, Leaf};
use crate::model::addons::Addon;
use crate::model::addons::optional::{self, Optional};
use crate::model::settings::{Settings, split_endpoint};
use crate::model::view::View;

impl Addon {
    /// Writes its kubeconfig on a control node.
    #[doc(hidden)]
    pub fn issue(self, settings: &Settings) -> anyhow::Result<()> {
        let identity = kubeconfig::Identity {
            file: self.conf,
            user: self.user.to_owned(),
            subject: pki::subject(self.user, &[self.group]),
        };
        kubeconfig::write(settings, &identity)
    }

    /// Its client certificate on a worker.
    #[doc(hidden)]
    pub fn leaf(self, node: &str) -> Leaf {
        Leaf::client(
            self.conf,
            "ca",
            pki::subject(self.worker_user(node), &[self.group]),
        )
    }
}

impl Optional {
    /// The serving certificate: valid for the node, the cluster's endpoint and the add-on's Service.
    pub fn serving_leaf(&self, settings: &impl View<Settings>) -> anyhow::Result<Leaf> {
        let settings = &*settings.view();
        let mut sans = vec![
            format!("{}.kube-system.svc", self.unit),
            settings.node.name.clone(),
            settings.node.address.to_string(),
            split_endpoint(&settings.endpoint())?.0.to_owned(),
            "localhost".to_owned(),
            "127.0.0.1".to_owned(),
        ];
        if *self == optional::METRICS {
            // Only the API server connects to it, under the Service's name.
            sans.truncate(1);
        } else if *self == optional::INGRESS {
            sans = vec![optional::INGRESS_WEBHOOK_IP.to_owned()];
        }
        // Clients trust the cluster's CA for the API server under the same names.
        let has_own_ca = *self == optional::DASHBOARD && !settings.node.external_ca;
        Ok(Leaf {
            file: self.unit,
            ca: if has_own_ca { pki::DASHBOARD_CA } else { "ca" },
            subject: pki::subject(self.unit, &[]),
            server: true,
            client: false,
            sans,
        })
    }
}
