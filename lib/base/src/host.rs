//! The one answer to each question about this machine: its name, its addresses and its resolvers.

mod interfaces;
mod resolvers;

use std::io;

pub use self::interfaces::{Address, addresses, default_address, has_address, source_towards};
pub use self::resolvers::{
    RESOLVED_STUBS, SYSTEM_RESOLVER_FILE, nameserver_address, nameservers, resolver_file,
};

/// The name as the kernel has it.
///
/// # Errors
/// `/proc` cannot be read.
pub fn name() -> io::Result<String> {
    const FILE: &str = "/proc/sys/kernel/hostname";
    match std::fs::read_to_string(FILE) {
        Ok(text) => Ok(text.trim().to_owned()),
        Err(error) => Err(io::Error::new(
            error.kind(),
            format!("cannot read {FILE}: {error}"),
        )),
    }
}

/// The default name of this machine's Node.
///
/// # Errors
/// As [`name`].
pub fn node_name() -> io::Result<String> {
    Ok(name()?.to_lowercase())
}
