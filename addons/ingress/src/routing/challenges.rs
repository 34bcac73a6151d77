//! The ConfigMap that carries the answers to pending ACME challenges to every node. The answers are public.

use std::collections::HashMap;

use k8s_openapi::api::core::v1::ConfigMap;
use keelson_client::Key;

use crate::program::COMPONENT;

/// In the add-on's namespace. It exists only while a challenge is pending.
pub const NAME: &str = "acme-challenges";

#[derive(Clone, Debug, PartialEq)]
pub struct Answer {
    pub host: String,
    pub token: String,
    pub text: String,
    /// For a listener's certificate: the namespace that gets it, and the only Gateway that may answer.
    pub listener: Option<(String, Key)>,
}

/// Each token is a key, with the value `HOST TEXT`. For a listener, the host is followed by
/// `/NAMESPACE/GATEWAY_NAMESPACE/GATEWAY`, so that release 0.3 does not answer it at every port.
pub fn render<'a>(answers: impl Iterator<Item = &'a Answer>) -> ConfigMap {
    let mut map = ConfigMap::default();
    (map.metadata.namespace, map.metadata.name) = (Some(COMPONENT.to_owned()), Some(NAME.to_owned()));
    let entries = answers.map(|answer| {
        let scope = answer
            .listener
            .as_ref()
            .map(|(namespace, gateway)| format!("/{namespace}/{gateway}"));
        (
            answer.token.clone(),
            format!("{}{} {}", answer.host, scope.unwrap_or_default(), answer.text),
        )
    });
    map.data = Some(entries.collect());
    map
}

/// By token.
pub fn read(map: &ConfigMap) -> HashMap<String, Answer> {
    let entries = map.data.iter().flatten().filter_map(|(token, value)| {
        let (place, text) = value.split_once(' ')?;
        let (host, listener) = match Vec::from_iter(place.split('/'))[..] {
            [host] => (host, None),
            [host, ordering, namespace, name] => {
                (host, Some((ordering.to_owned(), Key::new(namespace, name))))
            }
            _ => return None,
        };
        let answer = Answer {
            host: host.to_owned(),
            token: token.clone(),
            text: text.to_owned(),
            listener,
        };
        Some((token.clone(), answer))
    });
    entries.collect()
}
