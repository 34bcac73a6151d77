//! Checks that the certificates of the control plane stay trusted, also between an old and a new version of a flag.

use std::path::Path;

use crate::certificates::chain;
use crate::commands::replica::flags::Flags;
use crate::io::files;
use crate::model::settings::Settings;

const SERVER: &str = "kube-apiserver";
const STORE: &str = "kube-store";
const MANAGER: &str = "kube-controller-manager";

/// A unit and its flag.
type Setting = (&'static str, &'static str);

/// Each certificate, and the CAs with which its receivers check it.
const TRUSTED: [(Setting, Setting); 5] = [
    ((SERVER, "etcd-certfile"), (STORE, "trusted-ca-file")),
    ((STORE, "cert-file"), (SERVER, "etcd-cafile")),
    ((STORE, "peer-cert-file"), (STORE, "peer-trusted-ca-file")),
    ((SERVER, "tls-cert-file"), (MANAGER, "root-ca-file")),
    ((MANAGER, "cluster-signing-cert-file"), (SERVER, "client-ca-file")),
];

#[derive(Debug, thiserror::Error)]
#[error(
    "no CA in {bundle} has signed {certificate}. The old and the new settings are in use side by side, so trust both \
     CAs first, then change the certificate, and remove the old CA last"
)]
pub(super) struct Untrusted {
    certificate: String,
    bundle: String,
}

pub(super) fn require_trusted(old: &Settings, new: &Settings) -> Result<(), Untrusted> {
    let versions = |(unit, flag): Setting| {
        let path = |settings: &Settings| Some(Flags::of(settings, unit).ok()?.value(flag)?.to_owned());
        Some([path(old)?, path(new)?])
    };
    let describe = |(unit, flag): Setting, path: &str| format!("{path} ({flag} of {unit})");
    for (certificate, bundle) in TRUSTED {
        let (Some(certificates), Some(bundles)) = (versions(certificate), versions(bundle)) else {
            continue;
        };
        // A change may be the repair, and an external CA may sign through an intermediate that this node lacks.
        if is_trusted(&certificates[0], &bundles[0]) != Some(true) {
            continue;
        }
        for (signed, trusting) in [(1, 1), (0, 1), (1, 0)] {
            if is_trusted(&certificates[signed], &bundles[trusting]) == Some(false) {
                return Err(Untrusted {
                    certificate: describe(certificate, &certificates[signed]),
                    bundle: describe(bundle, &bundles[trusting]),
                });
            }
        }
    }
    Ok(())
}

/// `None` if a file cannot be read, which its component reports.
fn is_trusted(certificate: &str, bundle: &str) -> Option<bool> {
    let [certificate, bundle] = [certificate, bundle].map(|path| files::read(Path::new(path)).ok());
    let (certificate, bundle) = (certificate?, bundle?);
    Some(chain::is_signed_by(&certificate, &bundle)? || bundle.contains(certificate.trim()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::certificates::pki::{self, Policy};
    use crate::model::configuration::Arg;

    #[test]
    fn refuses_a_ca_or_certificate_that_the_other_side_does_not_know() {
        let (_dir, old) = crate::testing::control_node();
        for leaf in pki::leaves(&old).unwrap() {
            pki::ensure_leaf(&old.layout.pki(), &leaf, Policy::of(&old.cluster)).unwrap();
        }
        let both =
            ["ca.crt", "front-proxy-ca.crt"].map(|name| files::read(&old.layout.pki_file(name)).unwrap());
        files::write_public(&old.layout.pki_file("both.crt"), &both.concat()).unwrap();
        for (flag, file, is_refused) in [
            ("client-ca-file", "front-proxy-ca.crt", true),
            ("client-ca-file", "both.crt", false),
            ("etcd-certfile", "apiserver-kubelet-client.crt", true),
            ("etcd-cafile", "ca.crt", true),
            ("tls-cert-file", "etcd/server.crt", true),
        ] {
            let (mut new, path) = (old.clone(), old.layout.pki_file(file).display().to_string());
            new.cluster.config.api_server.extra_args = vec![Arg::new(flag, path.clone())];
            let refusal = require_trusted(&old, &new).err().map(|error| error.to_string());
            let is_named = refusal.map(|text| text.contains(&format!("{path} ({flag} of")));
            assert_eq!(is_named, is_refused.then_some(true), "{flag}: {file}");
        }
    }
}
