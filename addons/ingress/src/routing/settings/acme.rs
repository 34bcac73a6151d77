//! The setting that names an ACME directory, and the annotations that tell who issues a certificate.

use keelson_base::tls::ServerRoots;
use kube::api::ObjectMeta;
use serde::Deserialize;
use url::Url;

use crate::routing::values::OptionError;

pub const SETTING: &str = "acme-issuer";
/// On a Secret that we made: the directory that issued its certificate.
pub const DIRECTORY_ANNOTATION: &str = "ingress.keelson.io/acme-directory";
/// On a Secret that we made: the SHA-256 of `tls.crt`. Whoever replaces the certificate takes the Secret over.
pub const DIGEST_ANNOTATION: &str = "ingress.keelson.io/acme-sha256";
/// With one of these on an Ingress or a Gateway, cert-manager issues its certificates.
pub const CERT_MANAGER_ANNOTATIONS: [&str; 3] = [
    "cert-manager.io/issuer",
    "cert-manager.io/cluster-issuer",
    "kubernetes.io/tls-acme",
];

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct Issuer {
    pub directory: String,
    /// The account's contact.
    pub email: Option<String>,
    /// Replaces the host's roots for connections to the directory.
    ca_bundle: Option<String>,
    /// One of the kinds of certificate that the directory offers.
    pub profile: Option<String>,
    /// The Secret in `kube-system` that has the credentials for external account binding.
    pub external_account_secret: Option<String>,
    proxy: Option<String>,
}

impl Issuer {
    pub fn parse(value: &str) -> Result<Self, OptionError> {
        let mut issuer: Self = serde_yaml::from_str(value).map_err(|_| {
            OptionError::Invalid(
                "YAML with directory, and optionally email, ca-bundle, profile, proxy and external-account-secret",
            )
        })?;
        let url = Url::parse(&issuer.directory).ok().filter(|url| {
            url.scheme() == "https"
                && url.username().is_empty()
                && url.password().is_none()
                && url.as_str().parse::<http::Uri>().is_ok()
        });
        issuer.directory = url
            .ok_or(OptionError::Invalid(
                "given an https URL without a login as directory",
            ))?
            .into();
        if issuer.email.as_deref().is_some_and(|email| !is_address(email)) {
            return Err(OptionError::Invalid("given one address as email"));
        }
        if issuer.ca_bundle.is_some() && issuer.roots().is_none() {
            return Err(OptionError::Invalid("given PEM certificates as ca-bundle"));
        }
        if issuer
            .external_account_secret
            .as_deref()
            .is_some_and(|name| !keelson_machinery::names::is_dns1123_subdomain(name).is_empty())
        {
            return Err(OptionError::Invalid(
                "given a Secret's name as external-account-secret",
            ));
        }
        if issuer.proxy.is_some() && issuer.proxy().is_none() {
            return Err(OptionError::Invalid("given http://HOST[:PORT] as proxy"));
        }
        Ok(issuer)
    }

    /// It has no login, because every node can read the settings.
    pub fn proxy(&self) -> Option<http::Uri> {
        let uri: http::Uri = self
            .proxy
            .as_ref()
            .filter(|text| !text.contains(['@', '?', '#']))?
            .parse()
            .ok()?;
        (uri.scheme_str() == Some("http") && uri.path() == "/").then_some(uri)
    }

    /// `None` stands for the host's roots.
    pub fn roots(&self) -> Option<ServerRoots> {
        ServerRoots::from_pem(self.ca_bundle.as_ref()?.as_bytes())
    }
}

fn is_address(email: &str) -> bool {
    let is_plain = |part: &str| {
        !part.is_empty()
            && part
                .chars()
                .all(|c| c.is_ascii_graphic() && !"@,?:<>".contains(c))
    };
    email
        .split_once('@')
        .is_some_and(|(user, domain)| is_plain(user) && is_plain(domain))
}

pub fn is_for_cert_manager(object: &ObjectMeta) -> bool {
    let mut annotations = object.annotations.iter().flatten();
    annotations.any(|(key, value)| CERT_MANAGER_ANNOTATIONS.contains(&key.as_str()) && value != "false")
}
