//! The name of this machine.

use std::io;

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
