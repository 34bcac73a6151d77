//! Fixtures and assertions that the tests of several modules share.

pub(crate) use kubeadm_model::testing::*;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::engine::Journal;
use crate::io::files;

/// Checks that no step is lost from the journal that a script in `released` recorded for a procedure.
pub(crate) fn assert_opens_released<S: Serialize + DeserializeOwned>(name: &str) {
    let path = format!(
        "{}/released/0.4.0/journal-{name}.json",
        env!("CARGO_MANIFEST_DIR")
    );
    let stored: serde_json::Value = serde_json::from_str(&files::read(path.as_ref()).unwrap()).unwrap();
    assert_eq!(
        serde_json::to_value(Journal::<S>::deserialize(&stored).unwrap()).unwrap(),
        stored
    );
}
