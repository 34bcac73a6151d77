//! Flags, configuration file fields and feature gates that upstream has and a program does not implement.
//!
//! Invariant: no setting is ignored silently. A program lists each such setting with a reason. Using one logs a warning at
//! start, or is an error if running without it would be unsafe. `--help` and `docs/reference` come from the same lists.

mod fields;
mod flags;
mod gates;

pub use fields::{check_fields, describe_fields, warn_fields};
pub use flags::{COMMON, Table, Unused};
pub use gates::{FeatureGates, Gate, GateError};

/// If this variable is `1`, a component checks its flags and files, logs its warnings and exits. It is not a flag, because
/// the components take upstream's flags only.
pub const CHECK_VARIABLE: &str = "KEELSON_CHECK_SETTINGS";

/// Whether [`CHECK_VARIABLE`] is set.
pub fn is_check_only() -> bool {
    std::env::var_os(CHECK_VARIABLE).is_some_and(|value| value == "1")
}

/// A setting that is not implemented.
#[derive(Clone, Copy, Debug)]
pub struct Setting {
    /// A flag without its dashes, or the dotted path of a field.
    name: &'static str,
    /// Whether the flag may be given without a value.
    is_switch: bool,
    is_refused: bool,
    reason: &'static str,
    /// Values that describe what the program does anyway.
    harmless: &'static [&'static str],
}

/// A setting given on the command line.
pub type Flag = Setting;

/// A flag with a value, or a field of a configuration file.
pub const fn valued(name: &'static str, reason: &'static str) -> Setting {
    Setting {
        name,
        is_switch: false,
        is_refused: false,
        reason,
        harmless: &[],
    }
}

/// A boolean flag.
pub const fn switch(name: &'static str, reason: &'static str) -> Setting {
    Setting {
        is_switch: true,
        ..valued(name, reason)
    }
}

impl Setting {
    /// Accepts these values without a warning or error.
    pub const fn harmless(self, values: &'static [&'static str]) -> Self {
        Self {
            harmless: values,
            ..self
        }
    }

    /// Makes using the setting an error instead of a warning.
    pub const fn refused(self) -> Self {
        Self {
            is_refused: true,
            ..self
        }
    }

    /// The flag without its dashes, or the dotted path of the field.
    pub const fn name(&self) -> &'static str {
        self.name
    }

    /// Why it is not implemented, or what to use instead.
    pub const fn reason(&self) -> &'static str {
        self.reason
    }

    /// One line for help and reference pages.
    pub fn help(&self) -> String {
        let effect = if self.is_refused { "Refused" } else { "No effect" };
        format!("{effect}: {}", self.reason)
    }

    /// Returns the warning for `value`, if it needs one. The value is never quoted, because it may be a secret.
    ///
    /// # Errors
    /// The setting is refused with this value.
    pub fn check(&self, shown_as: &str, value: &str) -> Result<Option<String>, Refused> {
        if self.harmless.contains(&value) {
            return Ok(None);
        }
        if self.is_refused {
            return Err(Refused {
                setting: shown_as.to_owned(),
                reason: self.reason,
            });
        }
        Ok(Some(format!("{shown_as} has no effect here: {}", self.reason)))
    }
}

/// A setting was given that the program can neither honour nor safely ignore.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{setting} is not supported: {reason}")]
pub struct Refused {
    setting: String,
    reason: &'static str,
}

fn log(warnings: &[String]) {
    for warning in warnings {
        tracing::warn!("{warning}");
    }
}
