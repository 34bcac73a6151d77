//! Follows the file that lists the default upstream resolvers.

use std::collections::HashSet;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Instant;

use keelson_base::host;
use parking_lot::Mutex;

use crate::limits::RESOLVERS_MAX;
use crate::recent::Recent;

#[derive(Debug, Default, PartialEq)]
struct Listed {
    usable: Vec<SocketAddr>,
    /// Values that are no address, have an unknown zone, or lead back to this server.
    skipped: Vec<String>,
}

pub(crate) struct ResolverFile {
    path: PathBuf,
    listed: Mutex<Recent<Option<Listed>>>,
}

impl ResolverFile {
    /// The system's file stands for the machine's real resolvers. Any other file is read as it is.
    pub(crate) fn new(path: PathBuf) -> Self {
        Self {
            path,
            listed: Mutex::default(),
        }
    }

    /// The current resolvers, without those at the addresses in `own`.
    pub(crate) fn resolvers(&self, own: &HashSet<IpAddr>, now: Instant) -> Vec<SocketAddr> {
        let mut recent = self.listed.lock();
        let listed = recent.get(now, |listed| self.reload(listed, own));
        listed
            .as_ref()
            .map(|listed| listed.usable.clone())
            .unwrap_or_default()
    }

    fn reload(&self, listed: &mut Option<Listed>, own: &HashSet<IpAddr>) {
        let path = if self.path == Path::new(host::SYSTEM_RESOLVER_FILE) {
            host::resolver_file()
        } else {
            self.path.as_path()
        };
        let text = std::fs::read_to_string(path);
        let current = parse(text.as_deref().unwrap_or_default(), own);
        if listed.as_ref() == Some(&current) {
            return;
        }
        let (file, resolvers, skipped) = (path.display(), &current.usable, &current.skipped);
        match text {
            Err(error) => tracing::warn!(%file, %error, "cannot read the upstream resolvers"),
            Ok(_) if resolvers.is_empty() || !skipped.is_empty() => {
                tracing::warn!(%file, ?resolvers, ?skipped, "upstream resolvers are missing or unusable");
            }
            Ok(_) => tracing::info!(%file, ?resolvers, "using upstream resolvers"),
        }
        *listed = Some(current);
    }
}

fn parse(text: &str, own: &HashSet<IpAddr>) -> Listed {
    let mut listed = Listed::default();
    for value in host::nameservers(text) {
        match host::nameserver_address(value).filter(|address| !own.contains(&address.ip())) {
            Some(address) => listed.usable.push(address),
            None => listed.skipped.push(value.to_owned()),
        }
    }
    listed.usable.truncate(RESOLVERS_MAX);
    listed
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::HOST_FACTS_AGE_MAX;

    fn texts(resolvers: &[SocketAddr]) -> Vec<String> {
        resolvers.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn keeps_zones_and_skips_own_addresses() {
        let own = [IpAddr::from([10, 96, 0, 10])].into();
        let text = "# nameserver 192.0.2.9\nnameserver 10.96.0.10\nnameserver 192.0.2.1 \nsearch x\n\
            nameserver fe80::1%lo\nnameserver fe80::1%no-such-link\n";
        let listed = parse(text, &own);
        assert_eq!(texts(&listed.usable), ["192.0.2.1:53", "[fe80::1%1]:53"]);
        assert_eq!(listed.skipped, ["10.96.0.10", "fe80::1%no-such-link"]);
    }

    #[test]
    fn follows_a_file_that_appears_and_changes() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("resolv.conf");
        let (file, own, mut now) = (ResolverFile::new(path.clone()), HashSet::new(), Instant::now());
        assert!(file.resolvers(&own, now).is_empty());
        for server in ["192.0.2.1", "127.0.0.53"] {
            std::fs::write(&path, format!("nameserver {server}\n")).unwrap();
            now += HOST_FACTS_AGE_MAX;
            assert_eq!(texts(&file.resolvers(&own, now)), [format!("{server}:53")]);
        }
    }
}
