//! The handlers of `/metrics`, `/metrics/resource`, `/metrics/cadvisor` and `/stats/summary`.

use super::{Answer, Server, json, text, with_type};
use crate::loops::eviction::node::Directories;
use crate::resources::cgroups::Cgroups;
use crate::resources::cgroups::usage::Usage;
use crate::resources::cri;
use crate::rules::pod;
use crate::rules::units::stand_in::StandIn;
use crate::server::stats::exposition::{self, CONTENT_TYPE, Exposition};
use crate::server::stats::{self, PodStats, contention, details, gauges, procfs};
use http::{HeaderMap, StatusCode};
use http_body_util::BodyExt;
use std::collections::HashSet;
use std::sync::Arc;

/// The kubelet's own metrics, with the gauges that are computed on request.
pub(super) async fn own(server: &Server, headers: HeaderMap) -> Answer {
    let (settings, pods) = (&server.inputs.settings, server.pods.list());
    let mut gauges = Exposition::with_samples();
    gauges.volumes(&server.volumes.get(&settings.root_dir, &pods).await);
    gauges.add("kubelet_node_name", &[("node", &settings.node_name)], 1.0, None);
    let version = if server.inputs.cgroups.is_v2() { 2.0 } else { 1.0 };
    gauges.add("kubelet_cgroup_version", &[], version, None);
    let staying = HashSet::<String>::from_iter(server.pods.staying().iter().map(|pod| pod::uid(pod).into()));
    let (removed, runtime_only) = (server.pods.removed(), server.pods.runtime_only());
    let managed = pods.into_iter().map(|pod| gauges::Managed {
        status: server.inputs.sender.latest(pod::uid(&pod)).unwrap_or_default(),
        is_terminating: !staying.contains(pod::uid(&pod)),
        is_desired: !removed.contains(pod::uid(&pod)),
        pod,
    });
    let managed = Vec::from_iter(managed);
    let (settings, metrics) = (settings.clone(), server.inputs.metrics.clone());
    let render = move || {
        gauges::add_pods(&mut gauges, &managed, runtime_only);
        gauges::add_logs(&mut gauges, &managed, &settings.pod_logs_dir);
        gauges::add_process(&mut gauges);
        gauges::add_claims(&mut gauges, &settings.root_dir);
        if let Some(answer) = metrics.registry().respond_in_protobuf(&headers, gauges.samples()) {
            return answer.map(|body| body.map_err(|never| match never {}).boxed());
        }
        with_type(
            StatusCode::OK,
            keelson_base::metrics::CONTENT_TYPE,
            gauges.render_open_metrics() + &metrics.render(),
        )
    };
    tokio::task::spawn_blocking(render)
        .await
        .unwrap_or_else(|error| text(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))
}

pub(super) fn probes(server: &Server) -> Answer {
    let mut own = Exposition::default();
    if let Some((started, _)) = procfs::process(std::process::id()) {
        own.add(
            "process_start_time_seconds",
            &[],
            started.as_second() as f64,
            None,
        );
    }
    let body = own.render() + &server.inputs.metrics.render_probes();
    with_type(StatusCode::OK, keelson_base::metrics::CONTENT_TYPE, body)
}

pub(super) async fn resource(server: &Server) -> Answer {
    let units = server.inputs.stand_ins.borrow().clone();
    usage(server, units, exposition::resource, contention::add_to_resource).await
}

pub(super) async fn cadvisor(server: &Server) -> Answer {
    usage(server, Vec::new(), exposition::cadvisor, |out, cgroups, pods| {
        contention::add_to_cadvisor(out, cgroups, pods);
        details::add_to_cadvisor(out, cgroups, pods);
    })
    .await
}

async fn usage(
    server: &Server,
    units: Vec<Arc<StandIn>>,
    format: fn(Usage, &[PodStats]) -> Exposition,
    extend: fn(&mut Exposition, &Cgroups, &[PodStats]),
) -> Answer {
    let cgroups = server.inputs.cgroups.clone();
    let mut pods = match stats::collect(&server.inputs.cri, &cgroups, &*server.pods).await {
        Ok(pods) => pods,
        Err(status) => return text(StatusCode::INTERNAL_SERVER_ERROR, cri::describe(&status)),
    };
    let render = move || {
        let real = pods.len();
        pods.extend(units.iter().filter_map(|one| stats::of_unit(&cgroups, one)));
        let mut out = format(procfs::node(), &pods);
        extend(&mut out, &cgroups, &pods[..real]);
        with_type(StatusCode::OK, CONTENT_TYPE, out.render())
    };
    tokio::task::spawn_blocking(render)
        .await
        .unwrap_or_else(|error| text(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))
}

/// Asks the runtime for its directories until it has answered once.
async fn directories(server: &Server) -> Directories {
    let assumed = || Directories::assumed(&server.inputs.settings);
    let located = server.directories.get_or_try_init(|| async {
        let mut directories = assumed();
        directories
            .locate_layers(&server.inputs.cri)
            .await
            .map(|()| directories)
    });
    located.await.map_or_else(|_| assumed(), Directories::clone)
}

pub(super) async fn summary(server: Arc<Server>) -> Answer {
    let pods = match stats::collect(&server.inputs.cri, &server.inputs.cgroups, &*server.pods).await {
        Ok(pods) => pods,
        Err(status) => return text(StatusCode::INTERNAL_SERVER_ERROR, cri::describe(&status)),
    };
    let volumes = server
        .volumes
        .get(&server.inputs.settings.root_dir, &server.pods.list())
        .await;
    let directories = directories(&server).await;
    let runtime = tokio::net::UnixStream::connect(&server.inputs.config.runtime.socket).await;
    let runtime_pid = runtime
        .ok()
        .and_then(|socket| socket.peer_cred().ok()?.pid()?.try_into().ok());
    let render = move || {
        json(&server.summary.lock().document(
            &server.inputs.settings,
            &server.inputs.cgroups,
            &directories,
            &pods,
            &volumes,
            runtime_pid,
        ))
    };
    tokio::task::spawn_blocking(render)
        .await
        .unwrap_or_else(|error| text(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))
}
