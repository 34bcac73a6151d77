//! Makes sure a container's image is on the node, by its pull policy, with back-off per pod and image.
//!
//! Pulls of one image by several pods share one transfer in the runtime; here only their number is bounded.

use super::access::{self, ANY_POD, Access};
use super::intent::Intent;
use super::providers::Providers;
use super::{credentials, keyring, name};
use crate::resources::activity;
use crate::resources::cri::{self, Cri};
use crate::resources::shares::{Owner, Shares};
use crate::rules::plan::backoff::{self, Backoff};
use crate::rules::pod;
use crate::rules::runtime::security::ImageUser;
use crate::settings::Config;
use crate::settings::pools::Pool;
use crate::settings::values::DEFAULT_BACKOFF;
use std::path::PathBuf;
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, Pod, Secret};
use keelson_client::EventType;
use keelson_machinery::image::Reference;
use keelson_proto::cri::v1::{AuthConfig, Image, PodSandboxConfig};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::time::Instant;

/// How many different errors of one pull's logins are shown.
const LOGIN_ERRORS_MAX: usize = 8;

/// An image on the node.
#[derive(Clone, Debug, Default)]
pub struct Ensured {
    /// The image id.
    pub id: String,
    pub user: ImageUser,
}

/// Why a container cannot start for its image: the reason in its waiting state and the message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImageError {
    pub reason: &'static str,
    pub message: String,
    /// When it may be tried again; none: only after the spec changed.
    pub retry_at: Option<Timestamp>,
}

/// Records an event about the container.
pub type EventSink<'a> = &'a (dyn Fn(EventType, &str, String) + Send + Sync);

/// The node's images.
pub struct Images {
    cri: Cri,
    providers: Providers,
    pulls: Shares,
    root_dir: PathBuf,
    pub(crate) access: Arc<Access>,
    /// When each image was last needed, by id.
    pub(crate) last_used: Arc<Mutex<HashMap<String, Instant>>>,
    /// By pod uid and image; guards bookkeeping only.
    backoffs: Mutex<HashMap<(String, String), Failure>>,
}

#[derive(Clone)]
struct Failure {
    backoff: Backoff,
    last: String,
}

impl Images {
    pub fn new(config: &Config, cri: Cri, providers: Providers) -> Self {
        let access = Arc::new(Access::load(
            config.root_dir.join("image_pulls.json"),
            config.images.verification.clone(),
        ));
        Intent::cancel_interrupted(&cri, &access);
        Images {
            cri,
            providers,
            pulls: Shares::new(Pool::slots("image pulls", config.images.parallel_pulls)),
            root_dir: config.root_dir.clone(),
            access,
            last_used: Arc::default(),
            backoffs: Mutex::default(),
        }
    }

    /// The image of `container`, pulled when policy and presence ask for it.
    pub async fn ensure(
        &self,
        pod: &Pod,
        container: &Container,
        secrets: &[Secret],
        sandbox: &PodSandboxConfig,
        record_event: EventSink<'_>,
    ) -> Result<Ensured, ImageError> {
        let wanted = container.image.as_deref().unwrap_or_default();
        let reference = name::parse(wanted).map_err(|why| {
            let message = format!("Failed to apply default image tag \"{wanted}\": {why}");
            record_event(EventType::Warning, "InspectFailed", message.clone());
            ImageError {
                reason: "InvalidImageName",
                message,
                retry_at: None,
            }
        })?;
        let policy = container.image_pull_policy.as_deref().unwrap_or("IfNotPresent");
        if policy == "Always" {
            // A pull may repair an image that the runtime cannot inspect.
            return self.pull(pod, &reference, secrets, sandbox, record_event).await;
        }
        let image = reference.with_default_tag();
        let present = self.cri.image_status(&image).await.map_err(|status| {
            let message = format!("Failed to inspect image \"{image}\": {}", cri::describe(&status));
            record_event(EventType::Warning, "InspectFailed", message.clone());
            ImageError {
                reason: "ImageInspectError",
                message,
                retry_at: Some(in_seconds(10)),
            }
        })?;
        let logins = secret_logins(secrets, reference.repository());
        let proofs: Vec<String> = logins
            .iter()
            .flat_map(|login| login.proofs.clone())
            .chain([account_proof(pod)])
            .collect();
        match (policy, present.filter(|image| self.access.allows(image, &proofs))) {
            ("IfNotPresent" | "Never", Some(image)) => {
                let message = format!(
                    "Container image \"{wanted}\" already present on machine and can be accessed by the pod"
                );
                record_event(EventType::Normal, "Pulled", message);
                for login in logins {
                    warn_if_unsaved(
                        self.access
                            .complete(pod::namespace(pod), &image.id, &login.proofs),
                    );
                }
                self.last_used.lock().insert(image.id.clone(), Instant::now());
                Ok(ensured(&image))
            }
            ("Never", None) => {
                let message =
                    format!("Container image \"{wanted}\" is not present with pull policy of Never");
                record_event(EventType::Warning, "ErrImageNeverPull", message.clone());
                Err(ImageError {
                    reason: "ErrImageNeverPull",
                    message,
                    retry_at: Some(in_seconds(10)),
                })
            }
            _ => self.pull(pod, &reference, secrets, sandbox, record_event).await,
        }
    }

    /// Forgets a pod.
    pub fn forget(&self, pod_uid: &str) {
        self.backoffs.lock().retain(|(uid, _), _| uid != pod_uid);
        self.providers.forget(pod_uid);
    }

    async fn pull(
        &self,
        pod: &Pod,
        image: &Reference<'_>,
        secrets: &[Secret],
        sandbox: &PodSandboxConfig,
        record_event: EventSink<'_>,
    ) -> Result<Ensured, ImageError> {
        let wanted = image.as_str();
        let key = (pod::uid(pod).to_owned(), wanted.to_owned());
        let failure = self.backoffs.lock().get(&key).cloned();
        if let Some(failure) = &failure {
            let updated = failure.backoff.updated;
            if let Some(left) =
                backoff::remaining(Some(&failure.backoff), updated, Timestamp::now(), DEFAULT_BACKOFF)
            {
                record_event(
                    EventType::Normal,
                    "BackOff",
                    format!("Back-off pulling image \"{wanted}\""),
                );
                return Err(ImageError {
                    reason: "ImagePullBackOff",
                    message: format!("Back-off pulling image \"{wanted}\": {}", failure.last),
                    retry_at: Timestamp::now().checked_add(left).ok(),
                });
            }
        }
        record_event(
            EventType::Normal,
            "Pulling",
            format!("Pulling image \"{wanted}\""),
        );
        let asked = Instant::now();
        let _share = self.pulls.wait(Owner::of(pod), 1).await;
        let started = Instant::now();
        match self.pull_with_any(pod, image, secrets, sandbox).await {
            Ok(found) => {
                self.backoffs.lock().remove(&key);
                activity::image_pull(found.size, asked);
                let message = format!(
                    "Successfully pulled image \"{wanted}\" in {} ({} including waiting). Image size: {} bytes.",
                    pod::go_duration_ms(started.elapsed().as_millis()),
                    pod::go_duration_ms(asked.elapsed().as_millis()),
                    found.size
                );
                record_event(EventType::Normal, "Pulled", message);
                Ok(ensured(&found))
            }
            Err(errors) => {
                let why = describe_all(&errors);
                record_event(
                    EventType::Warning,
                    "Failed",
                    format!("Failed to pull image \"{wanted}\": {why}"),
                );
                let now = Timestamp::now();
                let backoff = backoff::next(failure.as_ref().map(|f| &f.backoff), now, now, DEFAULT_BACKOFF);
                let (reason, message) = classify(wanted, why);
                let last = format!("{reason}: {message}");
                self.backoffs.lock().insert(key, Failure { backoff, last });
                // Tried again soon only to show ImagePullBackOff; the back-off holds the pull itself.
                Err(ImageError {
                    reason,
                    message,
                    retry_at: Some(in_seconds(2)),
                })
            }
        }
    }

    /// Pulls with each fitting credential in turn, those of the pod first, or without any. Returns every error.
    async fn pull_with_any(
        &self,
        pod: &Pod,
        image: &Reference<'_>,
        secrets: &[Secret],
        sandbox: &PodSandboxConfig,
    ) -> Result<Image, Vec<tonic::Status>> {
        let repository = image.repository();
        let mut logins = secret_logins(secrets, repository);
        let provided = self.providers.credentials(pod, repository).await;
        let provider_proof = if self.providers.uses_service_account(repository) {
            account_proof(pod)
        } else {
            ANY_POD.into()
        };
        for (found, proof) in [
            (provided, provider_proof),
            (credentials::of_node(&self.root_dir), ANY_POD.into()),
        ] {
            logins.extend(keyring::lookup(&found, repository).into_iter().map(|auth| Login {
                auth: Some(auth),
                proofs: vec![proof.clone()],
            }));
        }
        if logins.is_empty() {
            logins.push(Login {
                auth: None,
                proofs: vec![ANY_POD.into()],
            });
        }
        let mut errors = Vec::new();
        for login in logins {
            match self.pull_with(image, login, sandbox).await {
                Ok(found) => return Ok(found),
                Err(status) => errors.push(status),
            }
        }
        Err(errors)
    }

    async fn pull_with(
        &self,
        image: &Reference<'_>,
        login: Login,
        sandbox: &PodSandboxConfig,
    ) -> Result<Image, tonic::Status> {
        let name = image.with_default_tag();
        let mut intent = None;
        if login.proofs != [ANY_POD] {
            intent = Some(Intent::begin(&self.cri, &self.access, &name)?);
        }
        let reference = self
            .cri
            .pull_image(&name, login.auth, Some(sandbox.clone()))
            .await;
        let pulled = match reference {
            Ok(reference) => {
                let found = self.cri.image_status(&reference).await?;
                let found = found
                    .ok_or_else(|| tonic::Status::not_found("the image was removed right after the pull"))?;
                let namespace = sandbox.metadata.as_ref().map_or("", |pod| &pod.namespace);
                warn_if_unsaved(self.access.record_for(namespace, &found.id, &login.proofs));
                self.last_used.lock().insert(found.id.clone(), Instant::now());
                Ok(found)
            }
            Err(status) => Err(status),
        };
        warn_if_unsaved(intent.map_or(Ok(()), Intent::end));
        pulled
    }
}

/// The records in memory stay valid, and the next write saves them. Until then the file shows the pull as unfinished.
fn warn_if_unsaved(written: std::io::Result<()>) {
    if let Err(error) = written {
        tracing::warn!(%error, "cannot write the records of image pulls");
    }
}

/// As upstream, different errors are listed in brackets, and a repeated one appears once.
fn describe_all(errors: &[tonic::Status]) -> String {
    let mut texts = Vec::new();
    for status in errors {
        let text = match status.code() {
            tonic::Code::Unknown => status.message().to_owned(),
            _ => cri::describe(status),
        };
        if texts.contains(&text) {
            continue;
        }
        if texts.len() == LOGIN_ERRORS_MAX {
            texts.push("and others".to_owned());
            break;
        }
        texts.push(text);
    }
    match &texts[..] {
        [only] => only.clone(),
        several => format!("[{}]", several.join(", ")),
    }
}

/// The waiting reason and message for a runtime's error. CRI defines two reasons, with which the error then begins.
fn classify(image: &str, error: String) -> (&'static str, String) {
    for (reason, cause) in [
        ("RegistryUnavailable", "the registry is unavailable"),
        ("SignatureValidationFailed", "the signature validation failed"),
    ] {
        if let Some(details) = error.strip_prefix(reason) {
            return (
                reason,
                format!("image pull failed for {image} because {cause}{details}"),
            );
        }
    }
    ("ErrImagePull", error)
}

/// One way to authenticate a pull, and who may reuse the image afterwards.
struct Login {
    auth: Option<AuthConfig>,
    proofs: Vec<String>,
}

/// A pod proves access with the same login, or with the same Secret after its password was rotated.
fn secret_logins(secrets: &[Secret], repository: &str) -> Vec<Login> {
    secrets
        .iter()
        .flat_map(|secret| {
            let auths = keyring::lookup(&credentials::of_secrets(std::slice::from_ref(secret)), repository);
            auths.into_iter().map(|auth| Login {
                proofs: secret
                    .metadata
                    .uid
                    .iter()
                    .cloned()
                    .chain([access::proof(&auth)])
                    .collect(),
                auth: Some(auth),
            })
        })
        .collect()
}

fn account_proof(pod: &Pod) -> String {
    format!(
        "{}/{}",
        pod::namespace(pod),
        pod::spec(pod).service_account_name.as_deref().unwrap_or_default()
    )
}

fn ensured(image: &Image) -> Ensured {
    Ensured {
        id: image.id.clone(),
        user: ImageUser {
            // With neither uid nor name the image runs as root.
            uid: image
                .uid
                .as_ref()
                .map(|u| u.value)
                .or_else(|| image.username.is_empty().then_some(0)),
            username: image.username.clone(),
        },
    }
}

fn in_seconds(seconds: i64) -> Timestamp {
    let now = Timestamp::now();
    now.checked_add(jiff::SignedDuration::from_secs(seconds))
        .unwrap_or(now)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_without_a_user_runs_as_root() {
        let uid = |username: &str| {
            let image = Image {
                username: username.into(),
                ..Image::default()
            };
            ensured(&image).user.uid
        };
        assert_eq!((uid(""), uid("nobody")), (Some(0), None));
    }

    #[test]
    fn reasons_that_the_runtime_names_become_the_waiting_reason() {
        let (reason, message) = classify("app", "SignatureValidationFailed: no key".into());
        assert_eq!(reason, "SignatureValidationFailed");
        assert_eq!(
            message,
            "image pull failed for app because the signature validation failed: no key"
        );
        assert_eq!(
            classify("app", "RegistryUnavailable".into()).0,
            "RegistryUnavailable"
        );
        assert_eq!(
            classify("app", "denied".into()),
            ("ErrImagePull", "denied".into())
        );
    }

    #[test]
    fn shows_each_different_login_error_once() {
        for (messages, expected) in [
            ("a", "a"),
            ("a a", "a"),
            ("a b a", "[a, b]"),
            ("a b c d e f g h i j", "[a, b, c, d, e, f, g, h, and others]"),
        ] {
            let errors = Vec::from_iter(messages.split(' ').map(tonic::Status::unknown));
            assert_eq!(describe_all(&errors), expected);
        }
    }
}
