//! Fixtures and assertions that the tests of several modules share.

pub(crate) mod api_server;

use std::path::{Path, PathBuf};

use http::{Request, Response};
use kube::client::Body;
pub(crate) use kubeadm_model::testing::*;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::engine::Journal;
use crate::io::files;

/// A client whose requests get the status code and the body that `answer` returns.
pub(crate) fn answering<T: ToString>(
    answer: impl Fn(Request<Body>) -> (u16, T) + Send + 'static,
) -> kube::Client {
    let service = tower::service_fn(move |request| {
        let (code, body) = answer(request);
        std::future::ready(
            Response::builder()
                .status(code)
                .body(Body::from(body.to_string().into_bytes())),
        )
    });
    kube::Client::new(service, "default")
}

/// The releases whose files the scripts in `released` have recorded, from `first` on.
pub(crate) fn releases_since(first: &str) -> &'static [&'static str] {
    const ALL: &[&str] = &["0.2.0", "0.3.0", "0.4.0", "0.5.0"];
    &ALL[ALL.iter().position(|release| *release == first).unwrap()..]
}

pub(crate) fn recorded(release: &str, name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("released")
        .join(release)
        .join(name)
}

/// Checks that no step is lost from the journals that the releases wrote for a procedure.
pub(crate) fn assert_opens_released<S: Serialize + DeserializeOwned>(name: &str) {
    for release in releases_since("0.4.0") {
        let text = files::read(&recorded(release, &format!("journal-{name}.json"))).unwrap();
        let stored: serde_json::Value = serde_json::from_str(&text).unwrap();
        let opened = Journal::<S>::deserialize(&stored).unwrap();
        assert_eq!(serde_json::to_value(opened).unwrap(), stored, "{release}");
    }
}
