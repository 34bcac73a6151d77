//! Cluster-wide settings, from ConfigMap `kube-system/keelson-ingress`.

use ipnet::IpNet;
use k8s_openapi::api::core::v1::ConfigMap;
use keelson_client::Key;
use keelson_controller::Note;

use super::options::{OptionError, Options, block_for, boolean, networks};

#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// The options of an Ingress without annotations.
    pub defaults: Options,
    /// Peers whose `X-Forwarded-*` headers are believed.
    pub trusted_proxies: Vec<IpNet>,
    pub default_certificate: Option<Key>,
    pub access_log: bool,
}

impl Settings {
    /// An invalid key keeps its default, unless it restricts access: then it blocks every Ingress.
    pub fn read(map: &ConfigMap, warnings: &mut Vec<Note>) -> Self {
        let mut settings = Self::default();
        for (key, value) in map.data.iter().flatten() {
            let Err(error) = settings.set(key, value.trim()) else {
                continue;
            };
            let block = block_for(key, value.trim());
            settings.defaults.block = settings.defaults.block.max(block);
            let effect = if block.is_some() {
                "all requests get 403"
            } else {
                "it is ignored"
            };
            warnings.push(Note::warning(
                map,
                "InvalidSetting",
                format!("{key} {error}; {effect}"),
            ));
        }
        settings
    }

    fn set(&mut self, key: &str, value: &str) -> Result<(), OptionError> {
        match key {
            "trusted-proxies" => self.trusted_proxies = networks(value)?,
            "access-log" => self.access_log = boolean(value)?,
            "default-ssl-certificate" => {
                let (namespace, name) = value
                    .split_once('/')
                    .ok_or(OptionError::Invalid("NAMESPACE/SECRET"))?;
                self.default_certificate = Some(Key::new(namespace, name));
            }
            _ => self.defaults.set(key, value)?,
        }
        Ok(())
    }
}
