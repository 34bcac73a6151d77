//! Phases that generate missing certificates, keys and kubeconfigs. Existing ones are kept.

use super::Run;
use crate::certificates::kubeconfig::{self as conf, Identity};
use crate::certificates::pki::{self, CAS, Leaf, Made, Policy};
use crate::io::output::{say, warn};
use crate::model::settings::Settings;

/// Generates the named CA or certificate.
pub async fn generate(run: &mut Run, name: &str) -> anyhow::Result<()> {
    let settings = &run.settings;
    let named = |file: &str| file.replace('/', "-") == name;
    if name == "ca" {
        say(
            "certs",
            format!("Using certificateDir folder {:?}", settings.layout.pki()),
        );
    }
    if let Some((file, common_name)) = CAS.into_iter().find(|ca| named(ca.0))
        && (file != "etcd/ca" || settings.has_store())
    {
        report(
            file,
            pki::ensure_ca(
                &settings.layout.pki(),
                file,
                common_name,
                Policy::of(&settings.cluster),
            )?,
        );
    }
    pki::leaves(settings)?
        .iter()
        .filter(|leaf| named(leaf.file))
        .try_for_each(|leaf| ensure_leaf(settings, leaf))
}

/// Generates a certificate, or adds missing names to the existing one.
pub fn ensure_leaf(settings: &Settings, leaf: &Leaf) -> anyhow::Result<()> {
    report(
        leaf.file,
        pki::ensure_leaf(&settings.layout.pki(), leaf, Policy::of(&settings.cluster))?,
    );
    if let Err(error) = crate::host::certs::add_missing_names(settings, leaf) {
        warn(format!("{error:#}"));
    }
    Ok(())
}

pub async fn service_account(run: &mut Run, name: &str) -> anyhow::Result<()> {
    report(
        name,
        pki::ensure_service_account_key(&run.settings.layout.pki(), Policy::of(&run.settings.cluster))?,
    );
    Ok(())
}

fn report(file: &str, made: Made) {
    match made {
        Made::New => say("certs", format!("Generating {file:?} certificate and key")),
        Made::Existing => say(
            "certs",
            format!("Using existing {file} certificate and key on disk"),
        ),
    }
}

/// Writes the named kubeconfig.
pub async fn kubeconfig(run: &mut Run, name: &str) -> anyhow::Result<()> {
    conf::identities(&run.settings)
        .iter()
        .filter(|identity| identity.file == name)
        .try_for_each(|identity| ensure_kubeconfig(&run.settings, identity))
}

/// Writes a kubeconfig, or points the existing one at the right server.
pub fn ensure_kubeconfig(settings: &Settings, identity: &Identity) -> anyhow::Result<()> {
    let path = settings.layout.conf(identity.file);
    if path.exists() {
        say(
            "kubeconfig",
            format!("Using existing kubeconfig file: {}", path.display()),
        );
        return conf::retarget(settings, identity.file);
    }
    say(
        "kubeconfig",
        format!("Writing \"{}.conf\" kubeconfig file", identity.file),
    );
    conf::write(settings, identity)
}
