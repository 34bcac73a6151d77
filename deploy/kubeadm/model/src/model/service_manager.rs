//! The program that runs a node's units.

use crate::model::layout::Layout;

/// The service manager of this host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, serde::Deserialize, serde::Serialize)]
pub enum ServiceManager {
    /// Use systemd.
    Systemd,
    /// `keelson-supervisor`, which reads the same unit files.
    Supervisor,
    /// Write the unit files without starting them.
    None,
}

impl ServiceManager {
    /// systemd where it runs, the supervisor elsewhere.
    pub fn detect() -> Self {
        if std::path::Path::new("/run/systemd/system").is_dir() {
            Self::Systemd
        } else {
            Self::Supervisor
        }
    }

    /// Where a unit's log is to be read.
    pub fn log_of(self, layout: &Layout, unit: &str) -> String {
        match self {
            Self::Systemd => format!("'journalctl -xeu {unit}'"),
            Self::Supervisor | Self::None => layout.log().join(format!("{unit}.log")).display().to_string(),
        }
    }
}
