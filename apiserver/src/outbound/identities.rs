//! The credentials that admission webhooks receive: the users of a kubeconfig, named after the webhooks' hosts.

use std::collections::HashMap;
use std::path::Path;

use anyhow::Context;
use http::Uri;
use keelson_base::kubeconfig::{Kubeconfig, User};
use keelson_machinery::yaml;
use serde_json::{Value, json};

use super::kubeconfig::{Credentials, present_certificate};

pub struct Identity {
    /// Unique across files, so that connections are never shared between identities.
    pub(super) key: String,
    pub(super) user: User,
    pub(super) credentials: Credentials,
}

#[derive(Default)]
pub struct Identities {
    by_name: HashMap<String, Identity>,
    /// The user of the current context, for hosts that no name matches.
    fallback: Option<String>,
}

impl Identities {
    /// # Errors
    /// The file is unreadable, or one of its users is unusable.
    pub fn load(path: &Path) -> anyhow::Result<Self> {
        let file = yaml::document(&std::fs::read(path)?)?;
        let entries = |list: &str| file[list].as_array().into_iter().flatten();
        let mut by_name = HashMap::new();
        for entry in entries("users") {
            let name = entry["name"].as_str().context("a user has no name")?;
            let identity =
                Identity::new(path, name, &entry["user"]).with_context(|| format!("user {name:?}"))?;
            by_name.insert(name.to_owned(), identity);
        }
        anyhow::ensure!(!by_name.is_empty(), "the file has no users");
        let current = entries("contexts").find(|context| context["name"] == file["current-context"]);
        let fallback = current
            .and_then(|context| context["context"]["user"].as_str())
            .map(str::to_owned);
        Ok(Self { by_name, fallback })
    }

    /// The most specific user for a webhook's URL.
    pub fn find(&self, url: &str) -> Option<&Identity> {
        if self.by_name.is_empty() {
            return None;
        }
        let url: Uri = url.parse().ok()?;
        let names = candidate_names(url.host()?, url.port_u16().unwrap_or(443));
        names
            .iter()
            .chain(&self.fallback)
            .find_map(|name| self.by_name.get(name))
    }
}

impl Identity {
    fn new(path: &Path, name: &str, user: &Value) -> anyhow::Result<Self> {
        // The reader resolves one context, so the user gets a file of its own. The server in it is never contacted.
        let single = json!({"users": [{"user": user}],
            "clusters": [{"cluster": {"server": "https://webhook.invalid"}}]});
        let Kubeconfig { user, .. } =
            Kubeconfig::parse(single.to_string().as_bytes(), &path.with_file_name(""))?;
        // A bad certificate should fail the start, not the first request.
        present_certificate(&mut keelson_base::any_server_config(None)?, &user)?;
        Ok(Self {
            key: format!("{} {name}", path.display()),
            credentials: Credentials::of(&user)?,
            user,
        })
    }
}

/// The user names that apply to a host, most specific first. A name without a port applies to port 443.
fn candidate_names(host: &str, port: u16) -> Vec<String> {
    let mut names = Vec::new();
    for target in std::iter::once(format!("{host}:{port}")).chain((port == 443).then(|| host.to_owned())) {
        names.push(target.clone());
        names.extend(
            target
                .match_indices('.')
                .map(|(at, _)| format!("*{}", &target[at..])),
        );
    }
    names.push("*".to_owned());
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_go_from_specific_to_general() {
        assert_eq!(
            candidate_names("a.b.svc", 8443),
            ["a.b.svc:8443", "*.b.svc:8443", "*.svc:8443", "*"]
        );
        assert_eq!(
            candidate_names("a.b", 443),
            ["a.b:443", "*.b:443", "a.b", "*.b", "*"]
        );
    }
}
