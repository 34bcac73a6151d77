//! `/statusz` and `/flagz`, as plain text or as `config.k8s.io` objects.

use std::collections::BTreeMap;

use http::StatusCode;
use jiff::Timestamp;
use keelson_base::version::FULL;
use keelson_machinery::{Status, Value, time, yaml};
use serde_json::json;

use crate::build_info::{MAJOR, MINOR};
use crate::options::{Features, Options};
use crate::request::context::Context;
use crate::wire::body::{self, Body, Response};

const WARNING: &str = "Warning: This endpoint is not meant to be machine parseable, has no formatting compatibility \
    guarantees and is for debugging purposes only.";
const PATHS: [&str; 6] = ["/flagz", "/healthz", "/livez", "/metrics", "/readyz", "/version"];

pub struct ZPages {
    started: Timestamp,
    flags: BTreeMap<String, String>,
    features: Features,
}

impl ZPages {
    pub fn new(options: &Options, features: Features) -> Self {
        Self {
            started: Timestamp::now(),
            flags: options.given.values(),
            features,
        }
    }

    /// `None` for other paths.
    pub fn serve(&self, context: &Context) -> Option<Result<Response, Status>> {
        let (kind, (text, object)) = match context.info.path.as_str() {
            "/statusz" if self.features.statusz => ("Statusz", self.status(context.now)),
            "/flagz" if self.features.flagz => {
                let lines = self.flags.iter().map(|(name, value)| format!("{name}={value}\n"));
                ("Flagz", (lines.collect(), json!({"flags": self.flags})))
            }
            _ => return None,
        };
        let mut accepted = context.header("accept").split(',');
        let response = accepted.find_map(|clause| render(clause, kind, &text, object.clone()));
        Some(response.ok_or_else(|| Status::not_acceptable("application/json, application/yaml, text/plain")))
    }

    fn status(&self, now: Timestamp) -> (String, Value) {
        let up_s = now.duration_since(self.started).as_secs().max(0);
        let (binary, emulation) = (FULL.trim_start_matches('v'), format!("{MAJOR}.{MINOR}"));
        let paths: Vec<&str> = PATHS
            .into_iter()
            .filter(|path| self.features.flagz || *path != "/flagz")
            .collect();
        let compiler = &crate::build_info::version()["goVersion"];
        let text = format!(
            "Started: {}\nUp: {} hr {:02} min {:02} sec\nGo version: {}\nBinary version: {binary}\n\
             Emulation version: {emulation}\nPaths: {}\n",
            self.started.strftime("%a %b %e %H:%M:%S UTC %Y"),
            up_s / 3600,
            up_s / 60 % 60,
            up_s % 60,
            compiler.as_str().unwrap_or_default(),
            paths.join(" "),
        );
        let object = json!({
            "startTime": time::format_rfc3339(self.started), "uptimeSeconds": up_s, "goVersion": compiler,
            "binaryVersion": binary, "emulationVersion": emulation, "paths": paths,
        });
        (text, object)
    }
}

/// The page in the form that one clause of `Accept` asks for. Structured forms must name group, version and kind.
fn render(clause: &str, kind: &str, text: &str, mut object: Value) -> Option<Response> {
    let mut parts = clause.split(';').map(str::trim);
    let media_type = parts.next()?;
    if matches!(media_type, "" | "*/*" | "text/*" | "text/plain") {
        let page = format!("\nkube-apiserver {}\n{WARNING}\n\n{text}", kind.to_lowercase());
        return Some(body::response(
            StatusCode::OK,
            "text/plain; charset=utf-8",
            Body::whole(page),
        ));
    }
    let parameters: BTreeMap<&str, &str> = parts.filter_map(|part| part.split_once('=')).collect();
    let version = parameters
        .get("v")
        .filter(|version| ["v1alpha1", "v1beta1"].contains(version))?;
    if (*parameters.get("g")?, *parameters.get("as")?) != ("config.k8s.io", kind) {
        return None;
    }
    object["kind"] = kind.into();
    object["apiVersion"] = format!("config.k8s.io/{version}").into();
    object["metadata"] = json!({"name": "kube-apiserver"});
    let (content_type, content) = match media_type {
        "application/json" => ("application/json", object.to_string()),
        "application/yaml" => ("application/yaml", yaml::to_string(&object)),
        _ => return None,
    };
    Some(body::response(StatusCode::OK, content_type, Body::whole(content)))
}
