//! The handlers of `/metrics`, `/metrics/resource`, `/metrics/cadvisor` and `/stats/summary`.

use super::{Answer, Server, json, text, with_type};
use crate::resources::cgroups::Cgroups;
use crate::resources::cgroups::usage::Usage;
use crate::resources::cri;
use crate::rules::pod;
use crate::server::stats::exposition::{self, CONTENT_TYPE, Exposition};
use crate::server::stats::{self, PodStats, contention, procfs};
use http::StatusCode;
use std::sync::Arc;

/// The kubelet's own metrics, with the gauges that are computed on request.
pub(super) async fn own(server: &Server) -> Answer {
    let (settings, pods) = (&server.inputs.settings, server.pods.list());
    let mut gauges = Exposition::default();
    gauges.volumes(&server.volumes.get(&settings.root_dir, &pods).await);
    gauges.add("kubelet_node_name", &[("node", &settings.node_name)], 1.0, None);
    let statuses = pods
        .iter()
        .filter_map(|pod| server.inputs.sender.latest(pod::uid(pod)));
    let running: Vec<usize> = statuses
        .map(|status| {
            let containers = status
                .init_container_statuses
                .into_iter()
                .chain(status.container_statuses)
                .flatten();
            containers
                .filter_map(|container| container.state?.running)
                .count()
        })
        .filter(|count| *count > 0)
        .collect();
    gauges.add("kubelet_running_pods", &[], running.len() as f64, None);
    gauges.add(
        "kubelet_running_containers",
        &[("container_state", "running")],
        running.iter().sum::<usize>() as f64,
        None,
    );
    with_type(
        StatusCode::OK,
        keelson_base::metrics::CONTENT_TYPE,
        gauges.render() + &server.inputs.metrics.render(),
    )
}

pub(super) async fn resource(server: &Server) -> Answer {
    usage(server, exposition::resource, contention::add_to_resource).await
}

pub(super) async fn cadvisor(server: &Server) -> Answer {
    usage(server, exposition::cadvisor, contention::add_to_cadvisor).await
}

async fn usage(
    server: &Server,
    format: fn(Usage, &[PodStats]) -> Exposition,
    extend: fn(&mut Exposition, &Cgroups, &[PodStats]),
) -> Answer {
    let cgroups = server.inputs.cgroups.clone();
    let pods = match stats::collect(&server.inputs.cri, &cgroups, &*server.pods).await {
        Ok(pods) => pods,
        Err(status) => return text(StatusCode::INTERNAL_SERVER_ERROR, cri::describe(&status)),
    };
    let render = move || {
        let mut out = format(procfs::node(), &pods);
        extend(&mut out, &cgroups, &pods);
        with_type(StatusCode::OK, CONTENT_TYPE, out.render())
    };
    tokio::task::spawn_blocking(render)
        .await
        .unwrap_or_else(|error| text(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))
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
    let runtime = tokio::net::UnixStream::connect(&server.inputs.config.runtime.socket).await;
    let runtime_pid = runtime
        .ok()
        .and_then(|socket| socket.peer_cred().ok()?.pid()?.try_into().ok());
    let render = move || {
        json(&server.summary.lock().document(
            &server.inputs.settings,
            &server.inputs.cgroups,
            &pods,
            &volumes,
            runtime_pid,
        ))
    };
    tokio::task::spawn_blocking(render)
        .await
        .unwrap_or_else(|error| text(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))
}
