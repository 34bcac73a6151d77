//! The ConfigMap that carries the answers to pending ACME challenges to every node. The answers are public.

use std::collections::HashMap;

use bytes::Bytes;
use k8s_openapi::api::core::v1::ConfigMap;

use crate::program::COMPONENT;

/// In the add-on's namespace. It exists only while a challenge is pending.
pub const NAME: &str = "acme-challenges";

#[derive(Clone, Debug)]
pub struct Answer {
    pub host: String,
    pub token: String,
    pub text: String,
}

/// Each token is a key, with the value `HOST TEXT`.
pub fn render<'a>(answers: impl Iterator<Item = &'a Answer>) -> ConfigMap {
    let mut map = ConfigMap::default();
    (map.metadata.namespace, map.metadata.name) = (Some(COMPONENT.to_owned()), Some(NAME.to_owned()));
    let entries = answers.map(|answer| (answer.token.clone(), format!("{} {}", answer.host, answer.text)));
    map.data = Some(entries.collect());
    map
}

/// By host and token.
pub fn read(map: &ConfigMap) -> HashMap<(String, String), Bytes> {
    let entries = map.data.iter().flatten().filter_map(|(token, value)| {
        let (host, text) = value.split_once(' ')?;
        Some(((host.to_owned(), token.clone()), Bytes::from(text.to_owned())))
    });
    entries.collect()
}
