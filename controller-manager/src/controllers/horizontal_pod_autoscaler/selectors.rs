//! Finds an autoscaler's pods, and detects autoscalers that would fight over the same ones.

use std::collections::BTreeMap;
use std::sync::Arc;

use keelson_client::Key;
use keelson_machinery::labels::Selector;

use crate::pod_cache::CachedPod;

/// The most autoscalers that one message names.
const NAMES_MAX: usize = 10;

/// Why the selector of a target's scale cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum SelectorError {
    #[error("selector is required")]
    Missing,
    #[error("couldn't convert selector into a corresponding internal selector object: {0}")]
    Invalid(String),
    #[error("pods by selector {selector} are controlled by multiple HPAs: [{}]", .scalers.join(" "))]
    Ambiguous { selector: String, scalers: Vec<String> },
}

impl SelectorError {
    pub fn event_reason(&self) -> &'static str {
        match self {
            Self::Missing => "SelectorRequired",
            Self::Invalid(_) => "InvalidSelector",
            Self::Ambiguous { .. } => "AmbiguousSelector",
        }
    }

    /// The reason and message of the condition ScalingActive.
    pub fn condition(&self) -> (&'static str, String) {
        match self {
            Self::Missing => (
                "InvalidSelector",
                "the HPA target's scale is missing a selector".to_owned(),
            ),
            _ => (self.event_reason(), self.to_string()),
        }
    }
}

/// The selector that each autoscaler last read from its target.
#[derive(Default)]
pub struct Selectors(BTreeMap<Key, Selector>);

impl Selectors {
    /// Records an autoscaler's selector, and returns those of its namespace's `pods` that it selects.
    pub fn select(
        &mut self,
        scaler: &Key,
        text: &str,
        mut pods: Vec<Arc<CachedPod>>,
    ) -> Result<Vec<Arc<CachedPod>>, SelectorError> {
        self.remove(scaler);
        if text.is_empty() {
            return Err(SelectorError::Missing);
        }
        let selector = Selector::parse(text).map_err(SelectorError::Invalid)?;
        pods.retain(|pod| selects(&selector, pod));
        self.0.insert(scaler.clone(), selector);
        let scalers: Vec<String> = (self.0.range(Key::new(&scaler.namespace, "")..))
            .take_while(|(other, _)| other.namespace == scaler.namespace)
            .filter(|(_, selector)| pods.iter().any(|pod| selects(selector, pod)))
            .map(|(other, _)| other.to_string())
            .take(NAMES_MAX)
            .collect();
        if scalers.len() > 1 {
            let selector = text.to_owned();
            return Err(SelectorError::Ambiguous { selector, scalers });
        }
        Ok(pods)
    }

    /// Call when an autoscaler is gone or cannot read its target.
    pub fn remove(&mut self, scaler: &Key) {
        self.0.remove(scaler);
    }
}

fn selects(selector: &Selector, pod: &CachedPod) -> bool {
    let labels = pod.labels();
    selector.matches_by(|name| labels?.get(name).map(String::as_str))
}
