//! The validated settings of the server, the container runtime, images and the kernel.

use super::{given, period};
use crate::settings::file::{Error, KubeletConfiguration, duration, invalid};
use crate::settings::limits;
use crate::settings::values::{Ages, Bounds, DEFAULT_BACKOFF, Driver, KernelConfig, PullVerification};
use keelson_base::tls::Offer;
use keelson_serving::Lifetimes;
use std::path::PathBuf;
use std::time::Duration;

const DEFAULT_ENDPOINT: &str = "unix:///run/containerd/containerd.sock";

/// The HTTPS server and the health endpoint.
#[derive(Clone, Debug)]
pub struct ServerConfig {
    pub enabled: bool,
    pub debugging_handlers: bool,
    pub system_logs: bool,
    pub address: String,
    pub port: u16,
    pub healthz_address: String,
    pub healthz_port: u16,
    pub cert: Option<(PathBuf, PathBuf)>,
    /// Whether the control plane signs the serving certificate.
    pub tls_bootstrap: bool,
    pub cipher_suites: Vec<String>,
    pub min_version: String,
    pub curves: Vec<u16>,
    pub client_ca: Option<PathBuf>,
    pub anonymous: bool,
    pub token_webhook: bool,
    pub webhook_authorization: bool,
    pub cache_lifetimes: Lifetimes,
}

/// The connection to the container runtime.
#[derive(Clone, Debug)]
pub struct RuntimeConfig {
    pub socket: PathBuf,
    pub image_socket: Option<PathBuf>,
    pub timeout: Duration,
    pub cgroup_driver: Option<Driver>,
}

/// Image pulls and garbage collection.
#[derive(Clone, Debug)]
pub struct ImageConfig {
    pub ages: Ages,
    pub parallel_pulls: usize,
    pub verification: PullVerification,
}

pub(super) fn server(file: &KubeletConfiguration) -> Result<ServerConfig, Error> {
    let path = |text| given(text).map(PathBuf::from);
    Offer::from_names(&[], &file.tls_min_version).map_err(|error| invalid("tlsMinVersion", error))?;
    Offer::from_names(&file.tls_cipher_suites, "").map_err(|error| invalid("tlsCipherSuites", error))?;
    let cert = path(&file.tls_cert_file).zip(path(&file.tls_private_key_file));
    if cert.is_none()
        && path(&file.tls_cert_file)
            .or(path(&file.tls_private_key_file))
            .is_some()
    {
        tracing::warn!("tlsCertFile and tlsPrivateKeyFile have no effect unless both are set");
    }
    let webhook = &file.authorization.webhook;
    Ok(ServerConfig {
        enabled: file.enable_server.unwrap_or(true),
        debugging_handlers: file.enable_debugging_handlers.unwrap_or(true),
        system_logs: file.enable_system_log_handler.unwrap_or(true),
        address: given(&file.address).unwrap_or_else(|| "0.0.0.0".into()),
        port: file.port.filter(|p| *p > 0).unwrap_or(10250),
        healthz_address: given(&file.healthz_bind_address).unwrap_or_else(|| "127.0.0.1".into()),
        healthz_port: file.healthz_port.unwrap_or(10248),
        cert,
        tls_bootstrap: file.server_tls_bootstrap.unwrap_or(false),
        cipher_suites: file.tls_cipher_suites.clone(),
        min_version: file.tls_min_version.clone(),
        curves: file.tls_curve_preferences.clone(),
        client_ca: path(&file.authentication.x509.client_ca_file),
        anonymous: file.authentication.anonymous.enabled.unwrap_or(false),
        token_webhook: file.authentication.webhook.enabled.unwrap_or(true),
        webhook_authorization: file.authorization.mode.as_deref() != Some("AlwaysAllow"),
        cache_lifetimes: Lifetimes {
            token: period("cacheTTL", &file.authentication.webhook.cache_ttl, 120)?,
            allowed: period("cacheAuthorizedTTL", &webhook.cache_authorized_ttl, 300)?,
            denied: period("cacheUnauthorizedTTL", &webhook.cache_unauthorized_ttl, 30)?,
        },
    })
}

pub(super) fn runtime(file: &KubeletConfiguration) -> Result<RuntimeConfig, Error> {
    let socket = |field, endpoint: String| {
        let path = endpoint
            .strip_prefix("unix://")
            .or(endpoint.starts_with('/').then_some(&endpoint));
        path.map(PathBuf::from)
            .ok_or_else(|| invalid(field, format!("{endpoint:?} is not unix:///PATH")))
    };
    Ok(RuntimeConfig {
        socket: socket(
            "containerRuntimeEndpoint",
            given(&file.container_runtime_endpoint).unwrap_or(DEFAULT_ENDPOINT.into()),
        )?,
        image_socket: given(&file.image_service_endpoint)
            .map(|endpoint| socket("imageServiceEndpoint", endpoint))
            .transpose()?,
        timeout: period(
            "runtimeRequestTimeout",
            &file.runtime_request_timeout,
            limits::CRI_TIMEOUT.as_secs(),
        )?,
        cgroup_driver: match given(&file.cgroup_driver).as_deref() {
            None => None,
            Some("cgroupfs") => Some(Driver::Cgroupfs),
            Some("systemd") => Some(Driver::Systemd),
            Some(_) => return Err(invalid("cgroupDriver", "must be cgroupfs or systemd")),
        },
    })
}

pub(super) fn images(file: &KubeletConfiguration) -> Result<ImageConfig, Error> {
    let parallel = file
        .max_parallel_image_pulls
        .filter(|count| *count > 0)
        .map_or(limits::IMAGE_PULLS_MAX, usize::from);
    Ok(ImageConfig {
        ages: Ages {
            min: period("imageMinimumGCAge", &file.image_minimum_gc_age, 120)?,
            max: duration("imageMaximumGCAge", file.image_maximum_gc_age.as_deref())?,
        },
        parallel_pulls: if file.serialize_image_pulls { 1 } else { parallel },
        verification: match file.image_pull_credentials_verification_policy.as_str() {
            "NeverVerify" => PullVerification::NeverVerify,
            "" | "NeverVerifyPreloadedImages" => PullVerification::ExemptPreloaded,
            "NeverVerifyAllowlistedImages" => {
                PullVerification::ExemptListed(file.preloaded_images_verification_allowlist.clone())
            }
            "AlwaysVerify" => PullVerification::ExemptListed(Vec::new()),
            other => {
                return Err(invalid(
                    "imagePullCredentialsVerificationPolicy",
                    format!("unknown policy {other:?}"),
                ));
            }
        },
    })
}

pub(super) fn kernel(file: &KubeletConfiguration) -> Result<KernelConfig, Error> {
    Ok(KernelConfig {
        protect_defaults: file.protect_kernel_defaults,
        fail_swap_on: file.fail_swap_on,
        single_process_oom_kill: file.single_process_oom_kill,
        oom_score_adj: file.oom_score_adj.unwrap_or(-999),
        limited_swap: match given(&file.memory_swap.swap_behavior).as_deref() {
            None | Some("NoSwap") => false,
            Some("LimitedSwap") => true,
            Some(_) => {
                return Err(invalid(
                    "memorySwap.swapBehavior",
                    "must be NoSwap or LimitedSwap",
                ));
            }
        },
    })
}

pub(super) fn restart_bounds(file: &KubeletConfiguration) -> Result<Bounds, Error> {
    const FIELD: &str = "crashLoopBackOff.maxContainerRestartPeriod";
    match period(FIELD, &file.crash_loop_back_off.max_container_restart_period, 300)?
        .as_secs()
        .cast_signed()
    {
        max_s @ 1..=300 => Ok(Bounds {
            initial_s: DEFAULT_BACKOFF.initial_s.min(max_s),
            max_s,
        }),
        _ => Err(invalid(FIELD, "must be between 1s and 5m")),
    }
}
