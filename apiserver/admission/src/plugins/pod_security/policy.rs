//! Pod Security levels and versions, and the policy that a namespace's labels select.

use std::fmt;

use keelson_machinery::{FieldErrors, Path, meta};
use serde_json::Value;

use super::PREFIX;
use crate::Finding;

/// The minor version that `latest` stands for.
const LATEST: u32 = u32::MAX;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd)]
pub enum Level {
    Privileged,
    Baseline,
    Restricted,
}

const LEVELS: [(&str, Level); 3] = [
    ("privileged", Level::Privileged),
    ("baseline", Level::Baseline),
    ("restricted", Level::Restricted),
];

/// A level as one Kubernetes version defines it: `baseline:v1.30`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Standard {
    pub level: Level,
    pub minor: u32,
}

impl Standard {
    const PRIVILEGED: Self = Self {
        level: Level::Privileged,
        minor: LATEST,
    };

    pub(super) fn finding(self, mode: &'static str, is_allowed: bool) -> Finding {
        Finding::Evaluated {
            mode,
            level: LEVELS[self.level as usize].0,
            minor: (self.minor != LATEST && self.level != Level::Privileged).then_some(self.minor),
            is_allowed,
        }
    }
}

impl fmt::Display for Standard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (level, _) = LEVELS[self.level as usize];
        match self.minor {
            LATEST => write!(f, "{level}:latest"),
            minor => write!(f, "{level}:v1.{minor}"),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    pub enforce: Standard,
    pub audit: Standard,
    pub warn: Standard,
}

impl Policy {
    pub const PRIVILEGED: Self = Self {
        enforce: Standard::PRIVILEGED,
        audit: Standard::PRIVILEGED,
        warn: Standard::PRIVILEGED,
    };

    /// Applies a setting such as `warn` or `warn-version`, and returns what is wrong with it. An invalid value is
    /// replaced by a safe one: enforcement fails closed.
    pub fn set(&mut self, key: &str, value: &str) -> Option<&'static str> {
        let mode = key.strip_suffix("-version").unwrap_or(key);
        let (standard, fallback) = match mode {
            "enforce" => (&mut self.enforce, Level::Restricted),
            "audit" => (&mut self.audit, Level::Privileged),
            "warn" => (&mut self.warn, Level::Privileged),
            _ => return Some("is not a known field"),
        };
        if mode == key {
            let level = LEVELS.iter().find(|(name, _)| *name == value);
            standard.level = level.map_or(fallback, |(_, level)| *level);
            return level
                .is_none()
                .then_some("must be one of privileged, baseline, restricted");
        }
        let minor = value
            .strip_prefix("v1.")
            .and_then(|text| text.parse().ok().filter(|minor: &u32| minor.to_string() == text));
        standard.minor = minor.unwrap_or(LATEST);
        (minor.is_none() && value != "latest").then_some("must be \"latest\" or \"v1.x\"")
    }

    /// These defaults overridden by a namespace's labels, and the errors in those labels.
    pub fn with_labels(mut self, namespace: &Value) -> (Self, FieldErrors) {
        let mut errors = FieldErrors::default();
        let mut enforce_labelled = false;
        for key in [
            "enforce",
            "enforce-version",
            "audit",
            "audit-version",
            "warn",
            "warn-version",
        ] {
            let Some(value) = label(namespace, key) else {
                continue;
            };
            match self.set(key, value) {
                Some(problem) => errors.invalid(
                    &Path::new("metadata.labels").key(&format!("{PREFIX}{key}")),
                    value,
                    problem,
                ),
                None => enforce_labelled |= key == "enforce",
            }
        }
        // Otherwise the author of a Deployment would never hear that its pods are going to be rejected.
        if enforce_labelled && label(namespace, "warn").is_none() && self.enforce.level > self.warn.level {
            self.warn.level = self.enforce.level;
            if label(namespace, "warn-version").is_none() {
                self.warn.minor = self.enforce.minor;
            }
        }
        (self, errors)
    }

    /// The modes that restrict anything.
    pub fn active_modes(self) -> impl Iterator<Item = (&'static str, Standard)> {
        let modes = [
            ("enforce", self.enforce),
            ("audit", self.audit),
            ("warn", self.warn),
        ];
        modes
            .into_iter()
            .filter(|(_, standard)| standard.level != Level::Privileged)
    }
}

pub fn label<'a>(namespace: &'a Value, key: &str) -> Option<&'a str> {
    meta::label(namespace, &format!("{PREFIX}{key}"))
}
