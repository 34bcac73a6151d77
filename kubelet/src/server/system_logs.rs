//! `/logs/`: the files below the node's `/var/log`. Symbolic links that lead elsewhere are not followed.

use super::{Answer, streams, text, with_type};
use futures::TryStreamExt;
use http::{HeaderValue, StatusCode, header};
use http_body_util::{BodyExt, StreamBody};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// Serves `encoded`, the rest of the URL's path.
pub(super) fn serve(root: &Path, encoded: &str) -> Answer {
    serve_decoded(root, &streams::decode(&encoded.replace('+', "%2B")))
}

pub(super) fn serve_decoded(root: &Path, relative: &str) -> Answer {
    read(root, relative).unwrap_or_else(|_| text(StatusCode::NOT_FOUND, "404 page not found\n"))
}

/// A handle that cannot be read, but tells what the path leads to.
pub(super) fn locate(root: &Path, relative: &str) -> io::Result<fs::File> {
    let root = root.canonicalize()?;
    // The links in /var/log/containers are absolute, so they are resolved before the confined lookup.
    let real = root.join(relative.trim_start_matches('/')).canonicalize()?;
    crate::resources::volumes::beneath::locate(
        &root,
        &Path::new(".").join(real.strip_prefix(&root).map_err(io::Error::other)?),
    )
}

fn path_of(handle: &fs::File) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}", handle.as_raw_fd()))
}

/// `None` for anything but a regular file.
pub(super) fn open(root: &Path, relative: &str) -> io::Result<Option<tokio::fs::File>> {
    let handle = locate(root, relative)?;
    let opened = handle
        .metadata()?
        .is_file()
        .then(|| fs::File::open(path_of(&handle)));
    Ok(opened.transpose()?.map(tokio::fs::File::from_std))
}

fn read(root: &Path, relative: &str) -> io::Result<Answer> {
    if let Some(file) = open(root, relative)? {
        return Ok(stream(file));
    }
    let directory = locate(root, relative)?;
    Ok(with_type(
        StatusCode::OK,
        "text/html; charset=utf-8",
        listing(&path_of(&directory))?,
    ))
}

pub(super) fn stream(source: impl tokio::io::AsyncRead + Send + Sync + 'static) -> Answer {
    let chunks = tokio_util::io::ReaderStream::new(source);
    let mut answer = Answer::new(StreamBody::new(chunks.map_ok(hyper::body::Frame::data)).boxed());
    answer.headers_mut().insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("text/plain; charset=utf-8"),
    );
    answer
}

fn listing(directory: &Path) -> io::Result<String> {
    let mut links = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let name: String =
            url::form_urlencoded::byte_serialize(entry.file_name().as_encoded_bytes()).collect();
        let name = name.replace('+', "%20") + if entry.file_type()?.is_dir() { "/" } else { "" };
        links.push(format!("<a href=\"{name}\">{name}</a>\n"));
    }
    links.sort();
    Ok(format!("<!doctype html>\n<pre>\n{}</pre>\n", links.concat()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn serves_only_files_below_the_log_directory() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().join("log");
        fs::create_dir(&root).unwrap();
        for (link, target) in [
            ("inside", root.join("a b")),
            ("outside", dir.path().join("other")),
        ] {
            fs::write(&target, "content").unwrap();
            std::os::unix::fs::symlink(target, root.join(link)).unwrap();
        }
        for (path, expected) in [
            ("", "href=\"a%20b\""),
            ("a%20b", "content"),
            ("inside", "content"),
            ("outside", "404"),
            ("%2e%2e/other", "404"),
        ] {
            let body = serve(&root, path).into_body().collect().await.unwrap().to_bytes();
            assert!(String::from_utf8_lossy(&body).contains(expected), "{path}");
        }
    }
}
