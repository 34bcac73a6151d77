//! Mocks of ufw and of the container runtime, for a thread with its own mounts. Their state is in files, so a repeated
//! change shows like any other.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use bytes::Bytes;
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::server::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use keelson_proto::cri::v1 as pb;
use prost::Message;
use tokio::net::UnixListener;

use crate::io::{files, process};
use crate::model::layout::Layout;
use crate::render::dns_pods::IMAGE;

/// Holds ufw's rules, as `ufw show added` prints them.
pub(super) fn rules_file(layout: &Layout) -> PathBuf {
    layout.conf_dir().join("mock-ufw")
}

/// Holds the last imported archive.
pub(super) fn image_file(layout: &Layout) -> PathBuf {
    layout.conf_dir().join("mock-image")
}

pub(super) fn start(layout: &Layout) -> Result<()> {
    let (rules, image) = (rules_file(layout), image_file(layout));
    files::write_private(&rules, "")?;
    let script = r#"
        mkdir "$0"
        printf '#!/bin/sh\nif [ "$1" = show ]; then cat "%s"; else echo "ufw $*" >> "%s"; fi\n' "$2" "$2" > "$0/ufw"
        printf '#!/bin/sh\ncat > "%s"\n' "$3" > "$0/ctr"
        chmod +x "$0"/*
        mount -t overlay -o "lowerdir=$0:$1" overlay "$1"
    "#;
    let path = std::env::var_os("PATH").unwrap_or_default();
    let first = std::env::split_paths(&path).find(|dir| dir.is_absolute() && dir.is_dir());
    let (mocks, first) = (
        std::env::temp_dir().join("mocks"),
        first.context("PATH is empty")?,
    );
    process::output(
        Command::new("sh")
            .args(["-ec", script])
            .args([&mocks, &first, &rules, &image]),
    )?;
    while let Some(firewalld) = process::find("firewall-cmd") {
        process::output(Command::new("mount").args(["--bind", "/dev/null"]).arg(firewalld))?;
    }
    let socket = layout.runtime_socket();
    files::create_private_dir(socket.parent().context("the socket has no directory")?)?;
    tokio::spawn(serve_runtime(UnixListener::bind(socket)?, image));
    Ok(())
}

async fn serve_runtime(listener: UnixListener, image_file: PathBuf) {
    while let Ok((stream, _)) = listener.accept().await {
        let image_file = image_file.clone();
        let service = hyper::service::service_fn(move |request: Request<_>| {
            let message = reply(request.uri().path(), &image_file);
            let frame = [&[0], &(message.len() as u32).to_be_bytes()[..], &message].concat();
            let status = HeaderMap::from_iter([("grpc-status".parse().unwrap(), 0.into())]);
            let body = Full::new(Bytes::from(frame)).with_trailers(std::future::ready(Some(Ok(status))));
            let response = Response::builder().header("content-type", "application/grpc");
            std::future::ready(Ok::<_, Infallible>(response.body(body).unwrap()))
        });
        tokio::spawn(
            http2::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), service),
        );
    }
}

/// The runtime has the DNS image once any archive is imported. Other calls get an empty message.
fn reply(path: &str, image_file: &Path) -> Vec<u8> {
    let image = image_file.exists().then(|| pb::Image {
        repo_tags: vec![IMAGE.to_owned()],
        ..Default::default()
    });
    match path.rsplit('/').next() {
        Some("ListImages") => pb::ListImagesResponse {
            images: image.into_iter().collect(),
        }
        .encode_to_vec(),
        Some("ImageStatus") => pb::ImageStatusResponse {
            image,
            ..Default::default()
        }
        .encode_to_vec(),
        Some("ImageFsInfo") => pb::ImageFsInfoResponse {
            image_filesystems: vec![pb::FilesystemUsage {
                fs_id: Some(pb::FilesystemIdentifier {
                    mountpoint: std::env::temp_dir().display().to_string(),
                }),
                ..Default::default()
            }],
            ..Default::default()
        }
        .encode_to_vec(),
        _ => Vec::new(),
    }
}
