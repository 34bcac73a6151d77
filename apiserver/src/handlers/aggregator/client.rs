//! Connection pools to aggregated API servers, authenticated with the front proxy certificate.
//!
//! Short requests share an HTTP/2 connection. Long-running ones get their own, so that watches cannot exhaust its streams.

use std::collections::HashMap;
use std::sync::Arc;

use anyhow::Context as _;
use hyper_rustls::{FixedServerNameResolver, HttpsConnector};
use keelson_base::any_server_config;
use keelson_streams::Tls;
use parking_lot::Mutex;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;

use super::remote::Proof;
use crate::limits::AGGREGATED_CLIENTS_MAX;
use crate::options::AuthnOptions;
use crate::outbound::Client;
use crate::outbound::dial::Dial;
use crate::outbound::trust;

/// The ways to one server.
pub struct Way {
    /// For ordinary requests.
    pub short: Client,
    /// For long-running requests.
    pub long: Client,
    /// For connections that become something else than HTTP.
    pub tls: Tls,
}

/// One for each proof that is asked for.
pub struct Clients {
    /// Shows our certificate and asks for none.
    own: ClientConfig,
    /// The lock guards the map and is not held while anyone is asked.
    by_proof: Mutex<HashMap<Proof, Arc<Way>>>,
}

impl Clients {
    /// # Errors
    /// A certificate or key that cannot be used.
    pub fn new(options: &AuthnOptions) -> anyhow::Result<Self> {
        let files = options.proxy_client_cert_file.as_deref();
        let files = files.zip(options.proxy_client_key_file.as_deref());
        Ok(Self {
            own: any_server_config(files).context("--proxy-client-cert-file and --proxy-client-key-file")?,
            by_proof: Mutex::default(),
        })
    }

    /// The way to a server that gives this proof.
    ///
    /// # Errors
    /// What it is to prove cannot be checked.
    pub fn get(&self, proof: &Proof) -> Result<Arc<Way>, String> {
        if let Some(way) = self.by_proof.lock().get(proof) {
            return Ok(way.clone());
        }
        let way = Arc::new(self.make(proof)?);
        let mut ways = self.by_proof.lock();
        if ways.len() >= AGGREGATED_CLIENTS_MAX {
            // Bundles are renewed, and nobody says when an old one is out of use.
            ways.clear();
        }
        ways.insert(proof.clone(), way.clone());
        Ok(way)
    }

    fn make(&self, proof: &Proof) -> Result<Way, String> {
        let mut config = match proof.is_waived {
            true => self.own.clone(),
            false => trust::config(&proof.ca_bundle)?,
        };
        config.client_auth_cert_resolver = self.own.client_auth_cert_resolver.clone();
        let name = ServerName::try_from(proof.server_name.clone()).map_err(|error| error.to_string())?;
        let speaking = |protocols: &[&str]| {
            let mut config = config.clone();
            config.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
            Arc::new(config)
        };
        let client = |config: Arc<ClientConfig>| {
            let resolver = Arc::new(FixedServerNameResolver::new(name.clone()));
            let connector = HttpsConnector::new(Dial { services: None }, config, true, resolver);
            Client::new(connector)
        };
        let alone = speaking(&["http/1.1"]);
        Ok(Way {
            short: client(speaking(&["h2", "http/1.1"])),
            long: client(alone.clone()),
            tls: Tls {
                config: alone,
                server_name: Some(proof.server_name.clone()),
            },
        })
    }
}
