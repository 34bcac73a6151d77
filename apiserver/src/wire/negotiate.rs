//! Which of our forms a client wants: encoding, and whether as Table or PartialObjectMetadata.

use http::HeaderMap;
use http::header::{ACCEPT, ACCEPT_ENCODING, CONTENT_TYPE, USER_AGENT};
use keelson_base::headers::accept_clauses;
use keelson_machinery::Status;
pub use keelson_schema::decode::Encoding;

use super::query::Query;

/// Media types in upstream's order, as its refusals list them.
pub const ACCEPTED: &str = "application/json, application/yaml, application/vnd.kubernetes.protobuf";
/// The media types of watch streams.
pub const ACCEPTED_WATCH: &str = "application/json;stream=watch, application/yaml;stream=watch, \
    application/vnd.kubernetes.protobuf;stream=watch";
/// What upstream lists when it refuses a watch of tables in YAML.
const ACCEPTED_TABLE_WATCH: &str =
    "application/json;stream=watch, application/vnd.kubernetes.protobuf;stream=watch";

fn encoding_of(media_type: &str) -> Option<Encoding> {
    match media_type {
        "application/json" | "*/*" | "application/*" => Some(Encoding::Json),
        "application/yaml" => Some(Encoding::Yaml),
        "application/vnd.kubernetes.protobuf" => Some(Encoding::Protobuf),
        _ => None,
    }
}

/// What an object is shown as.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    Whole,
    Table,
    /// `PartialObjectMetadata`, or its list.
    Metadata,
}

/// The form of an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Form {
    pub encoding: Encoding,
    pub shape: Shape,
    pub pretty: bool,
    pub gzip: bool,
}

impl Form {
    /// What a client gets that asked for nothing.
    pub const PLAIN: Self = Self {
        encoding: Encoding::Json,
        shape: Shape::Whole,
        pretty: false,
        gzip: false,
    };

    /// The form asked for by the headers.
    ///
    /// # Errors
    /// 406 where no accepted media type is ours.
    pub fn negotiate(headers: &HeaderMap, query: &Query, watch: bool) -> Result<Self, Status> {
        Self::negotiate_of(headers, query, watch, |_, _| true)
    }

    /// The form of what is never a Table nor mere metadata: reviews, whatever is answered and not stored.
    ///
    /// # Errors
    /// 406 where no accepted media type is ours.
    pub fn negotiate_whole(headers: &HeaderMap, query: &Query) -> Result<Self, Status> {
        Self::negotiate_of(headers, query, false, |_, shape| shape == Shape::Whole)
    }

    /// The form of custom resources, of which only the metadata have a protobuf form.
    ///
    /// # Errors
    /// 406 where no accepted media type is ours.
    pub fn negotiate_custom(headers: &HeaderMap, query: &Query, watch: bool) -> Result<Self, Status> {
        Self::negotiate_of(headers, query, watch, |encoding, shape| {
            encoding != Encoding::Protobuf || shape == Shape::Metadata
        })
    }

    /// Whether the `Accept` clause that chose this form has `drop=metadata.managedFields`. Only JSON objects and their
    /// metadata can be sent that way.
    pub(crate) fn drops_managed_fields(self, headers: &HeaderMap, watch: bool) -> bool {
        if self.encoding != Encoding::Json || self.shape == Shape::Table {
            return false;
        }
        self.has_parameter(headers, watch, "drop=metadata.managedFields")
    }

    /// Whether the `Accept` clause that chose this form asks for a table or metadata in `meta.k8s.io/v1beta1`.
    pub(crate) fn is_beta(self, headers: &HeaderMap, watch: bool) -> bool {
        self.shape != Shape::Whole && self.has_parameter(headers, watch, "v=v1beta1")
    }

    fn has_parameter(self, headers: &HeaderMap, watch: bool, wanted: &str) -> bool {
        let accept = accept(headers);
        let is_chosen = |clause: &&str| accepted(clause, watch) == Some((self.encoding, self.shape));
        let chosen = accept_clauses(&accept)
            .into_iter()
            .find(is_chosen)
            .unwrap_or_default();
        chosen.split(';').any(|parameter| parameter.trim() == wanted)
    }

    fn negotiate_of(
        headers: &HeaderMap,
        query: &Query,
        watch: bool,
        has: impl Fn(Encoding, Shape) -> bool,
    ) -> Result<Self, Status> {
        let accept = accept(headers);
        let (encoding, shape) = if accept.trim().is_empty() {
            (Encoding::Json, Shape::Whole)
        } else {
            accept_clauses(&accept)
                .into_iter()
                .filter_map(|clause| accepted(clause, watch))
                .find(|(encoding, shape)| has(*encoding, *shape))
                .ok_or_else(|| Status::not_acceptable(ACCEPTED))?
        };
        if watch && (encoding, shape) == (Encoding::Yaml, Shape::Table) {
            return Err(Status::not_acceptable(ACCEPTED_TABLE_WATCH));
        }
        Ok(Self {
            encoding,
            shape,
            pretty: wants_pretty(headers, query),
            gzip: takes_gzip(headers),
        })
    }
}

/// The first of these media types that the client takes, in its order of preference; any will do for one that names none.
pub fn media_type<'a>(headers: &HeaderMap, ours: &[&'a str]) -> Option<&'a str> {
    let accept = accept(headers);
    if accept.trim().is_empty() {
        return ours.first().copied();
    }
    accept_clauses(&accept).into_iter().find_map(|clause| {
        let wanted = clause.split(';').next().unwrap_or_default().trim();
        let takes = |one: &str| match wanted.split_once('/') {
            Some((kind, "*")) => kind == "*" || one.split('/').next() == Some(kind),
            _ => one.eq_ignore_ascii_case(wanted),
        };
        ours.iter().copied().find(|one| takes(one))
    })
}

/// The Accept headers as one.
fn accept(headers: &HeaderMap) -> String {
    let values = headers.get_all(ACCEPT).into_iter();
    let values: Vec<&str> = values.filter_map(|value| value.to_str().ok()).collect();
    values.join(",")
}

fn accepted(clause: &str, watch: bool) -> Option<(Encoding, Shape)> {
    let mut parts = clause.split(';').map(str::trim);
    let encoding = encoding_of(&parts.next()?.to_ascii_lowercase())?;
    let (mut kind, mut version, mut group, mut stream) = ("", "", "", "");
    for parameter in parts {
        match parameter.split_once('=') {
            Some(("as", value)) => kind = value,
            Some(("v", value)) => version = value,
            Some(("g", value)) => group = value,
            Some(("stream", value)) => stream = value,
            _ => {}
        }
    }
    // As upstream, a request that is no watch may name the stream too.
    if !matches!(stream, "" | "watch") {
        return None;
    }
    let shape = match kind {
        "" if group.is_empty() && version.is_empty() => Shape::Whole,
        _ if group != "meta.k8s.io" || !matches!(version, "v1" | "v1beta1") => return None,
        "Table" if encoding != Encoding::Protobuf => Shape::Table,
        "PartialObjectMetadata" => Shape::Metadata,
        "PartialObjectMetadataList" if !watch => Shape::Metadata,
        _ => return None,
    };
    Some((encoding, shape))
}

fn wants_pretty(headers: &HeaderMap, query: &Query) -> bool {
    match query.get("pretty") {
        Some(asked) => !matches!(asked, "false" | "0"),
        None => {
            let agent = headers.get(USER_AGENT).and_then(|value| value.to_str().ok());
            let agent = agent.unwrap_or_default();
            ["curl", "Wget", "Mozilla/5.0"]
                .iter()
                .any(|prefix| agent.starts_with(prefix))
        }
    }
}

fn takes_gzip(headers: &HeaderMap) -> bool {
    headers
        .get_all(ACCEPT_ENCODING)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .any(|coding| coding.split(';').next().is_some_and(|name| name.trim() == "gzip"))
}

/// The encoding of a request's body; JSON where none is named.
///
/// # Errors
/// 415 for anything else.
pub fn body_encoding(headers: &HeaderMap) -> Result<Encoding, Status> {
    let Some(value) = headers.get(CONTENT_TYPE) else {
        return Ok(Encoding::Json);
    };
    let media_type = value
        .to_str()
        .unwrap_or_default()
        .split(';')
        .next()
        .unwrap_or_default()
        .trim();
    match encoding_of(&media_type.to_ascii_lowercase()) {
        Some(encoding) if !media_type.contains('*') => Ok(encoding),
        _ if media_type.is_empty() => Ok(Encoding::Json),
        _ => Err(Status::unsupported_media_type(ACCEPTED)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn form(accept: &str, watch: bool) -> Option<(Encoding, Shape)> {
        let mut headers = HeaderMap::new();
        headers.insert(ACCEPT, accept.parse().unwrap());
        Form::negotiate(&headers, &Query::default(), watch)
            .ok()
            .map(|form| (form.encoding, form.shape))
    }

    #[test]
    fn clients_get_the_first_form_we_have() {
        use Encoding::{Json, Protobuf, Yaml};
        for (accept, watch, want) in [
            ("application/json", false, Some((Json, Shape::Whole))),
            ("*/*", false, Some((Json, Shape::Whole))),
            ("application/json;stream=watch", false, Some((Json, Shape::Whole))),
            ("application/json;stream=other", true, None),
            (
                "application/json;as=Table;v=v1;g=meta.k8s.io,application/json;as=Table;v=v1beta1;g=meta.k8s.io,application/json",
                false,
                Some((Json, Shape::Table)),
            ),
            (
                "application/vnd.kubernetes.protobuf, */*",
                false,
                Some((Protobuf, Shape::Whole)),
            ),
            (
                "application/vnd.kubernetes.protobuf;stream=watch",
                true,
                Some((Protobuf, Shape::Whole)),
            ),
            (
                "application/vnd.kubernetes.protobuf;as=PartialObjectMetadata;g=meta.k8s.io;v=v1,application/json",
                true,
                Some((Protobuf, Shape::Metadata)),
            ),
            (
                "application/cbor,application/yaml;q=0.5",
                false,
                Some((Yaml, Shape::Whole)),
            ),
            (
                "application/yaml;q=0.5,application/json;q=0.9",
                false,
                Some((Json, Shape::Whole)),
            ),
            ("application/json;g=meta.k8s.io;v=v1", false, None),
            ("application/yaml;as=Table;g=meta.k8s.io;v=v1", true, None),
            ("application/cbor", false, None),
            ("text/html", false, None),
            ("application/json;as=Nothing;v=v1;g=meta.k8s.io", false, None),
        ] {
            assert_eq!(form(accept, watch), want, "{accept}");
        }
    }

    #[test]
    fn drop_applies_only_in_the_chosen_json_clause() {
        for (accept, expected) in [
            ("application/json;@", true),
            ("text/html, application/json; @, application/json", true),
            (
                "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1;@",
                true,
            ),
            ("", false),
            ("application/json,application/json;@", false),
            ("application/json;@;q=0.5,application/json", false),
            ("application/json;as=Nothing;@,application/json", false),
            ("application/json;as=Table;g=meta.k8s.io;v=v1;@", false),
            ("application/json;drop=spec", false),
            ("application/yaml;@", false),
            ("application/vnd.kubernetes.protobuf;@", false),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(
                ACCEPT,
                accept
                    .replace('@', "drop=metadata.managedFields")
                    .parse()
                    .unwrap(),
            );
            let form = Form::negotiate(&headers, &Query::default(), false).unwrap();
            assert_eq!(form.drops_managed_fields(&headers, false), expected, "{accept}");
        }
    }

    #[test]
    fn documents_come_as_the_first_media_type_we_have() {
        for (accept, want) in [
            ("", Some("application/json")),
            ("*/*", Some("application/json")),
            ("application/*", Some("application/json")),
            ("application/spec@v1", Some("application/spec@v1")),
            (
                "application/spec@v1, application/json;q=0.9",
                Some("application/spec@v1"),
            ),
            ("application/other,Application/JSON", Some("application/json")),
            ("application/other", None),
            ("text/*", None),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(ACCEPT, accept.parse().unwrap());
            let ours = ["application/json", "application/spec@v1"];
            assert_eq!(media_type(&headers, &ours), want, "{accept}");
        }
    }

    #[test]
    fn refused_watch_lists_the_plain_media_types() {
        let mut headers = HeaderMap::new();
        headers.insert(ACCEPT, "text/html".parse().unwrap());
        let refused = Form::negotiate(&headers, &Query::default(), true).unwrap_err();
        assert!(refused.message.ends_with(ACCEPTED), "{refused}");
    }
}
