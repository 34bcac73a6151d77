//! Builds the secure port's TLS configuration from the flags.

use std::net::IpAddr;
use std::sync::Arc;

use anyhow::{Context as _, bail};
use ipnet::IpNet;
use keelson_base::any_client_of;
use keelson_base::tls::{SecurePort, certificate_in, following_certificate};
use rustls::ServerConfig;

use crate::handlers::streams::KUBELET_PROTOCOL;
use crate::options::Options;

pub fn config(options: &Options) -> anyhow::Result<Arc<ServerConfig>> {
    let serving = &options.serving;
    let (cert, key) = (&serving.tls_cert_file, &serving.tls_private_key_file);
    let (cert, key) = match (cert.as_os_str().is_empty(), key.as_os_str().is_empty()) {
        (false, false) => (cert.clone(), key.clone()),
        (true, true) => {
            certificate_in(&serving.cert_dir, "apiserver", own_names(options)).with_context(|| {
                format!(
                    "--cert-dir: cannot write a certificate to {}",
                    serving.cert_dir.display()
                )
            })?
        }
        _ => bail!("--tls-cert-file and --tls-private-key-file must be used together"),
    };
    let certificate =
        following_certificate(&cert, &key).context("--tls-cert-file and --tls-private-key-file")?;
    let port = SecurePort {
        cipher_suites: &serving.tls_cipher_suites,
        min_version: &serving.tls_min_version,
        curves: &serving.tls_curve_preferences,
        sni: &serving.tls_sni_cert_key,
        disable_http2: serving.disable_http2_serving,
    };
    let bundles = [
        &options.authn.client_ca_file,
        &options.authn.requestheader_client_ca_file,
    ];
    let bundles: Vec<_> = bundles.into_iter().filter_map(|file| file.as_deref()).collect();
    let verifier = any_client_of(&bundles).context("--client-ca-file or --requestheader-client-ca-file")?;
    let config = port.config_verifying(certificate, verifier);
    let mut config = config.context("invalid --tls-* flags")?;
    Arc::make_mut(&mut config)
        .alpn_protocols
        .insert(0, KUBELET_PROTOCOL.to_vec());
    Ok(config)
}

/// The names and addresses of a generated certificate.
fn own_names(options: &Options) -> Vec<String> {
    let ranges = options
        .services
        .service_cluster_ip_range
        .iter()
        .filter_map(|range| range.parse::<IpNet>().ok());
    let service_ips = ranges.filter_map(|range| range.hosts().find(|host| *host != range.network()));
    let own: [IpAddr; 2] = [super::advertised(options), options.serving.bind_address];
    let addresses = service_ips.chain(own).filter(|address| !address.is_unspecified());
    let names = [
        "localhost",
        "127.0.0.1",
        "kubernetes",
        "kubernetes.default",
        "kubernetes.default.svc",
    ];
    addresses
        .map(|address| address.to_string())
        .chain(names.map(str::to_owned))
        .collect()
}
