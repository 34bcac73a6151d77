//! Reads the node's resolver configuration for use in pods.

use keelson_proto::cri::v1::DnsConfig;
use std::io;

const SYSTEM: &str = "/etc/resolv.conf";
/// The servers that systemd-resolved forwards to.
const RESOLVED_UPLINKS: &str = "/run/systemd/resolve/resolv.conf";
const RESOLVED_STUBS: [&str; 2] = ["127.0.0.53", "127.0.0.54"];

/// Reads the file that `resolvConf` names; the empty name means no file.
///
/// Without the setting, systemd-resolved's stub is bypassed, because pods cannot reach the host's loopback.
pub fn read(configured: Option<&str>) -> io::Result<DnsConfig> {
    choose(configured, |path| std::fs::read_to_string(path))
}

/// As [`read`], but does not need the system's file. At boot that may be a link whose target appears later, and each
/// new pod reads it again.
pub(crate) fn read_at_start(configured: Option<&str>) -> io::Result<DnsConfig> {
    allow_missing_system_file(configured, read(configured))
}

fn allow_missing_system_file(
    configured: Option<&str>,
    outcome: io::Result<DnsConfig>,
) -> io::Result<DnsConfig> {
    match outcome {
        Err(error)
            if error.kind() == io::ErrorKind::NotFound && configured.is_none_or(|path| path == SYSTEM) =>
        {
            tracing::warn!(%error, "new pods get none of the node's resolvers until the file exists");
            Ok(DnsConfig::default())
        }
        outcome => outcome,
    }
}

fn choose(configured: Option<&str>, read: impl Fn(&str) -> io::Result<String>) -> io::Result<DnsConfig> {
    let parse = |path: &str| match read(path) {
        Ok(text) => Ok(parse_resolv_conf(&text)),
        Err(error) => Err(io::Error::new(
            error.kind(),
            format!("cannot read {path}: {error}"),
        )),
    };
    match configured {
        Some("") => Ok(DnsConfig::default()),
        Some(path) => parse(path),
        None => {
            let system = parse(SYSTEM)?;
            let is_stub = system
                .servers
                .iter()
                .any(|server| RESOLVED_STUBS.contains(&server.as_str()));
            Ok(if is_stub {
                parse(RESOLVED_UPLINKS).unwrap_or(system)
            } else {
                system
            })
        }
    }
}

/// Reads a resolv.conf: nameservers, the last `search` line, and the last value of each option.
pub fn parse_resolv_conf(text: &str) -> DnsConfig {
    let mut dns = DnsConfig::default();
    for line in text.lines() {
        let mut words = line.split_whitespace();
        match words.next() {
            Some("nameserver") => dns.servers.extend(words.next().map(str::to_owned)),
            Some("search" | "domain") => {
                dns.searches = words
                    .filter(|w| *w != ".")
                    .map(|w| w.trim_end_matches('.').to_owned())
                    .collect()
            }
            Some("options") => {
                for option in words {
                    dns.options
                        .retain(|earlier| earlier.split(':').next() != option.split(':').next());
                    dns.options.push(option.to_owned());
                }
            }
            _ => {}
        }
    }
    dns
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bypasses_the_systemd_resolved_stub_unless_configured() {
        for (configured, system, expected) in [
            (None, "127.0.0.53", "192.0.2.1"),
            (None, "192.0.2.2", "192.0.2.2"),
            (Some(SYSTEM), "127.0.0.53", "127.0.0.53"),
        ] {
            let read = |path: &str| {
                Ok(format!(
                    "nameserver {}",
                    if path == SYSTEM { system } else { "192.0.2.1" }
                ))
            };
            assert_eq!(choose(configured, read).unwrap().servers, [expected]);
        }
    }

    #[test]
    fn start_needs_only_a_file_that_the_operator_chose_and_names_it() {
        let start = |configured: Option<&str>| {
            let outcome = choose(configured, |_| Err(io::ErrorKind::NotFound.into()));
            allow_missing_system_file(configured, outcome)
        };
        for configured in [None, Some(SYSTEM)] {
            assert_eq!(start(configured).unwrap(), DnsConfig::default());
        }
        let error = start(Some("/etc/pods.conf")).unwrap_err();
        assert!(error.to_string().contains("/etc/pods.conf"), "{error}");
    }

    #[test]
    fn options_of_all_lines_count() {
        let text = "options timeout:1 rotate\noptions edns0 timeout:2\n";
        assert_eq!(parse_resolv_conf(text).options, ["rotate", "edns0", "timeout:2"]);
    }
}
