//! Finds and replaces the certificates of a CA that is being rotated out.

use anyhow::Context;

use super::{entries, external, present, renew_one};
use crate::certificates::chain;
use crate::certificates::pki::Policy;
use crate::io::files::read;
use crate::model::layout::Layout;

/// Whether the first CA in its file, which is the one that signs, has issued a certificate.
pub fn is_from_current_ca(layout: &Layout, ca: &str, certificate: &str) -> anyhow::Result<bool> {
    let first = pem::parse(read(&layout.pki_file(&format!("{ca}.crt")))?)?;
    Ok(chain::is_signed_by(certificate, &pem::encode(&first)) == Some(true))
}

/// Replaces the certificates that a CA issued before its rotation, and their keys.
pub(crate) fn renew_from_earlier_cas(layout: &Layout, policy: Policy) -> anyhow::Result<()> {
    for entry in entries(layout)
        .iter()
        .filter(|entry| external(layout, entry.ca) == "no")
    {
        if let Some(old) = present(layout, entry)?
            && !is_from_current_ca(layout, entry.ca, &old)?
        {
            renew_one(layout, entry, &old, policy).with_context(|| format!("renew {}", entry.name))?;
        }
    }
    Ok(())
}
