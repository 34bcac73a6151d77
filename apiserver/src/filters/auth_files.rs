//! Reloads CA bundles and token keys.
//!
//! Incoming requests trigger a check, at most every `CHECK_INTERVAL`. Content that cannot be applied leaves the
//! previous content in effect and is retried at each check.

use std::path::PathBuf;
use std::time::Instant;

use parking_lot::Mutex;

use super::stamps::{CHECK_INTERVAL, Stamps, stamps};
use crate::handlers::Api;
use crate::options::Options;

/// Applies the contents of a group's files.
type Reload = fn(&Api, &[Vec<u8>]) -> anyhow::Result<()>;

/// The watched files.
#[derive(Debug)]
pub struct AuthFiles {
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    checked: Instant,
    groups: Vec<Group>,
}

/// Files that are applied together.
#[derive(Debug)]
struct Group {
    files: Vec<PathBuf>,
    stamps: Stamps,
    has_failed: bool,
    reload: Reload,
}

impl AuthFiles {
    /// Call it before the files are first read, so that no change is missed.
    pub fn new(options: &Options) -> Self {
        let authn = &options.authn;
        let groups: [(&[PathBuf], Reload); 3] = [
            (authn.client_ca_file.as_slice(), |api, pem| {
                Ok(api.auth.reload_client_ca(&pem.concat())?)
            }),
            (authn.requestheader_client_ca_file.as_slice(), |api, pem| {
                Ok(api.auth.reload_front_proxy_ca(&pem.concat())?)
            }),
            (&authn.service_account_key_file, |api, pem| {
                Ok(api.auth.reload_service_account_keys(pem)?)
            }),
        ];
        let groups = groups.map(|(files, reload)| Group {
            stamps: stamps(files),
            files: files.to_vec(),
            has_failed: false,
            reload,
        });
        Self {
            state: Mutex::new(State {
                checked: Instant::now(),
                groups: groups.into(),
            }),
        }
    }

    /// Applies changed files if a check is due. Concurrent requests do not wait for it.
    pub fn follow(&self, api: &Api) {
        if let Some(mut state) = self.state.try_lock()
            && state.checked.elapsed() >= CHECK_INTERVAL
        {
            state.checked = Instant::now();
            state.groups.iter_mut().for_each(|group| group.check(api));
        }
    }
}

impl Group {
    fn check(&mut self, api: &Api) {
        let has_changed = std::mem::replace(&mut self.stamps, stamps(&self.files)) != self.stamps;
        if !has_changed && !self.has_failed {
            return;
        }
        let contents: Result<Vec<_>, _> = self.files.iter().map(std::fs::read).collect();
        let outcome = contents
            .map_err(anyhow::Error::from)
            .and_then(|contents| (self.reload)(api, &contents));
        self.has_failed = outcome.is_err();
        match outcome {
            Ok(()) => tracing::info!(files = ?self.files, "configuration reloaded"),
            Err(error) if has_changed => {
                tracing::warn!(files = ?self.files, "reload failed; keeping the previous content: {error:#}");
            }
            Err(_) => {}
        }
    }
}
