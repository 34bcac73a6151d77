//! Takes the names that an operator has removed from the settings out of the certificates.

use std::net::IpAddr;

use anyhow::Context;

use super::{lock, names_of, recertify};
use crate::certificates::pki::{self, Leaf, Policy};
use crate::io::output::warn;
use crate::model::settings::Settings;

/// Only names from the lists of SANs go. Nodes may still use a former endpoint, and clients an adopted name.
pub fn remove_dropped_names(old: &Settings, new: &Settings) -> anyhow::Result<()> {
    if !new.node.control_plane {
        return Ok(());
    }
    for leaf in pki::leaves(new)? {
        let config = &old.cluster.config;
        let mut dropped = match leaf.file {
            "apiserver" => config.api_server.cert_sans.clone(),
            "etcd/server" => config.etcd.local.server_cert_sans.clone(),
            "etcd/peer" => config.etcd.local.peer_cert_sans.clone(),
            _ => continue,
        };
        dropped.retain(|name| !has(&leaf.sans, name));
        if dropped.is_empty() {
            continue;
        }
        let (file, names) = (leaf.file, dropped.join(", "));
        if !new.layout.pki_file(&format!("{}.key", leaf.ca)).exists() {
            warn(format!(
                "{file}.crt stays valid for {names} until the external CA issues another"
            ));
            continue;
        }
        let _lock = lock(&new.layout)?;
        let mut sans = names_of(&new.layout, file)?;
        sans.retain(|name| !has(&dropped, name));
        recertify(&new.layout, &Leaf { sans, ..leaf }, Policy::of(&new.cluster))
            .with_context(|| format!("remove {names} from certificate {file}"))?;
    }
    Ok(())
}

/// An IPv6 address has several spellings.
fn has(names: &[String], name: &str) -> bool {
    let address = name.parse::<IpAddr>().ok();
    names
        .iter()
        .any(|other| other.eq_ignore_ascii_case(name) || address.is_some() && other.parse().ok() == address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removes_a_dropped_name_unless_the_node_needs_it() {
        let (_dir, new) = crate::testing::control_node();
        let mut old = new.clone();
        old.cluster.config.api_server.cert_sans = ["gone.example", "fd00:0::1", "localhost"]
            .map(str::to_owned)
            .into();
        let leaves = pki::leaves(&old).unwrap();
        pki::ensure_leaf(&old.layout.pki(), &leaves[0], Policy::of(&old.cluster)).unwrap();
        remove_dropped_names(&old, &new).unwrap();
        let names = names_of(&new.layout, "apiserver").unwrap();
        let found = ["gone.example", "fd00::1", "localhost"].map(|name| has(&names, name));
        assert_eq!(found, [false, false, true]);
    }
}
