//! The API server's `/statusz` and `/flagz`.

use http::StatusCode;
use keelson_base::zpages::Pages;
use keelson_machinery::Status;

use crate::options::{Features, Options};
use crate::request::context::Context;
use crate::wire::body::{self, Body, Response};

const PATHS: &[&str] = &["/healthz", "/livez", "/metrics", "/readyz", "/version"];

pub struct ZPages(Pages);

impl ZPages {
    pub fn new(options: &Options, features: Features) -> Self {
        let version = crate::build_info::version();
        let pages = Pages::new("kube-apiserver", options.given.values(), PATHS)
            .serving(features.flagz, features.statusz)
            .compiled_by(version["goVersion"].as_str().unwrap_or_default());
        Self(pages)
    }

    /// `None` for other paths.
    pub fn serve(&self, context: &Context) -> Option<Result<Response, Status>> {
        let path = context.info.path.as_str();
        if !matches!(path, "/statusz" | "/flagz") {
            return None;
        }
        let page = self.0.render(path, context.header("accept"), context.now)?;
        Some(page.map(|page| body::response(StatusCode::OK, page.content_type, Body::whole(page.body))))
    }
}
