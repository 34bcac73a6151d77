//! `kubeadm dashboard`.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::Args;
use serde_json::json;
use sha2::{Digest, Sha256};

use super::node::LayoutArgs;
use super::token::Output;
use crate::io::output::{say, table};
use crate::io::yaml;
use crate::model::addons::optional::DASHBOARD;
use crate::model::configuration::flag_value;
use crate::model::settings::Settings;
use crate::operations::addons::selection;
use crate::operations::api;
use crate::operations::sign_in::{self, Grant};
use crate::render::units;

/// The API server issues no shorter tokens.
const LIFETIME_MIN: Duration = Duration::from_secs(10 * 60);
const LIFETIME_MAX: Duration = Duration::from_secs(24 * 60 * 60);

#[derive(Args, Debug)]
pub(crate) struct DashboardArgs {
    /// The ClusterRole to sign in with: view, edit, admin, cluster-admin or one of your own.
    #[arg(long, default_value = "view")]
    role: String,
    /// Grant the role in this namespace only [default: all namespaces]
    #[arg(short, long)]
    namespace: Option<String>,
    /// How long the token is valid, from 10m to 24h.
    #[arg(long, default_value = "1h", value_parser = parse_lifetime)]
    duration: Duration,
    /// Invalidate all tokens that this command has printed, and print none.
    #[arg(long, conflicts_with_all = ["role", "namespace", "duration", "output"])]
    revoke: bool,
    /// Output format.
    #[arg(short, long, value_enum, default_value = "text")]
    output: Output,
    #[command(flatten)]
    paths: LayoutArgs,
}

fn parse_lifetime(text: &str) -> anyhow::Result<Duration> {
    let lifetime = keelson_machinery::time::parse_std_duration(text)?;
    ensure!(
        (LIFETIME_MIN..=LIFETIME_MAX).contains(&lifetime),
        "must be from 10m to 24h"
    );
    Ok(lifetime)
}

pub(crate) async fn run(args: DashboardArgs) -> anyhow::Result<()> {
    let settings = args.paths.control_node()?;
    let client = api::any_admin(&settings).await?;
    if args.revoke {
        let count = sign_in::revoke(&client).await?;
        say(
            "dashboard",
            format!("Revoked all sign-ins; accounts deleted: {count}"),
        );
        return Ok(());
    }
    let enabled = selection::fetch(&client).await?.unwrap_or_default();
    ensure!(
        enabled.contains(&DASHBOARD),
        "the dashboard is not enabled: run 'kubeadm addon enable dashboard'"
    );
    let (url, fingerprint) = (format!("https://{}", address(&settings)), fingerprint(&settings)?);
    let (role, namespace) = (args.role, args.namespace);
    let grant = Grant { role, namespace };
    let issued = sign_in::create(&client, &grant, args.duration).await?;
    let fields = json!({
        "url": url, "certificateSHA256": fingerprint, "role": grant.role, "namespace": grant.namespace,
        "user": issued.user, "expires": issued.expires.to_string(), "token": issued.token,
    });
    match args.output {
        Output::Json => println!("{fields:#}"),
        Output::Yaml => print!("{}", yaml::render(&fields)),
        Output::Text => {
            let scope = grant.namespace.map(|name| format!("namespace {name}"));
            let scope = scope.as_deref().unwrap_or("all namespaces");
            let rows = [
                ["Address:".to_owned(), url],
                ["Certificate:".to_owned(), format!("SHA-256 {fingerprint}")],
                ["Role:".to_owned(), format!("{} in {scope}", grant.role)],
                ["Expires:".to_owned(), issued.expires.to_string()],
            ];
            println!(
                "{}\nOpen the address and paste this token:\n\n{}",
                table(&rows),
                issued.token
            );
        }
    }
    Ok(())
}

/// The value that the administrator has set for one of the dashboard's flags.
fn extra_arg<'a>(settings: &'a Settings, name: &str) -> Option<&'a str> {
    let args = &settings.cluster.keelson.addons.get(DASHBOARD.name)?.extra_args;
    flag_value(args, name)
}

fn address(settings: &Settings) -> SocketAddr {
    let default = units::optional::dashboard_address(settings);
    let ip = extra_arg(settings, "bind-address").and_then(|text| text.parse::<IpAddr>().ok());
    let port = extra_arg(settings, "secure-port").and_then(|text| text.parse().ok());
    SocketAddr::new(
        ip.filter(|ip| !ip.is_unspecified()).unwrap_or(default.ip()),
        port.unwrap_or(default.port()),
    )
}

/// The serving certificate's hash, which a browser shows with its warning.
fn fingerprint(settings: &Settings) -> anyhow::Result<String> {
    let default = || settings.layout.pki_file(&format!("{}.crt", DASHBOARD.unit));
    let path = extra_arg(settings, "tls-cert-file").map_or_else(default, Into::into);
    let advice = "the dashboard has not started on this node: see 'kubeadm status'";
    let chain = keelson_base::tls::load_certs(&path).context(advice)?;
    let hash = Sha256::digest(chain.first().context(advice)?);
    Ok(hex::encode(hash))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lifetime_is_short() {
        let accepted = ["9m59s", "10m", "24h", "24h1s", "soon"].map(|text| parse_lifetime(text).is_ok());
        assert_eq!(accepted, [false, true, true, false, false]);
    }
}
