//! Follows the health that a DRA driver reports for its devices.

use crate::settings::limits;
use k8s_openapi::api::core::v1::ResourceHealth;
use keelson_proto::drahealth::dra_resource_health_client::DraResourceHealthClient;
use keelson_proto::drahealth::{DeviceHealth, HealthStatus, NodeWatchResourcesRequest};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::transport::Channel;
use tonic::{Code, Status};
use tower::util::MapRequest;

pub(super) const V1: &str = "v1.DRAResourceHealth";
const V1ALPHA1: &str = "v1alpha1.DRAResourceHealth";
const RETRY: Duration = Duration::from_secs(5);
/// How long a report holds unless the driver says otherwise, and at most.
const LIFETIME: Duration = Duration::from_secs(30);
const LIFETIME_MAX: Duration = Duration::from_secs(365 * 24 * 3600);
/// The API's limit.
const MESSAGE_BYTES_MAX: usize = 1024;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Report {
    /// `None` if it is unknown.
    pub is_healthy: Option<bool>,
    pub message: Option<String>,
}

/// A pool's name and a device's.
type Device = (String, String);
/// The name and the reports of each driver, by registration.
pub(crate) type Drivers = BTreeMap<u64, (String, BTreeMap<Device, Report>)>;

/// One driver's reports, each with its expiry. Pure.
#[derive(Default)]
struct Reports(BTreeMap<Device, (Report, Instant)>);

impl Reports {
    fn update(&mut self, device: DeviceHealth, now: Instant) {
        let is_healthy = match device.health() {
            HealthStatus::Healthy => Some(true),
            HealthStatus::Unhealthy => Some(false),
            HealthStatus::Unknown => None,
        };
        let seconds = u64::try_from(device.health_check_timeout_seconds)
            .ok()
            .filter(|seconds| *seconds > 0);
        let lifetime = seconds.map_or(LIFETIME, Duration::from_secs).min(LIFETIME_MAX);
        let mut message = device.message;
        if message.len() > MESSAGE_BYTES_MAX {
            let end = (0..=MESSAGE_BYTES_MAX - 3).rfind(|end| message.is_char_boundary(*end));
            message.replace_range(end.unwrap_or(0).., "...");
        }
        let id = device.device.unwrap_or_default();
        let key = (id.pool_name, id.device_name);
        if self.0.len() < limits::DEVICE_REPORTS_MAX || self.0.contains_key(&key) {
            let message = Some(message).filter(|message| !message.is_empty());
            self.0
                .insert(key, (Report { is_healthy, message }, now + lifetime));
        }
    }

    /// Drops the reports that are too old, and returns when the next one will be.
    fn expire(&mut self, now: Instant) -> Instant {
        self.0.retain(|_, (_, until)| *until > now);
        self.0
            .values()
            .map(|(_, until)| *until)
            .min()
            .unwrap_or(now + LIFETIME_MAX)
    }
}

/// One registration's place in `Drivers`, which it leaves when it is dropped.
pub(super) struct Follower {
    pub registration: u64,
    pub name: String,
    pub drivers: watch::Sender<Drivers>,
}

impl Follower {
    /// Ends if the driver has no health service. Early drivers have v1alpha1 without announcing it.
    pub(super) async fn run(self, channel: Channel, has_v1: bool) {
        let service = if has_v1 { V1 } else { V1ALPHA1 };
        loop {
            let result = self.watch(channel.clone(), service).await;
            self.clear();
            match result {
                Err(status) if status.code() == Code::Unimplemented => return,
                Err(status) => tracing::debug!(
                    driver = self.name,
                    error = status.message(),
                    "device health stream failed"
                ),
                Ok(()) => {}
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    async fn watch(&self, channel: Channel, service: &'static str) -> Result<(), Status> {
        let rename = move |request| super::connection::rename_service(request, V1, service);
        let mut client = DraResourceHealthClient::new(MapRequest::new(channel, rename));
        let mut lists = client
            .node_watch_resources(NodeWatchResourcesRequest {})
            .await?
            .into_inner();
        let mut reports = Reports::default();
        loop {
            let next_expiry = reports.expire(Instant::now());
            self.publish(&reports);
            if let Ok(list) = tokio::time::timeout_at(next_expiry, lists.message()).await {
                let Some(list) = list? else { return Ok(()) };
                list.devices
                    .into_iter()
                    .for_each(|device| reports.update(device, Instant::now()));
            }
        }
    }

    fn publish(&self, reports: &Reports) {
        let current = reports
            .0
            .iter()
            .map(|(device, (report, _))| (device.clone(), report.clone()));
        let entry = (self.name.clone(), current.collect());
        self.drivers.send_if_modified(|all| {
            all.insert(self.registration, entry).as_ref() != all.get(&self.registration)
        });
    }

    fn clear(&self) {
        self.drivers
            .send_if_modified(|all| all.remove(&self.registration).is_some());
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        self.clear();
    }
}

/// What the newest instance of a driver that knows the device says.
pub(super) fn find(drivers: &Drivers, driver: &str, pool: &str, device: &str) -> Report {
    let key = (pool.to_owned(), device.to_owned());
    let mut own = drivers.values().rev().filter(|(name, _)| name == driver);
    own.find_map(|(_, reports)| reports.get(&key).cloned())
        .unwrap_or_default()
}

impl Report {
    pub(super) fn render(self, resource_id: String) -> ResourceHealth {
        let health = match self.is_healthy {
            Some(true) => "Healthy",
            Some(false) => "Unhealthy",
            None => "Unknown",
        };
        ResourceHealth {
            health: Some(health.into()),
            message: self.message,
            resource_id,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_expires_and_its_message_is_cut() {
        for (timeout_s, lifetime) in [
            (0, LIFETIME),
            (-1, LIFETIME),
            (5, RETRY),
            (i64::MAX, LIFETIME_MAX),
        ] {
            let (mut reports, now) = (Reports::default(), Instant::now());
            let device = DeviceHealth {
                health_check_timeout_seconds: timeout_s,
                message: "é".repeat(600),
                ..DeviceHealth::default()
            };
            reports.update(device, now);
            assert_eq!(reports.expire(now), now + lifetime);
            let (report, _) = reports.0.values().next().unwrap();
            assert_eq!(report.message, Some("é".repeat(510) + "..."));
            reports.expire(now + lifetime);
            assert!(reports.0.is_empty());
        }
    }

    #[tokio::test]
    async fn asks_in_the_drivers_version_and_gives_up_without_the_service() {
        use hyper_util::rt::{TokioExecutor, TokioIo};
        for (has_v1, service) in [(true, V1), (false, V1ALPHA1)] {
            let directory = tempfile::tempdir().unwrap();
            let endpoint = directory.path().join("dra.sock");
            let listener = tokio::net::UnixListener::bind(&endpoint).unwrap();
            let (sender, paths) = std::sync::mpsc::channel();
            tokio::spawn(async move {
                let refuse = hyper::service::service_fn(move |request: http::Request<_>| {
                    sender.send(request.uri().path().to_owned()).unwrap();
                    std::future::ready(http::Result::Ok(
                        Status::unimplemented("").into_http::<tonic::body::Body>(),
                    ))
                });
                let stream = TokioIo::new(listener.accept().await.unwrap().0);
                hyper::server::conn::http2::Builder::new(TokioExecutor::new())
                    .serve_connection(stream, refuse)
                    .await
            });
            let follower = Follower {
                registration: 1,
                name: "d".into(),
                drivers: Default::default(),
            };
            follower
                .run(crate::system::socket::channel(endpoint), has_v1)
                .await;
            assert_eq!(
                Vec::from_iter(paths.try_iter()),
                [format!("/{service}/NodeWatchResources")]
            );
        }
    }
}
