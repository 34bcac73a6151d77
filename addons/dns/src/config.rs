//! Parses the optional `kube-dns` ConfigMap: `stubDomains` and `upstreamNameservers` as in kube-dns, and `hosts`. Pure.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use hickory_proto::rr::rdata::PTR;
use hickory_proto::rr::{Name, RData};
use keelson_machinery::yaml;

use crate::limits::RESOLVERS_MAX;

/// Overrides for names outside the cluster domain.
#[derive(Debug, Default, PartialEq)]
pub struct Config {
    /// Resolvers by domain. `upstreamNameservers` are those of the root.
    resolvers: BTreeMap<Name, Vec<SocketAddr>>,
    hosts: BTreeMap<Name, Vec<RData>>,
}

/// An invalid value in the ConfigMap.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("unknown key {0:?}; expected stubDomains, upstreamNameservers or hosts")]
    Key(String),
    #[error("{0}: {1}")]
    Syntax(String, yaml::Error),
    #[error("{0:?} is not an IP address")]
    Address(String),
    #[error("{0:?} is not a domain name")]
    Name(String),
    #[error("domain {0:?} must have 1 to {RESOLVERS_MAX} nameservers")]
    Count(String),
}

impl Config {
    /// Parses a ConfigMap's data.
    pub fn parse(data: &BTreeMap<String, String>) -> Result<Self, ConfigError> {
        let mut config = Self::default();
        for (key, text) in data.iter().filter(|(_, text)| !matches!(text.trim(), "" | "[]")) {
            let syntax = |error| ConfigError::Syntax(key.clone(), error);
            match key.as_str() {
                "stubDomains" => {
                    for (domain, servers) in
                        yaml::from_str::<BTreeMap<String, Vec<String>>>(text).map_err(syntax)?
                    {
                        config.add_resolvers(&domain, &servers)?;
                    }
                }
                "upstreamNameservers" => {
                    config.add_resolvers(".", &yaml::from_str::<Vec<String>>(text).map_err(syntax)?)?
                }
                "hosts" => config.add_hosts(text)?,
                _ => return Err(ConfigError::Key(key.clone())),
            }
        }
        Ok(config)
    }

    fn add_resolvers(&mut self, domain: &str, servers: &[String]) -> Result<(), ConfigError> {
        if !(1..=RESOLVERS_MAX).contains(&servers.len()) {
            return Err(ConfigError::Count(domain.to_owned()));
        }
        let server = |text: &String| {
            text.parse()
                .or_else(|_| parse_ip(text).map(|ip| SocketAddr::new(ip, 53)))
        };
        self.resolvers.insert(
            parse_name(domain)?,
            servers.iter().map(server).collect::<Result<_, _>>()?,
        );
        Ok(())
    }

    fn add_hosts(&mut self, text: &str) -> Result<(), ConfigError> {
        for line in text.trim_start_matches('\u{feff}').split(['\n', '\r']) {
            let mut words = line.split('#').next().unwrap_or_default().split_whitespace();
            let Some(ip) = words.next().map(parse_ip).transpose()? else {
                continue;
            };
            for word in words {
                let name = parse_name(word)?;
                self.hosts
                    .entry(ip.into())
                    .or_default()
                    .push(RData::PTR(PTR(name.clone())));
                self.hosts.entry(name).or_default().push(ip.into());
            }
        }
        Ok(())
    }

    /// The resolvers of the longest configured domain that contains `name`.
    pub fn resolvers(&self, name: &Name) -> Option<&[SocketAddr]> {
        let matching = self.resolvers.iter().filter(|(domain, _)| domain.zone_of(name));
        matching
            .max_by_key(|(domain, _)| domain.num_labels())
            .map(|(_, servers)| servers.as_slice())
    }

    /// The records of a name in `hosts`, of all types.
    pub fn host(&self, name: &Name) -> Option<&[RData]> {
        self.hosts.get(name).map(Vec::as_slice)
    }
}

fn parse_ip(text: &str) -> Result<IpAddr, ConfigError> {
    text.parse().map_err(|_| ConfigError::Address(text.to_owned()))
}

fn parse_name(text: &str) -> Result<Name, ConfigError> {
    let name = Name::from_ascii(format!("{}.", text.trim_end_matches('.')));
    name.ok()
        .filter(|name| !name.is_wildcard())
        .ok_or_else(|| ConfigError::Name(text.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_the_invalid_value() {
        for (key, text, expected) in [
            ("Corefile", ".:53 {}", "unknown key"),
            ("stubDomains", "[1]", "stubDomains: "),
            ("stubDomains", "corp: []", "1 to 3"),
            ("upstreamNameservers", "[dns.test]", "\"dns.test\" is not an IP"),
            ("hosts", "192.0.2.1 *.test", "not a domain name"),
        ] {
            let error = Config::parse(&[(key.into(), text.into())].into()).unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
        }
    }
}
