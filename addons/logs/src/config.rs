//! Validates the ConfigMap and the Secret. Errors never quote the URL or a credential.

use std::collections::BTreeMap;

use base64::prelude::{BASE64_STANDARD, Engine};
use http::{HeaderMap, HeaderValue};
use keelson_base::tls::ServerRoots;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use url::Url;

use crate::limits::{
    DATAGRAM_BYTES, DATAGRAM_BYTES_MAX, NAMESPACE_STREAMS_DEFAULT, STREAM_MESSAGE_BYTES,
    SYSLOG_MESSAGE_BYTES_MIN,
};

pub type Data = BTreeMap<String, String>;

#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("sink must be elasticsearch, loki or syslog")]
    Sink,
    #[error("url must be SCHEME://HOST[:PORT] with one of the schemes {}", .0.join(", "))]
    Url(&'static [&'static str]),
    #[error("url must not contain credentials: put them in the Secret")]
    CredentialsInUrl,
    #[error("key {0:?} is unknown, or does not apply to this sink and url")]
    Key(String),
    #[error("the value of {0:?} is not UTF-8 text")]
    Encoding(String),
    #[error(
        "index must start with a lowercase letter, followed by lowercase letters, digits, '-', '_', '.' or {{date}}"
    )]
    Index,
    #[error("excludeNamespaces must be namespace names, separated by commas; found {0:?}")]
    Namespace(String),
    #[error(
        "maxMessageBytes must be a number of at least {SYSLOG_MESSAGE_BYTES_MIN}, and at most \
         {DATAGRAM_BYTES_MAX} for UDP"
    )]
    MessageSize,
    #[error("maxStreamsPerNamespace must be a positive number")]
    Streams,
    #[error("ca.crt must hold certificates in PEM format")]
    Authority,
    #[error("the Secret must have the keys username and password, or token, or apiKey; syslog takes none")]
    Credentials,
    #[error("the value for the header {0} contains control characters")]
    Header(&'static str),
    #[error(transparent)]
    Tls(#[from] keelson_base::tls::TlsError),
}

pub enum Protocol {
    Elasticsearch { index: String },
    Loki { streams_max: usize },
    Syslog { message_bytes_max: usize },
}

pub struct Config {
    pub protocol: Protocol,
    pub url: Url,
    pub headers: HeaderMap,
    /// `None` for the system's.
    pub authorities: Option<ServerRoots>,
    pub excluded_namespaces: Vec<String>,
}

impl Config {
    pub fn parse(mut data: Data, secret: &Data) -> Result<Self, ConfigError> {
        let mut take = |key: &str| data.remove(key).map(|value| trim(&value).to_owned());
        let address = take("url").unwrap_or_default();
        let protocol = match take("sink").unwrap_or_default().to_lowercase().as_str() {
            "elasticsearch" => Protocol::Elasticsearch {
                index: index(take("index"))?,
            },
            "loki" => Protocol::Loki {
                streams_max: streams_max(take("maxStreamsPerNamespace"))?,
            },
            "syslog" if secret.is_empty() => Protocol::Syslog {
                message_bytes_max: message_bytes_max(take("maxMessageBytes"), &address)?,
            },
            "syslog" => return Err(ConfigError::Credentials),
            _ => return Err(ConfigError::Sink),
        };
        let mut config = Self {
            url: url(&address, &protocol)?,
            excluded_namespaces: namespaces(&take("excludeNamespaces").unwrap_or_default())?,
            headers: HeaderMap::new(),
            authorities: None,
            protocol,
        };
        config.set_header("authorization", authorization(secret)?)?;
        if matches!(config.protocol, Protocol::Loki { .. }) {
            config.set_header("x-scope-orgid", take("tenant"))?;
        }
        if config.uses_tls() {
            config.authorities = take("ca.crt")
                .map(|pem| authorities(&pem).ok_or(ConfigError::Authority))
                .transpose()?;
        }
        match data.into_keys().next() {
            Some(key) => Err(ConfigError::Key(key)),
            None => Ok(config),
        }
    }

    pub fn uses_tls(&self) -> bool {
        matches!(self.url.scheme(), "https" | "tls")
    }

    /// Host and port.
    pub fn address(&self) -> (&str, u16) {
        let syslog_port = if self.uses_tls() { 6514 } else { 514 };
        let host = self.url.host_str().unwrap_or_default().trim_matches(['[', ']']);
        (host, self.url.port_or_known_default().unwrap_or(syslog_port))
    }

    fn set_header(&mut self, name: &'static str, value: Option<String>) -> Result<(), ConfigError> {
        if let Some(value) = value {
            let mut value =
                HeaderValue::try_from(value.into_bytes()).map_err(|_| ConfigError::Header(name))?;
            value.set_sensitive(true);
            self.headers.insert(name, value);
        }
        Ok(())
    }
}

/// Values from files come with line ends and byte order marks.
fn trim(value: &str) -> &str {
    value.trim_start_matches('\u{feff}').trim()
}

fn url(text: &str, protocol: &Protocol) -> Result<Url, ConfigError> {
    let (schemes, endpoint): (&[&str], _) = match protocol {
        Protocol::Elasticsearch { .. } => (&["http", "https"], "/_bulk"),
        Protocol::Loki { .. } => (&["http", "https"], "/loki/api/v1/push"),
        Protocol::Syslog { .. } => (&["tcp", "tls", "udp"], ""),
    };
    let url = Url::parse(text)
        .ok()
        .filter(|url| url.has_host() && schemes.contains(&url.scheme()));
    let mut url = url.ok_or(ConfigError::Url(schemes))?;
    if !url.username().is_empty() || url.password().is_some() {
        return Err(ConfigError::CredentialsInUrl);
    }
    let prefix = url.path().trim_end_matches('/');
    url.set_path(&format!(
        "{}{endpoint}",
        prefix.strip_suffix(endpoint).unwrap_or(prefix)
    ));
    Ok(url)
}

fn index(given: Option<String>) -> Result<String, ConfigError> {
    let index = given.unwrap_or_else(|| "keelson-{date}".to_owned());
    let is_valid = index.starts_with(|first: char| first.is_ascii_lowercase())
        && index
            .replace("{date}", "")
            .chars()
            .all(|c| matches!(c, 'a'..='z' | '0'..='9' | '-' | '_' | '.'));
    is_valid.then_some(index).ok_or(ConfigError::Index)
}

fn message_bytes_max(given: Option<String>, address: &str) -> Result<usize, ConfigError> {
    let (default, most) = match Url::parse(address).is_ok_and(|url| url.scheme() == "udp") {
        true => (DATAGRAM_BYTES, DATAGRAM_BYTES_MAX),
        false => (STREAM_MESSAGE_BYTES, usize::MAX),
    };
    let bytes = given.map_or(Some(default), |text| text.parse().ok());
    bytes
        .filter(|bytes| (SYSLOG_MESSAGE_BYTES_MIN..=most).contains(bytes))
        .ok_or(ConfigError::MessageSize)
}

fn streams_max(given: Option<String>) -> Result<usize, ConfigError> {
    let streams = given.map_or(Some(NAMESPACE_STREAMS_DEFAULT), |text| text.parse().ok());
    streams.filter(|streams| *streams > 0).ok_or(ConfigError::Streams)
}

fn namespaces(list: &str) -> Result<Vec<String>, ConfigError> {
    let names = list.split(',').flat_map(str::split_whitespace).map(str::to_owned);
    names
        .map(
            |name| match keelson_machinery::names::is_dns1123_label(&name).is_empty() {
                true => Ok(name),
                false => Err(ConfigError::Namespace(name)),
            },
        )
        .collect()
}

fn authorization(secret: &Data) -> Result<Option<String>, ConfigError> {
    let entries: Vec<_> = secret
        .iter()
        .map(|(key, value)| (key.as_str(), trim(value)))
        .collect();
    match entries[..] {
        [] => Ok(None),
        [("token", token)] => Ok(Some(format!("Bearer {token}"))),
        [("apiKey", key)] => Ok(Some(format!("ApiKey {key}"))),
        [("password", password), ("username", user)] => Ok(Some(format!(
            "Basic {}",
            BASE64_STANDARD.encode(format!("{user}:{password}"))
        ))),
        _ => Err(ConfigError::Credentials),
    }
}

/// Unlike `ServerRoots::from_pem`, this refuses a bundle with a damaged certificate.
fn authorities(pem: &str) -> Option<ServerRoots> {
    let mut bundle = Vec::new();
    for certificate in CertificateDer::pem_slice_iter(pem.as_bytes()) {
        let certificate = certificate.ok()?;
        ServerRoots::new(vec![certificate.clone()])?;
        bundle.push(certificate);
    }
    ServerRoots::new(bundle)
}

#[cfg(test)]
pub mod tests {
    use super::*;

    /// Both arguments are `KEY=VALUE` pairs, separated by spaces.
    pub fn parse(settings: &str, secret: &str) -> Result<Config, ConfigError> {
        let data = |text: &str| -> Data {
            let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
            pairs.map(|(key, value)| (key.into(), value.into())).collect()
        };
        Config::parse(data(settings), &data(secret))
    }

    #[test]
    fn completes_paths_and_ports() {
        for path in ["/a", "/a/\r\n", "/a/loki/api/v1/push"] {
            let config = parse(&format!("sink=\u{feff}Loki url=https://logs.example{path}"), "").unwrap();
            assert_eq!(config.url.as_str(), "https://logs.example/a/loki/api/v1/push");
        }
        assert_eq!(
            parse("sink=syslog url=tls://[::1]", "").unwrap().address(),
            ("::1", 6514)
        );
    }

    #[test]
    fn names_each_mistake_without_quoting_credentials() {
        for (settings, secret, expected) in [
            ("url=http://a", "", "sink must be"),
            ("sink=loki url=a:3100", "", "http, https"),
            ("sink=syslog url=http://a", "", "tcp, tls, udp"),
            ("sink=loki url=http://me:hunter2@a", "", "in the Secret"),
            ("sink=loki url=http://a index=b", "", "\"index\""),
            ("sink=syslog url=tcp://a maxMessageBytes=8k", "", "at least 2048"),
            ("sink=syslog url=udp://a maxMessageBytes=70000", "", "for UDP"),
            ("sink=loki url=http://a maxStreamsPerNamespace=0", "", "positive"),
            ("sink=loki url=https://a ca.crt=b", "", "PEM"),
            ("sink=loki url=http://a excludeNamespaces=a;b", "", "\"a;b\""),
            ("sink=elasticsearch url=http://a index=logs-%Y", "", "index must"),
            (
                "sink=loki url=http://a",
                "password=hunter2",
                "username and password",
            ),
            ("sink=loki url=http://a", "token=hunter2\nb", "control characters"),
        ] {
            let error = parse(settings, secret).err().unwrap().to_string();
            assert!(
                error.contains(expected) && !error.contains("hunter2"),
                "{settings}: {error}"
            );
        }
    }
}
