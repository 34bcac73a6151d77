//! The API server's `/statusz` and `/flagz`.

use http::{HeaderValue, StatusCode, header};
use keelson_base::zpages::{Page, Pages};
use keelson_machinery::Status;

use crate::options::{Features, Options};
use crate::request::context::Context;
use crate::wire::body::{self, Body, Response};

const PATHS: &[&str] = &[
    "/healthz", "/livez", "/metrics", "/readyz", "/statusz", "/version",
];

pub struct ZPages(Pages);

impl ZPages {
    pub fn new(options: &Options, features: Features) -> Self {
        let version = crate::build_info::version();
        let pages = Pages::new("apiserver", options.given.values(), PATHS)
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
        Some(page.map(|page| respond(path.trim_start_matches('/'), page)))
    }
}

fn respond(name: &str, page: Page) -> Response {
    let mut response = body::response(StatusCode::OK, page.content_type, Body::whole(page.body));
    let text = format!("This version of the {name} endpoint is deprecated. Please use a newer version.");
    if page.is_deprecated
        && let Ok(warning) = HeaderValue::try_from(format!("299 - {text:?}"))
    {
        response.headers_mut().append(header::WARNING, warning);
    }
    response
}
