//! Compiles the filters of a rule or of a backend reference.

use std::sync::Arc;

use http::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE, HOST,
};
use http::{HeaderMap, HeaderValue, StatusCode};
use percent_encoding::{AsciiSet, utf8_percent_encode};

use super::problem::Problem;
use super::spec::{self, HeaderModifier, PathModifier, Reference, UrlChange};
use crate::routing::action::{Filters, Mirror, PathChange, Redirect, Sampler};
use crate::routing::backend::Backend;
use crate::routing::cors::Cors;
use crate::routing::snippet::{HeaderChange, header_name};
use crate::routing::template::{NOT_IN_PATH, Template};

/// A replacement may have escapes of its own.
const ESCAPED: &AsciiSet = &NOT_IN_PATH.remove(b'%');

/// `service` resolves the backend of a mirror.
pub fn compile(
    specs: &[spec::Filter],
    mut service: impl FnMut(&Reference) -> Option<Arc<Backend>>,
) -> Result<Option<Arc<Filters>>, Problem> {
    let mut filters = Filters::default();
    let fixed = |host: HeaderValue| Arc::new(Template::literal(&String::from_utf8_lossy(host.as_bytes())));
    for spec in specs {
        match &*spec.r#type {
            "RequestHeaderModifier" => {
                for change in header_changes(&spec.request_header_modifier)? {
                    match change {
                        HeaderChange::Add(name, value) if name == HOST => filters.host = Some(fixed(value)),
                        change => filters.request_headers.push(change),
                    }
                }
            }
            "ResponseHeaderModifier" => {
                filters.response_headers = header_changes(&spec.response_header_modifier)?
            }
            "RequestRedirect" => filters.redirect = Some(redirect(&spec.request_redirect)?),
            "URLRewrite" => {
                let host = spec.url_rewrite.hostname.as_deref();
                filters.host = host.map(header_value).transpose()?.map(fixed).or(filters.host);
                filters.path = spec.url_rewrite.path.as_ref().map(path_change).transpose()?;
            }
            "RequestMirror" => {
                let mirror = &spec.request_mirror;
                let (numerator, denominator) = match &mirror.fraction {
                    Some(fraction) => (fraction.numerator, fraction.denominator),
                    None => (mirror.percent.unwrap_or(100), 100),
                };
                let sampler = Sampler::default();
                filters
                    .mirrors
                    .extend(service(&mirror.backend_ref).map(|service| Mirror {
                        service,
                        numerator,
                        denominator,
                        sampler,
                    }));
            }
            "CORS" => filters.cors = Some(Arc::new(cors(&spec.cors)?)),
            "ExtensionRef" => {
                let problem = Problem::unsupported("extension filter", &spec.extension_ref.kind);
                return Err(Problem {
                    reason: "InvalidKind",
                    ..problem
                });
            }
            other => return Err(Problem::unsupported("filter", other)),
        }
    }
    Ok((!specs.is_empty()).then(|| Arc::new(filters)))
}

/// The value is left out of the message, because it may be a credential.
fn header_value(text: &str) -> Result<HeaderValue, Problem> {
    HeaderValue::from_bytes(text.as_bytes())
        .map_err(|_| Problem::new("UnsupportedValue", "A header value has a control character"))
}

fn header_changes(spec: &HeaderModifier) -> Result<Vec<HeaderChange>, Problem> {
    let name = |text: &str| header_name(text).ok_or_else(|| Problem::unsupported("change of header", text));
    let mut changes = Vec::new();
    for removed in spec
        .remove
        .iter()
        .chain(spec.set.iter().map(|header| &header.name))
    {
        changes.push(HeaderChange::Remove(name(removed)?));
    }
    for list in [&spec.set, &spec.add] {
        for (index, header) in list.iter().enumerate() {
            if !list[..index]
                .iter()
                .any(|earlier| earlier.name.eq_ignore_ascii_case(&header.name))
            {
                changes.push(HeaderChange::Add(
                    name(&header.name)?,
                    header_value(&header.value)?,
                ));
            }
        }
    }
    Ok(changes)
}

fn path_change(spec: &PathModifier) -> Result<PathChange, Problem> {
    let encode = |text| utf8_percent_encode(text, ESCAPED).to_string();
    match &*spec.r#type {
        "ReplaceFullPath" => Ok(PathChange::Full(encode(&spec.replace_full_path))),
        "ReplacePrefixMatch" => Ok(PathChange::Prefix(encode(&spec.replace_prefix_match))),
        other => Err(Problem::unsupported("path modifier", other)),
    }
}

fn redirect(spec: &UrlChange) -> Result<Redirect, Problem> {
    let status = StatusCode::from_u16(spec.status_code)
        .ok()
        .filter(StatusCode::is_redirection);
    Ok(Redirect {
        status: status.ok_or_else(|| Problem::unsupported("status", &spec.status_code.to_string()))?,
        https: match spec.scheme.as_deref() {
            None => None,
            Some(scheme @ ("http" | "https")) => Some(scheme == "https"),
            Some(other) => return Err(Problem::unsupported("scheme", other)),
        },
        host: spec.hostname.clone(),
        port: spec.port,
        path: spec.path.as_ref().map(path_change).transpose()?,
    })
}

fn cors(spec: &spec::Cors) -> Result<Cors, Problem> {
    let mut headers = HeaderMap::from_iter([(ACCESS_CONTROL_MAX_AGE, spec.max_age.into())]);
    let mut exposed = spec.expose_headers.clone();
    if spec.allow_credentials {
        headers.insert(ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true"));
        exposed.retain(|name| name != "*");
    }
    for (name, list) in [
        (ACCESS_CONTROL_ALLOW_METHODS, &spec.allow_methods),
        (ACCESS_CONTROL_ALLOW_HEADERS, &spec.allow_headers),
        (ACCESS_CONTROL_EXPOSE_HEADERS, &exposed),
    ] {
        if !list.is_empty() {
            headers.insert(name, header_value(&list.join(", "))?);
        }
    }
    Ok(Cors::of_filter(&spec.allow_origins, headers))
}
