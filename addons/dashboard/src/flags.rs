//! Command-line flags.

use std::net::IpAddr;
use std::path::PathBuf;

use anyhow::{Context, ensure};
use clap::Parser;
use http::uri::{Authority, Scheme};

/// Serves the web dashboard. API requests are made with the signed-in user's token.
#[derive(Parser, Clone, Debug)]
#[command(name = "keelson-dashboard", version = keelson_base::version::FULL)]
pub struct Flags {
    /// HTTPS URL of the API server.
    #[arg(long, value_parser = parse_server)]
    pub server: Authority,
    /// CA bundle that verifies the API server. Reloaded when it changes.
    #[arg(long)]
    pub certificate_authority: PathBuf,
    /// Address to listen on.
    #[arg(long, default_value = "127.0.0.1")]
    pub bind_address: IpAddr,
    /// HTTPS port for the page, health checks and metrics. 0 picks a free port.
    #[arg(long, default_value_t = 10443)]
    pub secure_port: u16,
    /// Serving certificate. Reloaded when it changes. Defaults to a self-signed one.
    #[arg(long, requires = "tls_private_key_file")]
    pub tls_cert_file: Option<PathBuf>,
    /// Private key of --tls-cert-file.
    #[arg(long, requires = "tls_cert_file")]
    pub tls_private_key_file: Option<PathBuf>,
    #[command(flatten)]
    pub logging: keelson_base::logging::Options,
}

fn parse_server(text: &str) -> anyhow::Result<Authority> {
    let url = keelson_base::kubeconfig::server_url(text, "https")?;
    ensure!(
        url.scheme() == Some(&Scheme::HTTPS),
        "tokens are only sent over https"
    );
    ensure!(
        url.path() == "/" && !text.contains(['@', '?', '#']),
        "expected https://HOST:PORT without a user, path or query"
    );
    url.authority().cloned().context("the URL has no host")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_must_be_an_https_origin() {
        for text in ["https://[::1]:6443", "https://[::1]:6443/", "[::1]:6443"] {
            assert_eq!(parse_server(text).unwrap(), "[::1]:6443");
        }
        for text in [
            "",
            "http://localhost",
            "https://localhost/api",
            "https://me@localhost",
        ] {
            assert!(parse_server(text).is_err(), "{text}");
        }
    }
}
