//! The kubelet against a mock of the calls that CRI-O, in its default configuration, answers differently from containerd.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue};
use http_body_util::{BodyExt, Full};
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use keelson_base::metrics::Registry;
use keelson_proto::cri::v1 as pb;
use prost::Message;
use tokio::net::UnixListener;
use tokio::sync::mpsc;
use tonic::Code;

use crate::resources::cri::Cri;
use crate::resources::images::{access::Access, intent::Intent};
use crate::resources::metrics::Metrics;
use crate::resources::runtime_events::{self, Listener, Owner, RuntimeEvent};
use crate::settings::RuntimeConfig;
use crate::settings::values::{Driver, PullVerification};

/// The response message, if any, and the status of a method.
fn answer(method: &str, (name, version): (&str, &str)) -> (Option<Vec<u8>>, Code) {
    let message = match method {
        "GetContainerEvents" => return (None, Code::Ok),
        "ListPodSandbox" | "ListContainers" => Vec::new(),
        "Version" => pb::VersionResponse {
            runtime_name: name.into(),
            runtime_version: version.into(),
            ..Default::default()
        }
        .encode_to_vec(),
        "Status" => pb::StatusResponse {
            status: Some(pb::RuntimeStatus {
                conditions: vec![pb::RuntimeCondition {
                    r#type: "NetworkReady".into(),
                    message: "no CNI configuration".into(),
                    ..Default::default()
                }],
            }),
            info: [("config".into(), r#"{"sandboxImage": "pause"}"#.into())].into(),
            ..Default::default()
        }
        .encode_to_vec(),
        "RuntimeConfig" => pb::RuntimeConfigResponse {
            linux: Some(pb::LinuxRuntimeConfiguration {
                cgroup_driver: pb::CgroupDriver::Systemd.into(),
            }),
        }
        .encode_to_vec(),
        "ContainerStatus" => pb::ContainerStatusResponse {
            status: Some(pb::ContainerStatus {
                state: pb::ContainerState::ContainerRunning.into(),
                labels: [(crate::rules::runtime::labels::POD_UID.into(), "uid".into())].into(),
                ..Default::default()
            }),
            ..Default::default()
        }
        .encode_to_vec(),
        "ImageStatus" => pb::ImageStatusResponse {
            image: Some(image("pulled")),
            ..Default::default()
        }
        .encode_to_vec(),
        "ListImages" => pb::ListImagesResponse {
            images: vec![image("pulled"), image("known"), other_image()],
        }
        .encode_to_vec(),
        _ => return (None, Code::Unimplemented),
    };
    (Some(message), Code::Ok)
}

fn image(tag: &str) -> pb::Image {
    pb::Image {
        id: tag.into(),
        repo_tags: vec![format!("registry.test/app:{tag}")],
        ..Default::default()
    }
}

fn other_image() -> pb::Image {
    pb::Image {
        id: "other".into(),
        repo_tags: vec!["registry.test/other:1".into()],
        ..Default::default()
    }
}

/// Starts the mock. Returns a client and the names of the methods that are called; for `ExecSync`, its deadline.
fn start() -> (Cri, mpsc::UnboundedReceiver<String>) {
    start_as(("cri-o", "1.32.4"))
}

fn start_as(runtime: (&'static str, &'static str)) -> (Cri, mpsc::UnboundedReceiver<String>) {
    let dir = tempfile::tempdir().unwrap();
    let config = RuntimeConfig {
        socket: dir.path().join("crio.sock"),
        image_socket: None,
        timeout: Duration::from_secs(60),
        cgroup_driver: None,
    };
    let listener = UnixListener::bind(&config.socket).unwrap();
    let (called, calls) = mpsc::unbounded_channel();
    let service = service_fn(move |request: http::Request<hyper::body::Incoming>| {
        let method = request.uri().path().rsplit('/').next().unwrap().to_owned();
        let (message, code) = answer(&method, runtime);
        let _ = called.send(match request.headers().get("grpc-timeout") {
            Some(deadline) if method == "ExecSync" => deadline.to_str().unwrap().into(),
            _ => method,
        });
        let frame = message.map(|bytes| [&[0], &(bytes.len() as u32).to_be_bytes()[..], &bytes].concat());
        let status = (
            HeaderName::from_static("grpc-status"),
            HeaderValue::from(code as i32),
        );
        let trailers = std::future::ready(Some(Ok::<_, Infallible>(HeaderMap::from_iter([status]))));
        let body = Full::new(Bytes::from(frame.unwrap_or_default())).with_trailers(trailers);
        async move {
            request.into_body().collect().await.unwrap();
            http::Response::builder()
                .header("content-type", "application/grpc")
                .body(body)
        }
    });
    tokio::spawn(async move {
        let (stream, _) = listener.accept().await.unwrap();
        drop(dir);
        http2::Builder::new(TokioExecutor::new())
            .serve_connection(TokioIo::new(stream), service)
            .await
    });
    (Cri::new(&config, Metrics::new(Registry::default())), calls)
}

struct Ignoring;

impl Listener for Ignoring {
    fn hear(&self, _: RuntimeEvent) {}

    fn owner(&self, _: &str) -> Owner {
        Owner::Unknown
    }
}

#[tokio::test]
async fn takes_the_cgroup_driver_from_runtime_config() {
    let (cri, _) = start();
    let driver = Driver::detect(&cri, Some(Driver::Cgroupfs)).await;
    assert_eq!(driver.unwrap(), Driver::Systemd);
}

#[tokio::test]
async fn notes_missing_features_and_an_unready_network() {
    let (cri, _) = start();
    cri.version().await.unwrap();
    cri.status().await.unwrap();
    assert!(cri.features().image_volumes && !cri.features().image_volume_sub_paths);
    assert_eq!(
        cri.network_problem().await.as_deref(),
        Some("no CNI configuration")
    );
}

#[tokio::test]
async fn lists_periodically_when_pod_events_are_off() {
    let (cri, mut calls) = start();
    tokio::spawn(runtime_events::follow(cri, Arc::new(Ignoring)));
    let (mut subscriptions, mut lists) = (0, 0);
    while lists < 6 {
        match calls.recv().await.unwrap().as_str() {
            "GetContainerEvents" => subscriptions += 1,
            "ListContainers" => lists += 1,
            _ => {}
        }
    }
    assert_eq!(subscriptions, 1);
}

#[tokio::test]
async fn keeps_requesting_the_status_until_an_announced_exit_shows() {
    let (cri, _) = start();
    let waiting = runtime_events::report_exit(cri, Arc::new(Ignoring), "container".into());
    tokio::time::timeout(Duration::from_secs(3), waiting)
        .await
        .unwrap_err();
}

#[tokio::test]
async fn uses_cri_events_only_from_containerd_2() {
    for (version, expected) in [("v1.7.24", "Subscribe"), ("v2.0.0", "GetContainerEvents")] {
        let (cri, mut calls) = start_as(("containerd", version));
        tokio::spawn(runtime_events::follow(cri, Arc::new(Ignoring)));
        let first = loop {
            let method = calls.recv().await.unwrap();
            if ["Subscribe", "GetContainerEvents"].contains(&method.as_str()) {
                break method;
            }
        };
        assert_eq!(first, expected, "{version}");
    }
}

#[tokio::test]
async fn exec_deadline_allows_for_a_slow_runtime_and_for_long_hooks() {
    let (cri, mut calls) = start();
    for (timeout_s, deadline) in [(1, "61000000u"), (0, "71582788M")] {
        cri.exec_sync("c", Vec::new(), timeout_s).await.unwrap_err();
        assert_eq!(calls.recv().await.unwrap(), deadline);
    }
}

#[tokio::test]
async fn sends_a_stop_with_the_longest_grace_period() {
    let (cri, _) = start();
    let answer = cri.stop_container("c", i64::MAX).await;
    assert_eq!(answer.unwrap_err().code(), Code::Unimplemented);
}

#[tokio::test]
async fn cancelled_private_pull_protects_only_its_own_image() {
    let (dir, (cri, _calls)) = (tempfile::tempdir().unwrap(), start());
    let access = Arc::new(Access::load(
        dir.path().join("pulls.json"),
        PullVerification::ExemptPreloaded,
    ));
    drop(Intent::begin(&cri, &access, "registry.test/app:pulled").unwrap());
    assert!(!access.allows(&image("preloaded"), &[]));
    wait_for_cleanup(&access).await;
    assert!(access.allows(&image("preloaded"), &[]));
    assert!(!access.allows(&image("pulled"), &[]));
}

#[tokio::test]
async fn pull_that_a_restart_interrupted_protects_only_its_own_image() {
    let (dir, (cri, _calls)) = (tempfile::tempdir().unwrap(), start());
    let load = || Access::load(dir.path().join("pulls.json"), PullVerification::ExemptPreloaded);
    for _ in 0..2 {
        load().begin_pull("registry.test/app:pulled").unwrap();
    }
    let access = Arc::new(load());
    Intent::cancel_interrupted(&cri, &access);
    assert!(!access.allows(&image("pulled"), &[]));
    wait_for_cleanup(&access).await;
    assert!(load().allows(&image("preloaded"), &[]));
    assert!(!load().allows(&image("pulled"), &[]));
}

#[tokio::test]
async fn leftover_of_an_earlier_release_protects_only_the_present_images() {
    let (dir, (cri, _calls)) = (tempfile::tempdir().unwrap(), start());
    let path = dir.path().join("pulls.json");
    let earlier = r#"{"images": {"known": ["*"]}, "pulling": {"registry.test/app": 2}, "incomplete": false}"#;
    std::fs::write(&path, earlier).unwrap();
    let load = || Access::load(path.clone(), PullVerification::ExemptPreloaded);
    let access = Arc::new(load());
    Intent::cancel_interrupted(&cri, &access);
    wait_for_cleanup(&access).await;
    let images = [
        image("pulled"),
        image("known"),
        other_image(),
        image("imported-later"),
    ];
    assert_eq!(
        images.map(|image| load().allows(&image, &[])),
        [false, true, true, true]
    );
}

/// The cleanup holds the other reference until it is done.
async fn wait_for_cleanup(access: &Arc<Access>) {
    let deadline = tokio::time::Instant::now() + Duration::from_secs(600);
    while Arc::strong_count(access) > 1 {
        assert!(
            tokio::time::Instant::now() < deadline,
            "the cleanup has not ended"
        );
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}
