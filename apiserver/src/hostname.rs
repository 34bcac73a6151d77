//! The name of this machine.

pub fn hostname() -> String {
    keelson_base::host::name().unwrap_or_default()
}
