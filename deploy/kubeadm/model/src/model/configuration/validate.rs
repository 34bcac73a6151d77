//! Validation of a configuration after flags have been merged in. All errors are reported at once.

use std::net::IpAddr;

use anyhow::{Context, bail, ensure};
use ipnet::IpNet;
use keelson_machinery::names;

use super::{Arg, ClusterConfiguration, Configuration, Etcd, NodeRegistration, Volume};
use crate::model::sealing::Key;
use crate::model::settings::{nth_address, split_endpoint};
use crate::model::token::{self, Token};

/// Upstream's kubeadm gates. None changes what this kubeadm does.
const GATES: [&str; 6] = [
    "ControlPlaneKubeletLocalMode",
    "EtcdLearnerMode",
    "NodeLocalCRISocket",
    "PublicKeysECDSA",
    "RootlessControlPlane",
    "WaitForAllControlPlaneComponents",
];

#[derive(Default)]
struct Errors(Vec<String>);

impl Errors {
    fn each<V, T>(
        &mut self,
        field: &str,
        values: impl IntoIterator<Item = V>,
        check: impl Fn(V) -> anyhow::Result<T>,
    ) {
        let failures = values.into_iter().filter_map(|value| check(value).err());
        self.0.extend(failures.map(|error| format!("{field}: {error:#}")));
    }
}

/// Checks every document.
pub fn validate(all: &Configuration) -> anyhow::Result<()> {
    let mut errors = Errors::default();
    cluster(&all.cluster, &mut errors);
    node(&all.init.node_registration, &mut errors);
    node(&all.join.node_registration, &mut errors);
    errors.each(
        "bootstrapTokens",
        &all.init.bootstrap_tokens,
        token::from_configuration,
    );
    let joining = all.join.control_plane.clone().unwrap_or_default();
    let keys = all.init.certificate_key.iter().chain(&joining.certificate_key);
    errors.each("certificateKey", keys, |key| key.parse::<Key>());
    let discovery = &all.join.discovery;
    let by_token = &discovery.bootstrap_token;
    errors.each(
        "discovery",
        by_token.token.iter().chain(&discovery.tls_bootstrap_token),
        |text| text.parse::<Token>(),
    );
    errors.each(
        "discovery.bootstrapToken.apiServerEndpoint",
        by_token.api_server_endpoint.as_deref(),
        split_endpoint,
    );
    errors.each(
        "discovery.bootstrapToken.caCertHashes",
        &by_token.ca_cert_hashes,
        |text| pin(text),
    );
    let super::KeelsonConfiguration { backup, addons, .. } = all.keelson.clone().unwrap_or_default();
    errors.each("addons", &addons, |(name, addon)| {
        crate::model::addons::optional::Optional::named(name)?;
        addon.extra_args.iter().try_for_each(argument)
    });
    errors.each("network.extraArgs", &all.keelson, |keelson| {
        Ok(keelson.network.check()?)
    });
    errors.each("backup.directory", backup.directory.as_deref(), absolute);
    errors.each("backup.interval", backup.interval, positive);
    ensure!(errors.0.is_empty(), "{}", errors.0.join("\n"));
    Ok(())
}

fn cluster(cluster: &ClusterConfiguration, errors: &mut Errors) {
    let (networking, api, store) = (&cluster.networking, &cluster.api_server, &cluster.etcd.local);
    errors.each(
        "kubernetesVersion",
        cluster.kubernetes_version.as_deref(),
        version,
    );
    errors.each(
        "controlPlaneEndpoint",
        cluster.control_plane_endpoint.as_deref(),
        split_endpoint,
    );
    errors.each("networking.podSubnet", networking.pod_subnet.as_deref(), subnets);
    errors.each(
        "networking.serviceSubnet",
        networking.service_subnet.as_deref(),
        |text| subnets(text).and_then(|()| nth_address(text, 10)),
    );
    errors.each("networking.dnsDomain", networking.dns_domain.as_deref(), dns_name);
    errors.each(
        "certificateValidityPeriod",
        cluster.certificate_validity_period,
        positive,
    );
    errors.each(
        "caCertificateValidityPeriod",
        cluster.ca_certificate_validity_period,
        positive,
    );
    errors.each("etcd", [&cluster.etcd], etcd);
    errors.each("etcd.local.dataDir", store.data_dir.as_deref(), absolute);
    let sans = [&api.cert_sans, &store.server_cert_sans, &store.peer_cert_sans];
    errors.each("certSANs", sans.into_iter().flatten(), |name| {
        host(name.trim_start_matches("*."))
    });
    let (manager, scheduler) = (&cluster.controller_manager, &cluster.scheduler);
    let arguments = [
        &api.extra_args,
        &manager.extra_args,
        &scheduler.extra_args,
        &store.extra_args,
    ];
    errors.each("extraArgs", arguments.into_iter().flatten(), argument);
    let volumes = [
        &api.extra_volumes,
        &manager.extra_volumes,
        &scheduler.extra_volumes,
    ];
    errors.each("extraVolumes", volumes.into_iter().flatten(), volume);
    errors.each("featureGates", cluster.feature_gates.keys(), |name| {
        ensure!(
            GATES.contains(&name.as_str()),
            "{name} is not a valid feature name"
        );
        Ok(())
    });
}

fn node(node: &NodeRegistration, errors: &mut Errors) {
    errors.each("nodeRegistration.name", node.name.as_deref(), |name| {
        dns_name(&name.to_lowercase())
    });
    errors.each(
        "nodeRegistration.kubeletExtraArgs",
        &node.kubelet_extra_args,
        argument,
    );
    errors.each("nodeRegistration.taints", node.taints.iter().flatten(), |taint| {
        let effects = ["NoSchedule", "PreferNoSchedule", "NoExecute"];
        ensure!(
            effects.contains(&taint.effect.as_str()),
            "effect {:?} is not one of {effects:?}",
            taint.effect
        );
        ensure!(
            names::is_qualified_name(&taint.key).is_empty(),
            "invalid key {:?}",
            taint.key
        );
        Ok(())
    });
}

/// Accepts any spelling of a minor version that this build or an earlier release implements.
pub fn version(text: &str) -> anyhow::Result<()> {
    crate::model::versions::requested(text)?;
    Ok(())
}

/// Accepts an IP address or a DNS name.
pub fn host(text: &str) -> anyhow::Result<()> {
    if text.parse::<IpAddr>().is_ok() {
        Ok(())
    } else {
        dns_name(&text.to_lowercase())
    }
}

fn dns_name(text: &str) -> anyhow::Result<()> {
    ensure!(
        names::is_dns1123_subdomain(text).is_empty(),
        "{text:?} is not a valid RFC 1123 DNS name"
    );
    Ok(())
}

fn subnets(text: &str) -> anyhow::Result<()> {
    let parsed: Result<Vec<IpNet>, _> = text.split(',').map(str::parse).collect();
    match parsed
        .ok()
        .with_context(|| format!("couldn't parse subnet {text:?}: expected ADDRESS/LENGTH"))?[..]
    {
        [_] | [IpNet::V4(_), IpNet::V6(_)] | [IpNet::V6(_), IpNet::V4(_)] => Ok(()),
        _ => bail!("expected one subnet, or one of each IP family"),
    }
}

fn etcd(etcd: &Etcd) -> anyhow::Result<()> {
    let Some(external) = &etcd.external else {
        return Ok(());
    };
    ensure!(
        etcd.local == super::LocalEtcd::default(),
        "local and external are mutually exclusive"
    );
    ensure!(!external.endpoints.is_empty(), "external.endpoints is required");
    for url in &external.endpoints {
        ensure!(
            url.starts_with("https://") || url.starts_with("http://"),
            "{url:?} is not an HTTP or HTTPS URL"
        );
    }
    ensure!(
        external.cert_file.is_absolute() == external.key_file.is_absolute(),
        "external.certFile and keyFile must be set together"
    );
    let files = [&external.ca_file, &external.cert_file, &external.key_file];
    files
        .into_iter()
        .filter(|file| !file.as_os_str().is_empty())
        .try_for_each(|file| absolute(file))
}

fn argument(argument: &Arg) -> anyhow::Result<()> {
    let name = &argument.name;
    ensure!(
        !name.is_empty() && !name.starts_with('-'),
        "{name:?} must be a flag name without leading dashes"
    );
    Ok(())
}

fn volume(volume: &Volume) -> anyhow::Result<()> {
    for path in [&volume.host_path, &volume.mount_path] {
        absolute(path.as_ref())?;
        ensure!(
            !path.contains(|c: char| c.is_control() || ":\"\\".contains(c)),
            "{path:?} contains an unsupported character"
        );
    }
    Ok(())
}

fn absolute(path: &std::path::Path) -> anyhow::Result<()> {
    ensure!(
        path.is_absolute() && path.file_name().is_some(),
        "{path:?} must be an absolute path below /"
    );
    Ok(())
}

fn positive(period: super::Period) -> anyhow::Result<()> {
    ensure!(period.0.as_secs() >= 1, "must be at least 1s");
    Ok(())
}

/// A pin is `sha256:` and 64 hex digits.
fn pin(pin: &str) -> anyhow::Result<()> {
    let Some((kind, value)) = pin.split_once(':') else {
        bail!("invalid public key hash {pin:?}, expected \"format:hex-value\"");
    };
    ensure!(
        kind == "sha256",
        "unknown hash format {kind:?}, only sha256 is supported"
    );
    ensure!(
        value.len() == 64 && value.bytes().all(|byte| byte.is_ascii_hexdigit()),
        "invalid hash {pin:?}, expected a 32 byte SHA-256 hash, 64 hex digits"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pins_have_one_form() {
        assert!(pin(&format!("sha256:{}", "a0".repeat(32))).is_ok());
        for wrong in [
            "sha256:00",
            "md5:00",
            "00",
            &format!("sha256:{}", "zz".repeat(32)),
        ] {
            assert!(pin(wrong).is_err(), "{wrong}");
        }
    }
}
