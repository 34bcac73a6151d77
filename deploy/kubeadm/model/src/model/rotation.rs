//! The phases in which the CAs and the service account key are replaced, and the content of their files in each.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// A control node's copy of an unfinished [`Rotation`], in the certificate directory.
pub const FILE: &str = "rotation.json";

/// Every node completes a phase before any begins the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize, clap::ValueEnum)]
pub enum Phase {
    /// All nodes trust the new keys besides the old ones
    Trust,
    /// Control nodes sign with the new keys and replace their certificates
    Switch,
    /// Workers replace their certificates, and pods get new tokens
    Renew,
    /// All nodes drop the old keys
    Distrust,
}

impl Phase {
    pub const ALL: [Self; 4] = [Self::Trust, Self::Switch, Self::Renew, Self::Distrust];
}

impl std::fmt::Display for Phase {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&format!("{self:?}").to_lowercase())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Deserialize, Serialize)]
pub struct Progress {
    /// The Unix time at which the rotation began.
    pub id: i64,
    pub phase: Phase,
}

#[derive(Clone, Deserialize, Serialize)]
pub struct Rotation {
    pub progress: Progress,
    /// The old and the new content, by path in the certificate directory.
    pub files: BTreeMap<String, [String; 2]>,
}

pub fn is_private(file: &str) -> bool {
    file.ends_with(".key")
}

impl Rotation {
    /// A file's content in the current phase. A bundle begins with the key that signs.
    pub fn content(&self, file: &str) -> Option<String> {
        let ([old, new], phase) = (self.files.get(file)?, self.progress.phase);
        let (active, other) = if phase == Phase::Trust {
            (old, new)
        } else {
            (new, old)
        };
        Some(if is_private(file) || phase == Phase::Distrust {
            active.clone()
        } else {
            format!("{}\n{other}", active.trim_end())
        })
    }

    /// The part that a worker needs.
    pub fn public(&self) -> Self {
        let mut public = self.clone();
        public.files.retain(|file, _| file == "ca.crt");
        public
    }
}
