//! Reloads CA bundles, token keys and the authentication and authorization configuration files.
//!
//! Incoming requests trigger a check, at most every `CHECK_INTERVAL`. Content that cannot be applied leaves the
//! previous content in effect and is retried at each check, since a file that it refers to may appear later.

use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use keelson_auth::authn::config::AuthenticationConfig;
use keelson_auth::authz;
use parking_lot::Mutex;

use crate::handlers::Api;
use crate::options::Options;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Applies the contents of a group's files.
type Reload = fn(&Api, &[Vec<u8>]) -> anyhow::Result<()>;
/// Inode and change time of each file. Unlike the modification time, tools cannot preserve them across an edit.
type Stamps = Vec<Option<(u64, i64, i64)>>;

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

fn stamps(files: &[PathBuf]) -> Stamps {
    let stamp = |path| {
        std::fs::metadata(path)
            .ok()
            .map(|file| (file.ino(), file.ctime(), file.ctime_nsec()))
    };
    files.iter().map(stamp).collect()
}

impl AuthFiles {
    /// Call it before the files are first read, so that no change is missed.
    pub fn new(options: &Options) -> Self {
        let authn = &options.authn;
        let groups: [(&[PathBuf], Reload); 5] = [
            (authn.client_ca_file.as_slice(), |api, pem| {
                Ok(api.auth.reload_client_ca(&pem.concat())?)
            }),
            (authn.requestheader_client_ca_file.as_slice(), |api, pem| {
                Ok(api.auth.reload_front_proxy_ca(&pem.concat())?)
            }),
            (&authn.service_account_key_file, |api, pem| {
                Ok(api.auth.reload_service_account_keys(pem)?)
            }),
            (
                options.external_authn.authentication_config.as_slice(),
                |api, content| {
                    let config = AuthenticationConfig::parse(&content.concat(), api.auth.verifier.issuers())?;
                    Ok(api.token_authenticators.configure(config)?)
                },
            ),
            (options.authz.authorization_config.as_slice(), |api, content| {
                Ok(api
                    .authorizers
                    .configure(authz::config::parse(&content.concat())?)?)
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
