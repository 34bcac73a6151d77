//! Certificate expiry and renewal. A renewed certificate keeps its subject, names and usages, except for
//! the excess groups of earlier releases.
//!
//! The kubelet rotates its own certificate.

pub(super) mod earlier_cas;
mod expiration;
mod names;
mod renewable;

use std::path::Path;

use anyhow::{Context, bail};
use jiff::Timestamp;
use keelson_base::kubeconfig::Kubeconfig;
use keelson_identity::certificates::renewal;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer, X509Certificate};

pub use self::expiration::describe_expiration;
pub use self::names::remove_dropped_names;
use self::renewable::ENTRIES;
use crate::certificates::chain;
use crate::certificates::pki::{self, CAS, Leaf, Policy, Subject, Validity};
use crate::certificates::{key_encoding, kubeconfig};
use crate::host::services;
use crate::io::files::{read, write_public};
use crate::io::output::{short_duration, table};
use crate::model::addons::optional::{DASHBOARD, INGRESS, INGRESS_CONTROLLER, INGRESS_PROXY_FILE, Optional};
use crate::model::layout::Layout;
use crate::model::settings::Settings;

const REPAIR: &str = "run 'kubeadm repair certificates'";

/// A renewable certificate.
#[derive(Clone, Copy)]
struct Entry {
    name: &'static str,
    /// The description that `renew` prints.
    title: &'static str,
    /// The path without extension; `None` if embedded in the kubeconfig `name`.
    file: Option<&'static str>,
    /// The CA's file.
    ca: &'static str,
}

const fn leaf(name: &'static str, file: &'static str, ca: &'static str, title: &'static str) -> Entry {
    Entry {
        name,
        title,
        file: Some(file),
        ca,
    }
}

const fn embedded(name: &'static str, title: &'static str) -> Entry {
    Entry {
        name,
        title,
        file: None,
        ca: "ca",
    }
}

/// Listed, but not renewed here.
const KUBELET: Entry = embedded("kubelet.conf", "the kubelet's client certificate");

/// [`ENTRIES`], and the certificates of the optional add-ons that this node runs.
fn entries(layout: &Layout) -> Vec<Entry> {
    let mut entries = ENTRIES.to_vec();
    for addon in crate::model::addons::optional::ALL {
        if !services::present(layout, &[addon.unit]).is_empty() {
            entries.extend(addon.identity.map(|_| embedded(addon.conf_file, addon.conf_file)));
            let is_ingress = addon == INGRESS;
            let is_split = is_ingress && !services::present(layout, &[INGRESS_CONTROLLER]).is_empty();
            entries.extend(is_split.then(|| embedded(INGRESS_PROXY_FILE, INGRESS_PROXY_FILE)));
            // With an external CA, the webhook is optional.
            let has_webhook = is_ingress && layout.pki_file(&format!("{}.crt", addon.unit)).exists()
                || is_split && layout.pki_file("ca.key").exists();
            entries.extend(
                (addon.serves_tls || has_webhook)
                    .then(|| leaf(addon.unit, addon.unit, serving_ca(layout, &addon), addon.unit)),
            );
        }
    }
    entries
}

fn serving_ca(layout: &Layout, addon: &Optional) -> &'static str {
    let has_own = *addon == DASHBOARD && external(layout, pki::DASHBOARD_CA) == "no";
    if has_own { pki::DASHBOARD_CA } else { "ca" }
}

/// A CA's name: its file with dashes, `etcd-ca`.
fn ca_name(file: &str) -> String {
    file.replace('/', "-")
}

/// The two tables that `check-expiration` prints.
pub fn render_expiration(layout: &Layout, now: Timestamp) -> anyhow::Result<String> {
    let mut rows = vec![
        [
            "CERTIFICATE",
            "EXPIRES",
            "RESIDUAL TIME",
            "CERTIFICATE AUTHORITY",
            "EXTERNALLY MANAGED",
        ]
        .map(str::to_owned),
    ];
    let is_worker = is_worker(layout);
    for entry in entries(layout).iter().chain([&KUBELET]) {
        // A worker has no CA key, yet renews its certificates through the API.
        let external = if is_worker {
            "no".to_owned()
        } else {
            external(layout, entry.ca)
        };
        let is_kubelet = entry.name == KUBELET.name;
        let damaged = || format!("certificate {} is damaged; {REPAIR}", entry.name);
        let found = present(layout, entry).or_else(|error| if is_kubelet { Ok(None) } else { Err(error) });
        rows.push(match found.with_context(damaged)? {
            None if is_worker && !is_kubelet => continue,
            Some(pem) => {
                let [ends, left] = end(&pem, now).with_context(damaged)?;
                [entry.name.to_owned(), ends, left, ca_name(entry.ca), external]
            }
            None => [
                format!("!MISSING! {}", entry.name),
                String::new(),
                String::new(),
                String::new(),
                String::new(),
            ],
        });
    }
    let mut text = table(&rows);
    text.push('\n');
    Ok(text + &render_authorities(layout, is_worker, now)?)
}

fn render_authorities(layout: &Layout, is_worker: bool, now: Timestamp) -> anyhow::Result<String> {
    let mut rows = vec![
        [
            "CERTIFICATE AUTHORITY",
            "EXPIRES",
            "RESIDUAL TIME",
            "EXTERNALLY MANAGED",
        ]
        .map(str::to_owned),
    ];
    let mut cas = CAS;
    cas.sort_by_key(|(file, _)| ca_name(file));
    for (file, _) in cas.into_iter().filter(|(file, _)| !is_worker || *file == "ca") {
        let name = ca_name(file);
        let path = layout.pki_file(&format!("{file}.crt"));
        rows.push(if path.exists() {
            let [ends, left] = end(&read(&path)?, now).with_context(|| format!("certificate {name}"))?;
            [
                name,
                ends,
                left,
                if is_worker {
                    "-".to_owned()
                } else {
                    external(layout, file)
                },
            ]
        } else {
            [
                format!("!MISSING! {name}"),
                String::new(),
                String::new(),
                String::new(),
            ]
        });
    }
    Ok(table(&rows))
}

fn is_worker(layout: &Layout) -> bool {
    Settings::load(layout).is_ok_and(|found| found.is_some_and(|settings| !settings.node.control_plane))
}

/// The files whose certificates are expired or not yet valid, apart from the kubelet's.
pub fn out_of_date(layout: &Layout, now: Timestamp) -> Vec<std::path::PathBuf> {
    let is_invalid = |entry: &Entry| {
        let validity = Validity::of(&present(layout, entry).ok()??).ok()?;
        (now < validity.start || validity.end < now).then(|| path_of(layout, entry))
    };
    entries(layout).iter().filter_map(is_invalid).collect()
}

/// The files whose certificates were not signed by the CA on this node, such as those of an earlier cluster.
///
/// An external CA may sign through an intermediate that this node does not have, so its certificates are not checked.
pub(crate) fn from_another_ca(layout: &Layout) -> Vec<std::path::PathBuf> {
    let is_foreign = |entry: &Entry| {
        pki::read_key(&layout.pki(), entry.ca).ok()?;
        let bundle = read(&layout.pki_file(&format!("{}.crt", entry.ca))).ok()?;
        let chain = present(layout, entry).ok()??;
        (!chain::is_signed_by(&chain, &bundle)?).then(|| path_of(layout, entry))
    };
    ENTRIES.iter().filter_map(is_foreign).collect()
}

/// The files of this node's certificates, whether or not they exist.
pub fn paths(layout: &Layout) -> Vec<std::path::PathBuf> {
    let all = entries(layout).into_iter().chain([KUBELET]);
    all.map(|entry| path_of(layout, &entry)).collect()
}

fn path_of(layout: &Layout, entry: &Entry) -> std::path::PathBuf {
    match entry.file {
        Some(file) => layout.pki_file(&format!("{file}.crt")),
        None => layout.conf_dir().join(entry.name),
    }
}

/// A CA without a local key is managed externally.
fn external(layout: &Layout, ca: &str) -> String {
    let here = layout.pki_file(&format!("{ca}.key")).exists();
    if here { "no" } else { "yes" }.to_owned()
}

/// The certificate's PEM, where there is one.
fn present(layout: &Layout, entry: &Entry) -> anyhow::Result<Option<String>> {
    let path = path_of(layout, entry);
    if !path.exists() {
        return Ok(None);
    }
    if entry.file.is_some() {
        read(&path)
    } else {
        embedded_certificate(&path)
    }
    .map(Some)
}

/// The client certificate of a kubeconfig.
pub fn embedded_certificate(path: &Path) -> anyhow::Result<String> {
    let pem = Kubeconfig::load(path)?.user.certificate_pem()?;
    Ok(String::from_utf8(pem.with_context(|| {
        format!("{} has no client certificate", path.display())
    })?)?)
}

/// The earliest expiry among this node's certificates and CAs.
pub fn earliest_expiry(layout: &Layout) -> Option<Timestamp> {
    let leaves = entries(layout)
        .into_iter()
        .filter_map(|entry| present(layout, &entry).ok()?)
        .filter(|pem| !is_renewed_daily(pem, Timestamp::now()));
    let cas = CAS
        .iter()
        .filter_map(|(file, _)| read(&layout.pki_file(&format!("{file}.crt"))).ok());
    let all = leaves
        .chain(cas)
        .chain(embedded_certificate(&layout.conf("kubelet")).ok());
    all.filter_map(|pem| Some(Validity::of(&pem).ok()?.end)).min()
}

/// Whether this is a short-lived add-on certificate of a worker whose renewal is not overdue.
fn is_renewed_daily(pem: &str, now: Timestamp) -> bool {
    pem::parse(pem).is_ok_and(|der| renewal::is_renewed_daily(der.contents(), now))
}

/// Renews the certificates that are due and whose CA key is present. One failure does not stop the others.
///
/// A certificate file keeps its key, so that a single rename replaces the pair and a crash cannot split it.
pub fn renew_due(layout: &Layout, policy: Policy, now: Timestamp) -> anyhow::Result<()> {
    let renew = |entry: &Entry| {
        let Some(old) = present(layout, entry)? else {
            return Ok(());
        };
        if !Validity::of(&old)?.is_due(now) {
            return Ok(());
        }
        tracing::info!(certificate = entry.name, "renewing certificate");
        let leaf = leaf_like(entry, &old)?;
        match entry.file {
            Some(_) if !has_excess_group(&leaf) => recertify(layout, &leaf, policy),
            _ => renew_one(layout, entry, &old, policy),
        }
    };
    let mut outcome = Ok(());
    for entry in entries(layout)
        .iter()
        .filter(|entry| external(layout, entry.ca) == "no")
    {
        outcome = outcome.and(renew(entry).with_context(|| format!("renew {}", entry.name)));
    }
    outcome
}

/// Earlier releases put two users that need no group into an administrators' group.
fn has_excess_group(leaf: &Leaf) -> bool {
    let is_admin = |group: &String| ["kubeadm:cluster-admins", "system:masters"].contains(&group.as_str());
    [pki::KUBELET_CLIENT, pki::STORE_CHECKER].contains(&leaf.subject.common_name.as_str())
        && leaf.subject.organizations.iter().any(is_admin)
}

fn overprivileged_entries(layout: &Layout) -> impl Iterator<Item = (&'static Entry, String)> {
    ENTRIES
        .iter()
        .filter_map(|entry| Some((entry, present(layout, entry).ok()??)))
        .filter(|(entry, pem)| leaf_like(entry, pem).is_ok_and(|leaf| has_excess_group(&leaf)))
}

/// The names of the certificates that have a group which they do not need.
pub fn overprivileged(layout: &Layout) -> Vec<&'static str> {
    overprivileged_entries(layout)
        .map(|(entry, _)| entry.name)
        .collect()
}

/// Replaces the [`overprivileged`] certificates and their keys, except those of an external CA.
pub fn replace_overprivileged(layout: &Layout, policy: Policy) -> anyhow::Result<()> {
    let _lock = lock(layout)?;
    overprivileged_entries(layout)
        .filter(|(entry, _)| external(layout, entry.ca) == "no")
        .try_for_each(|(entry, pem)| {
            renew_one(layout, entry, &pem, policy).with_context(|| format!("replace {}", entry.name))
        })
}

/// Brings the keys of this node's kubeconfigs into upstream's encoding.
pub fn convert_keys(settings: &Settings) -> anyhow::Result<()> {
    let layout = &settings.layout;
    // A phase that runs alone may come before any certificate.
    let _lock = layout.pki().exists().then(|| lock(layout)).transpose()?;
    for entry in entries(layout)
        .iter()
        .chain([&KUBELET])
        .filter(|entry| entry.file.is_none())
    {
        key_encoding::convert(settings, &path_of(layout, entry));
    }
    Ok(())
}

/// Generates or completes an add-on's serving certificate. Earlier releases had the cluster's CA sign the dashboard's,
/// which made it valid for the API server; such a certificate is replaced with its key.
pub fn ensure_serving(settings: &Settings, leaf: &Leaf) -> anyhow::Result<()> {
    let (layout, policy) = (&settings.layout, Policy::of(&settings.cluster));
    let _lock = lock(layout)?;
    if leaf.ca == pki::DASHBOARD_CA {
        pki::ensure_dashboard_ca(&layout.pki(), policy)?;
        if is_from_cluster_ca(layout, leaf.file).unwrap_or(false) {
            pki::renew_leaf(&layout.pki(), leaf, policy)?;
        }
    }
    pki::ensure_leaf(&layout.pki(), leaf, policy)?;
    add_missing_names(settings, leaf)
}

fn is_from_cluster_ca(layout: &Layout, file: &str) -> anyhow::Result<bool> {
    let der = |file: &str| anyhow::Ok(pem::parse(read(&layout.pki_file(&format!("{file}.crt")))?)?);
    let (cert, ca) = (der(file)?, der("ca")?);
    let (_, cert) = X509Certificate::from_der(cert.contents())?;
    let (_, ca) = X509Certificate::from_der(ca.contents())?;
    Ok(cert.issuer().as_raw() == ca.subject().as_raw())
}

/// Serializes renewals until the result is dropped.
pub fn lock(layout: &Layout) -> anyhow::Result<std::fs::File> {
    let dir =
        std::fs::File::open(layout.pki()).with_context(|| format!("open {}", layout.pki().display()))?;
    dir.lock()?;
    Ok(dir)
}

fn recertify(layout: &Layout, leaf: &Leaf, policy: Policy) -> anyhow::Result<()> {
    let cert = pki::sign(
        &layout.pki(),
        leaf,
        &pki::read_key(&layout.pki(), leaf.file)?,
        policy,
    )?;
    write_public(&layout.pki_file(&format!("{}.crt", leaf.file)), &cert)
}

/// The alternative names in an existing certificate file.
pub fn names_of(layout: &Layout, file: &'static str) -> anyhow::Result<Vec<String>> {
    let pem = read(&layout.pki_file(&format!("{file}.crt")))?;
    Ok(leaf_like(&leaf(file, file, "ca", ""), &pem)?.sans)
}

/// Reissues an existing certificate if it lacks names that the settings require.
pub fn add_missing_names(settings: &Settings, wanted: &Leaf) -> anyhow::Result<()> {
    let mut sans = names_of(&settings.layout, wanted.file)?;
    let missing: Vec<String> = wanted
        .sans
        .iter()
        .filter(|name| !sans.contains(name))
        .cloned()
        .collect();
    if missing.is_empty() {
        return Ok(());
    }
    sans.extend_from_slice(&missing);
    recertify(
        &settings.layout,
        &Leaf {
            sans,
            ..wanted.clone()
        },
        Policy::of(&settings.cluster),
    )
    .with_context(|| {
        format!(
            "certificate {} is not valid for {} and cannot be reissued",
            wanted.file,
            missing.join(", ")
        )
    })
}

/// The expiry date and the time left.
fn end(pem: &str, now: Timestamp) -> anyhow::Result<[String; 2]> {
    let ends = Validity::of(pem)?.end;
    Ok([
        ends.strftime("%b %d, %Y %H:%M UTC").to_string(),
        short_duration(ends.duration_since(now)),
    ])
}

/// Renews one certificate, or `all`.
pub fn renew(layout: &Layout, name: &str) -> anyhow::Result<()> {
    renew_with(layout, name, Policy::default())
}

/// As [`renew`]. `fallback` applies on a machine without a node's settings, such as one that only holds the CAs.
pub fn renew_with(layout: &Layout, name: &str, fallback: Policy) -> anyhow::Result<()> {
    if CAS.iter().any(|(file, _)| ca_name(file) == name) {
        bail!(
            "{name} is a CA: a new CA needs every certificate and kubeconfig replaced; use 'kubeadm certs rotate-ca'"
        );
    }
    if is_worker(layout) || name == KUBELET.name {
        bail!(
            "kubelets and workers renew their certificates themselves; after an expiry, run 'kubeadm repair \
             certificates'"
        );
    }
    let policy = Settings::load(layout)?.map_or(fallback, |settings| Policy::of(&settings.cluster));
    let _lock = lock(layout)?;
    let mut found = false;
    for entry in entries(layout)
        .iter()
        .filter(|entry| name == "all" || name == entry.name)
    {
        found = true;
        match present(layout, entry)? {
            Some(pem) => {
                renew_one(layout, entry, &pem, policy).with_context(|| format!("renew {}", entry.name))?;
                println!("{} renewed", entry.title);
            }
            None if name == "all" => println!("MISSING! {}", entry.title),
            None => bail!("{} does not exist", entry.name),
        }
    }
    if !found {
        bail!("no certificate named {name:?}: see 'kubeadm certs check-expiration'");
    }
    let kubelet = embedded_certificate(&layout.conf("kubelet")).and_then(|pem| Validity::of(&pem));
    if kubelet.is_ok_and(|validity| validity.end < Timestamp::now()) {
        crate::io::output::warn("the kubelet's certificate has expired: run 'kubeadm repair certificates'");
    }
    println!("\nDone renewing certificates. The components load them without a restart.");
    Ok(())
}

fn renew_one(layout: &Layout, entry: &Entry, old: &str, policy: Policy) -> anyhow::Result<()> {
    if external(layout, entry.ca) == "yes" {
        bail!("{}.key is missing: the CA is managed externally", entry.ca);
    }
    let mut leaf = leaf_like(entry, old)?;
    if has_excess_group(&leaf) {
        leaf.subject.organizations.clear();
    }
    if entry.file.is_some() {
        return pki::renew_leaf(&layout.pki(), &leaf, policy);
    }
    let issued = pki::issue(&layout.pki(), &leaf, policy)?;
    kubeconfig::update(
        &layout.conf_dir().join(entry.name),
        "user",
        &kubeconfig::embed(&issued),
    )
}

/// The subject, names and usages of an existing certificate.
fn leaf_like(entry: &Entry, old: &str) -> anyhow::Result<Leaf> {
    let der = pem::parse(old).context("not PEM")?;
    let (_, cert) = X509Certificate::from_der(der.contents()).context("not a certificate")?;
    let subject = keelson_identity::certificates::Subject::of_certificate(der.contents())?;
    anyhow::ensure!(
        !subject.common_name().is_empty(),
        "the certificate has no common name"
    );
    let usage = cert.extended_key_usage().context("invalid key usages")?;
    let alternative = cert
        .subject_alternative_name()
        .context("invalid alternative names")?;
    let sans = alternative
        .iter()
        .flat_map(|names| &names.value.general_names)
        .map(san);
    Ok(Leaf {
        file: entry.file.unwrap_or(entry.name),
        ca: entry.ca,
        subject: Subject {
            common_name: subject.common_name().to_owned(),
            organizations: subject.organizations().map(str::to_owned).collect(),
        },
        server: usage.as_ref().is_some_and(|usage| usage.value.server_auth),
        client: usage.as_ref().is_some_and(|usage| usage.value.client_auth),
        sans: sans.collect::<anyhow::Result<_>>()?,
    })
}

fn san(name: &GeneralName<'_>) -> anyhow::Result<String> {
    match name {
        GeneralName::DNSName(name) => Ok((*name).to_owned()),
        GeneralName::IPAddress(bytes) => {
            if let Ok(four) = <[u8; 4]>::try_from(*bytes) {
                return Ok(std::net::Ipv4Addr::from(four).to_string());
            }
            let sixteen = <[u8; 16]>::try_from(*bytes)
                .ok()
                .context("an address of neither 4 nor 16 bytes")?;
            Ok(std::net::Ipv6Addr::from(sixteen).to_string())
        }
        other => bail!("unsupported alternative name: {other}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::certificates::kubeconfig::identities;
    use crate::certificates::pki::{ensure_ca, ensure_leaf, leaves};
    use crate::testing::sample;
    use jiff::SignedDuration;

    /// A node's certificates and kubeconfigs as `init` makes them.
    fn made(dir: &Path) -> Layout {
        let mut settings = sample();
        settings.layout = Layout::new(Some(dir.to_owned()), None);
        settings.cluster.config.api_server.cert_sans = vec!["api.example".into(), "2001:db8::7".into()];
        let pki = settings.layout.pki();
        for (file, name) in CAS {
            ensure_ca(&pki, file, name, Policy::default()).unwrap();
        }
        for leaf in leaves(&settings).unwrap() {
            ensure_leaf(&pki, &leaf, Policy::default()).unwrap();
        }
        for identity in identities(&settings) {
            kubeconfig::write(&settings, &identity).unwrap();
        }
        settings.layout
    }

    #[test]
    fn renewal_keeps_subject_names_and_usages() {
        let dir = tempfile::tempdir().unwrap();
        let layout = made(dir.path());
        for entry in ENTRIES {
            let old = present(&layout, entry).unwrap().unwrap();
            renew(&layout, entry.name).unwrap();
            let new = present(&layout, entry).unwrap().unwrap();
            assert_ne!(old, new, "{}", entry.name);
            let (was, is) = (leaf_like(entry, &old).unwrap(), leaf_like(entry, &new).unwrap());
            assert_eq!(
                (was.subject, was.sans, was.server, was.client),
                (is.subject, is.sans, is.server, is.client)
            );
        }
        let serving = ENTRIES.iter().find(|entry| entry.name == "apiserver").unwrap();
        let sans = leaf_like(serving, &present(&layout, serving).unwrap().unwrap())
            .unwrap()
            .sans;
        assert!(
            sans.contains(&"api.example".to_owned()) && sans.contains(&"2001:db8::7".to_owned()),
            "{sans:?}"
        );
    }

    #[test]
    fn the_tables_name_every_certificate() {
        let dir = tempfile::tempdir().unwrap();
        let layout = made(dir.path());
        std::fs::remove_file(layout.pki_file("etcd/peer.crt")).unwrap();
        std::fs::remove_file(layout.pki_file("front-proxy-ca.key")).unwrap();
        let text = render_expiration(&layout, Timestamp::now()).unwrap();
        let line = |start: &str| {
            let found = text
                .lines()
                .find(|line| line.starts_with(start))
                .unwrap_or_default();
            found.split_whitespace().collect::<Vec<_>>().join(" ")
        };
        assert!(line("apiserver ").ends_with("UTC 364d ca no"), "{text}");
        assert!(
            line("front-proxy-client ").ends_with("front-proxy-ca yes"),
            "{text}"
        );
        assert_eq!(line("!MISSING! etcd-peer"), "!MISSING! etcd-peer");
        assert!(line("etcd-ca ").ends_with("9y no"), "{text}");
        assert!(
            renew(&layout, "etcd-ca")
                .unwrap_err()
                .to_string()
                .contains("is a CA")
        );
        assert!(
            renew(&layout, "front-proxy-client").is_err(),
            "its CA's key is elsewhere"
        );
        assert!(
            renew(&layout, "nothing")
                .unwrap_err()
                .to_string()
                .contains("no certificate named")
        );
    }

    #[test]
    fn worker_lists_only_its_own_certificates() {
        let dir = tempfile::tempdir().unwrap();
        let mut settings = Settings {
            layout: made(dir.path()),
            ..sample()
        };
        settings.node.control_plane = false;
        settings.save().unwrap();
        for file in ["pki/ca.key", "pki/apiserver.crt", "pki/etcd/ca.crt", "admin.conf"] {
            std::fs::remove_file(dir.path().join(file)).unwrap();
        }
        let text = render_expiration(&settings.layout, Timestamp::now()).unwrap();
        assert!(
            text.contains("\nkubelet.conf ") && !text.contains("MISSING") && !text.contains("yes"),
            "{text}"
        );
        let error = renew(&settings.layout, "all").unwrap_err();
        assert!(error.to_string().contains("kubeadm repair certificates"));
    }

    #[test]
    fn finds_expired_and_premature_certificates() {
        let dir = tempfile::tempdir().unwrap();
        let layout = made(dir.path());
        let count =
            |days: i64| out_of_date(&layout, Timestamp::now() + SignedDuration::from_hours(24 * days)).len();
        assert_eq!(
            [count(-2), count(0), count(366)],
            [ENTRIES.len(), 0, ENTRIES.len()]
        );
    }

    #[test]
    fn converts_the_keys_of_kubeconfigs_but_not_the_pki_directory() {
        let dir = tempfile::tempdir().unwrap();
        let settings = Settings {
            layout: made(dir.path()),
            ..sample()
        };
        let layout = &settings.layout;
        let as_pkcs8 = |pem: &str| {
            let der = keelson_base::tls::pkcs8_of(&keelson_base::tls::parse_key(pem).unwrap());
            rcgen::KeyPair::try_from(&der).unwrap().serialize_pem()
        };
        let embedded = ENTRIES.iter().filter(|entry| entry.file.is_none());
        let paths = Vec::from_iter(embedded.map(|entry| path_of(layout, entry)));
        let key_of = |path: &Path| {
            String::from_utf8(Kubeconfig::load(path).unwrap().user.key_pem().unwrap().unwrap()).unwrap()
        };
        let expected = Vec::from_iter(paths.iter().map(|path| key_of(path)));
        for path in &paths {
            let old = pki::Issued {
                cert: embedded_certificate(path).unwrap(),
                key: as_pkcs8(&key_of(path)),
            };
            kubeconfig::update(path, "user", &kubeconfig::embed(&old)).unwrap();
        }
        let ca = layout.pki_file("ca.key");
        let ca_key = as_pkcs8(&read(&ca).unwrap());
        crate::io::files::write_secret(&ca, &ca_key).unwrap();
        convert_keys(&settings).unwrap();
        assert!(paths.iter().map(|path| key_of(path)).eq(expected) && read(&ca).unwrap() == ca_key);
    }

    #[test]
    fn durations_have_one_unit() {
        let shown = |seconds| short_duration(SignedDuration::from_secs(seconds));
        assert_eq!(shown(-2), "<invalid>");
        assert_eq!(
            [shown(59), shown(119), shown(86_399), shown(86_400)],
            ["59s", "1m", "23h", "1d"]
        );
        assert_eq!([shown(364 * 86_400), shown(3649 * 86_400)], ["364d", "9y"]);
    }

    #[test]
    fn renews_in_the_last_third_and_keeps_key_files() {
        let dir = tempfile::tempdir().unwrap();
        let layout = made(dir.path());
        let state = || {
            ["pki/apiserver.crt", "scheduler.conf", "pki/apiserver.key"]
                .map(|file| read(&dir.path().join(file)).unwrap())
        };
        let before = state();
        let after_days = |days: i64| {
            renew_due(
                &layout,
                Policy::default(),
                Timestamp::now() + SignedDuration::from_hours(24 * days),
            )
            .unwrap();
            state()
        };
        assert_eq!(after_days(240), before);
        let after = after_days(245);
        assert!(after[0] != before[0] && after[1] != before[1] && after[2] == before[2]);
    }

    #[test]
    fn every_renewal_drops_the_excess_group_and_the_key() {
        const FILE: &str = "apiserver-kubelet-client";
        let renewals: [fn(&Layout) -> anyhow::Result<()>; 3] = [
            |layout| replace_overprivileged(layout, Policy::default()),
            |layout| renew(layout, FILE),
            |layout| {
                renew_due(
                    layout,
                    Policy::default(),
                    Timestamp::now() + SignedDuration::from_hours(24 * 300),
                )
            },
        ];
        for renewal in renewals {
            let dir = tempfile::tempdir().unwrap();
            let layout = made(dir.path());
            let old = Leaf::client(
                FILE,
                "ca",
                pki::subject(pki::KUBELET_CLIENT, &["kubeadm:cluster-admins"]),
            );
            pki::renew_leaf(&layout.pki(), &old, Policy::default()).unwrap();
            let key = || read(&layout.pki_file("apiserver-kubelet-client.key")).unwrap();
            let old_key = key();
            assert_eq!(overprivileged(&layout), [FILE]);
            renewal(&layout).unwrap();
            assert!(overprivileged(&layout).is_empty() && key() != old_key);
        }
    }

    #[test]
    fn dashboard_certificate_of_the_cluster_ca_is_replaced_once() {
        let dir = tempfile::tempdir().unwrap();
        let settings = Settings {
            layout: made(dir.path()),
            ..sample()
        };
        let (layout, leaf) = (&settings.layout, DASHBOARD.serving_leaf(&settings).unwrap());
        pki::renew_leaf(
            &layout.pki(),
            &Leaf {
                ca: "ca",
                ..leaf.clone()
            },
            Policy::default(),
        )
        .unwrap();
        let keys = [(); 3].map(|()| {
            let key = read(&layout.pki_file("keelson-dashboard.key")).unwrap();
            ensure_serving(&settings, &leaf).unwrap();
            key
        });
        assert!(keys[0] != keys[1] && keys[1] == keys[2]);
        assert!(!is_from_cluster_ca(layout, leaf.file).unwrap());
        assert_eq!(serving_ca(layout, &DASHBOARD), pki::DASHBOARD_CA);
    }
}
