//! `/statusz` and `/flagz`, as plain text or as `config.k8s.io` objects.
//!
//! The caller authorizes the request as one for a non-resource path.

use std::collections::BTreeMap;

use bytes::Bytes;
use clap::CommandFactory;
use http::{HeaderMap, HeaderValue, Response, header};
use http_body_util::Full;
use jiff::Timestamp;
use keelson_machinery::{Status, time, yaml};
use serde_json::{Value, json};

use crate::settings::{FeatureGates, Gate};
use crate::version;

/// Switches `/flagz`.
pub const FLAGZ: Gate = Gate {
    name: "ComponentFlagz",
    default: true,
};
/// Switches `/statusz`.
pub const STATUSZ: Gate = Gate {
    name: "ComponentStatusz",
    default: true,
};

const WARNING: &str = "Warning: This endpoint is not meant to be machine parseable, has no formatting compatibility \
    guarantees and is for debugging purposes only.";
/// Stands for a secret, as in upstream.
const REDACTED: &str = "CLASSIFIED";
/// Flags with these endings hold a secret itself, not the path to one.
const SECRET_SUFFIXES: [&str; 4] = ["token", "password", "secret", "url-header"];

/// The two pages of one component.
#[derive(Clone, Debug)]
pub struct Pages {
    component: &'static str,
    started: Timestamp,
    flags: BTreeMap<String, String>,
    paths: &'static [&'static str],
    compiler: Option<String>,
    serves_flags: bool,
    serves_status: bool,
}

/// A rendered page.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Page {
    pub content_type: &'static str,
    pub body: String,
    /// Whether the page is in a deprecated API version.
    pub is_deprecated: bool,
}

impl From<Page> for Response<Full<Bytes>> {
    fn from(page: Page) -> Self {
        let mut response = Self::new(page.body.into());
        let content_type = HeaderValue::from_static(page.content_type);
        response.headers_mut().insert(header::CONTENT_TYPE, content_type);
        response
    }
}

impl Pages {
    /// Call it at start-up. `paths` are the component's other endpoints. Secrets in `flags` are redacted.
    pub fn new(
        component: &'static str,
        mut flags: BTreeMap<String, String>,
        paths: &'static [&'static str],
    ) -> Self {
        for (name, value) in &mut flags {
            *value = redact(name, value);
        }
        Self {
            component,
            started: Timestamp::now(),
            flags,
            paths,
            compiler: None,
            serves_flags: true,
            serves_status: true,
        }
    }

    /// Serves the pages that [`FLAGZ`] and [`STATUSZ`] enable.
    pub fn gated(self, gates: &FeatureGates) -> Self {
        self.serving(gates.enabled(FLAGZ), gates.enabled(STATUSZ))
    }

    /// Switches each page on or off.
    pub fn serving(self, flags: bool, status: bool) -> Self {
        Self {
            serves_flags: flags,
            serves_status: status,
            ..self
        }
    }

    /// Reports the compiler in the place of upstream's Go version.
    pub fn compiled_by(self, compiler: &str) -> Self {
        Self {
            compiler: Some(compiler.to_owned()),
            ..self
        }
    }

    /// The page at `path` in the form that the request accepts, or `None` for another path.
    pub fn respond(&self, path: &str, headers: &HeaderMap) -> Option<Result<Page, Status>> {
        let accept = headers.get(header::ACCEPT).and_then(|value| value.to_str().ok());
        self.render(path, accept.unwrap_or_default(), Timestamp::now())
    }

    /// Like [`Self::respond`], given the `Accept` header and the time.
    pub fn render(&self, path: &str, accept: &str, now: Timestamp) -> Option<Result<Page, Status>> {
        let (kind, (text, object)) = match path {
            "/statusz" if self.serves_status => ("Statusz", self.status(now)),
            "/flagz" if self.serves_flags => {
                let lines = self.flags.iter().map(|(name, value)| format!("{name}={value}\n"));
                ("Flagz", (lines.collect(), json!({"flags": self.flags})))
            }
            _ => return None,
        };
        let page = crate::headers::accept_clauses(accept)
            .into_iter()
            .find_map(|clause| self.encode(clause, kind, &text, &object));
        Some(page.ok_or_else(|| Status::not_acceptable("application/json, application/yaml, text/plain")))
    }

    fn status(&self, now: Timestamp) -> (String, Value) {
        let up_s = now.duration_since(self.started).as_secs().max(0);
        let binary = version::FULL.trim_start_matches('v');
        let emulation = format!("1.{}", version::MINOR);
        let mut paths = self.paths.to_vec();
        paths.extend(self.serves_flags.then_some("/flagz"));
        paths.sort_unstable();
        let mut object = json!({
            "startTime": time::format_rfc3339(self.started), "uptimeSeconds": up_s,
            "binaryVersion": binary, "emulationVersion": emulation, "paths": paths,
        });
        let mut compiler_line = String::new();
        if let Some(compiler) = &self.compiler {
            object["goVersion"] = compiler.as_str().into();
            compiler_line = format!("Go version: {compiler}\n");
        }
        let text = format!(
            "Started: {}\nUp: {} hr {:02} min {:02} sec\n{compiler_line}Binary version: {binary}\n\
             Emulation version: {emulation}\nPaths: {}\n",
            self.started.strftime("%a %b %e %H:%M:%S UTC %Y"),
            up_s / 3600,
            up_s / 60 % 60,
            up_s % 60,
            paths.join(" "),
        );
        (text, object)
    }

    /// The page in the form that one clause of `Accept` asks for. Structured forms must name group, version and kind.
    fn encode(&self, clause: &str, kind: &str, text: &str, object: &Value) -> Option<Page> {
        let mut parts = clause.split(';').map(str::trim);
        let media_type = parts.next()?;
        if matches!(media_type, "" | "*/*" | "text/*" | "text/plain") {
            return Some(Page {
                content_type: "text/plain; charset=utf-8",
                body: format!(
                    "\n{} {}\n{WARNING}\n\n{text}",
                    self.component,
                    kind.to_lowercase()
                ),
                is_deprecated: false,
            });
        }
        let parameters: BTreeMap<&str, &str> = parts.filter_map(|part| part.split_once('=')).collect();
        let version = parameters
            .get("v")
            .filter(|version| ["v1alpha1", "v1beta1"].contains(version))?;
        if (*parameters.get("g")?, *parameters.get("as")?) != ("config.k8s.io", kind) {
            return None;
        }
        let mut object = object.clone();
        object["kind"] = kind.into();
        object["apiVersion"] = format!("config.k8s.io/{version}").into();
        object["metadata"] = json!({"name": self.component});
        let (content_type, body) = match media_type {
            "application/json" => ("application/json", object.to_string()),
            "application/yaml" => ("application/yaml", yaml::to_string(&object)),
            _ => return None,
        };
        Some(Page {
            content_type,
            body,
            is_deprecated: *version == "v1alpha1",
        })
    }
}

/// Every flag of `F` with its default, or its value in `arguments`, which start with the program's name.
pub fn flag_values<F: CommandFactory>(
    arguments: impl IntoIterator<Item = std::ffi::OsString>,
) -> BTreeMap<String, String> {
    let command = F::command();
    let Ok(matches) = command.clone().try_get_matches_from(arguments) else {
        return BTreeMap::new();
    };
    let flags = command.get_arguments().filter_map(|flag| {
        let values = matches.try_get_raw(flag.get_id().as_str()).ok()?;
        let values: Vec<_> = values
            .into_iter()
            .flatten()
            .map(|v| v.to_string_lossy())
            .collect();
        Some((flag.get_long()?.to_owned(), values.join(",")))
    });
    flags.collect()
}

/// Hides the whole value of a secret flag, and the credentials in any URL.
fn redact(name: &str, value: &str) -> String {
    if !value.is_empty() && SECRET_SUFFIXES.iter().any(|suffix| name.ends_with(suffix)) {
        return REDACTED.to_owned();
    }
    let parts = value.split("://").enumerate().map(|(index, part)| {
        if index == 0 {
            return part.to_owned();
        }
        let part = match part.rsplit_once('@') {
            Some((_, rest)) => format!("{REDACTED}@{rest}"),
            None => part.to_owned(),
        };
        match part.split_once('?') {
            Some((location, _)) => format!("{location}?{REDACTED}"),
            None => part,
        }
    });
    parts.collect::<Vec<_>>().join("://")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(clap::Parser)]
    struct Flags {
        #[arg(long)]
        master: Option<String>,
        #[arg(long, default_value = "1")]
        port: String,
    }

    fn pages() -> Pages {
        let arguments = ["program", "--master=https://ann:hunter2@host"].map(Into::into);
        Pages::new("program", flag_values::<Flags>(arguments), &["/metrics"])
    }

    #[test]
    fn negotiates_text_and_objects() {
        let pages = pages();
        let now = pages.started + jiff::SignedDuration::from_secs(3725);
        let get = |path, accept| pages.render(path, accept, now).unwrap().map(|page| page.body);
        let flags = get("/flagz", "").unwrap();
        assert!(flags.starts_with("\nprogram flagz\n"), "{flags}");
        assert!(
            flags.ends_with("\nmaster=https://CLASSIFIED@host\nport=1\n"),
            "{flags}"
        );
        assert!(
            get("/statusz", "*/*")
                .unwrap()
                .contains("Up: 1 hr 02 min 05 sec\n")
        );
        let status = get(
            "/statusz",
            "application/json;v=v1beta1;g=config.k8s.io;as=Statusz",
        )
        .unwrap();
        let status: Value = serde_json::from_str(&status).unwrap();
        assert_eq!(status["metadata"]["name"], "program");
        assert_eq!(status["paths"], json!(["/flagz", "/metrics"]));
        assert_eq!(get("/statusz", "application/json").unwrap_err().code, 406);
        let ranked = "text/plain;q=0.5, application/json;v=v1beta1;g=config.k8s.io;as=Flagz";
        assert!(get("/flagz", ranked).unwrap().starts_with('{'));
    }

    #[test]
    fn gates_switch_pages_off() {
        let pages = pages().gated(&"ComponentFlagz=false".parse().unwrap());
        assert!(pages.respond("/flagz", &HeaderMap::new()).is_none());
        let status = pages.respond("/statusz", &HeaderMap::new()).unwrap().unwrap();
        assert!(status.body.ends_with("Paths: /metrics\n"), "{}", status.body);
    }

    #[test]
    fn redacts_secrets() {
        for (name, value, expected) in [
            ("manifest-url-header", "Authorization:x", "CLASSIFIED"),
            ("manifest-url-header", "", ""),
            ("manifest-url", "https://h/p?key=x", "https://h/p?CLASSIFIED"),
            (
                "servers",
                "https://a:b,c@h,https://i",
                "https://CLASSIFIED@h,https://i",
            ),
            ("token-auth-file", "/etc/a@b", "/etc/a@b"),
        ] {
            assert_eq!(redact(name, value), expected);
        }
    }
}
