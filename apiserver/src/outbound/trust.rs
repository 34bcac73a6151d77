//! Verifies outbound TLS servers against a CA bundle, or the system's roots.

use keelson_base::tls::{self, ServerRoots};
use rustls::ClientConfig;

/// TLS towards servers that this bundle has signed. An empty bundle stands for the system's roots.
///
/// # Errors
/// The bundle has no certificate that can be used.
pub fn config(ca_bundle: &[u8]) -> Result<ClientConfig, String> {
    let roots = match ca_bundle.is_empty() {
        true => ServerRoots::system(),
        false => ServerRoots::from_pem(ca_bundle)
            .ok_or("unable to load root certificates: unable to parse bytes as PEM block")?,
    };
    tls::client_config_for(roots, None).map_err(|error| keelson_base::error::chain(&error))
}
