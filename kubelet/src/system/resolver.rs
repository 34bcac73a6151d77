//! Reads the node's resolver configuration for use in pods.

use keelson_base::host::{self, SYSTEM_RESOLVER_FILE};
use keelson_proto::cri::v1::DnsConfig;
use std::io;
use std::path::Path;

/// Reads the file that `resolvConf` names; the empty name means no file.
///
/// Without the setting, it reads the file of the machine's real resolvers.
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
            if error.kind() == io::ErrorKind::NotFound
                && configured.is_none_or(|path| path == SYSTEM_RESOLVER_FILE) =>
        {
            tracing::warn!(%error, "new pods get none of the node's resolvers until the file exists");
            Ok(DnsConfig::default())
        }
        outcome => outcome,
    }
}

fn choose(configured: Option<&str>, read: impl Fn(&Path) -> io::Result<String>) -> io::Result<DnsConfig> {
    let path = match configured {
        Some("") => return Ok(DnsConfig::default()),
        Some(path) => Path::new(path),
        None => host::resolver_file(),
    };
    match read(path) {
        Ok(text) => Ok(parse_resolv_conf(&text)),
        Err(error) => Err(io::Error::new(
            error.kind(),
            format!("cannot read {}: {error}", path.display()),
        )),
    }
}

/// Reads a resolv.conf: nameservers, the last `search` line, and the last value of each option.
pub fn parse_resolv_conf(text: &str) -> DnsConfig {
    let mut dns = DnsConfig {
        servers: host::nameservers(text).map(str::to_owned).collect(),
        ..DnsConfig::default()
    };
    for line in text.lines() {
        let mut words = line.split_whitespace();
        match words.next() {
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
    fn configured_file_is_used_even_if_it_names_the_stub() {
        let read = |path: &Path| {
            assert_eq!(path, Path::new(SYSTEM_RESOLVER_FILE));
            Ok("nameserver 127.0.0.53".to_owned())
        };
        let found = choose(Some(SYSTEM_RESOLVER_FILE), read).unwrap();
        assert_eq!(found.servers, ["127.0.0.53"]);
    }

    #[test]
    fn start_needs_only_a_file_that_the_operator_chose_and_names_it() {
        let start = |configured: Option<&str>| {
            let outcome = choose(configured, |_| Err(io::ErrorKind::NotFound.into()));
            allow_missing_system_file(configured, outcome)
        };
        for configured in [None, Some(SYSTEM_RESOLVER_FILE)] {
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
