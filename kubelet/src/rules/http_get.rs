//! The request of an `httpGet` probe or hook, as upstream's client sends it. Pure.

use k8s_openapi::api::core::v1::HTTPGetAction;

pub(crate) const HOOK_AGENT: &str = concat!("kube-lifecycle/1.", keelson_base::kubernetes_minor!());
/// What Go encodes in a path that is not yet validly encoded.
const PATH_RESERVED: &[u8] = b"!\"#%'()*<>?[\\]^`{|}";
/// What Go encodes in a fragment that is not yet validly encoded.
const FRAGMENT_RESERVED: &[u8] = b"\"#%'<>[\\]^`{|}";

/// The parts of a probe's `path` that count. The query keeps its `?`.
struct Parts<'a> {
    path: &'a str,
    query: &'a str,
    fragment: &'a str,
}

/// Reads `text` as a URL. `None` if it is none, in which case all of it is the path.
fn parse(text: &str) -> Option<Parts<'_>> {
    let (url, fragment) = text.split_once('#').unwrap_or((text, ""));
    let (location, query) = url.split_at(url.find('?').unwrap_or(url.len()));
    let is_escape = |rest: &str| {
        rest.get(..2)
            .is_some_and(|hex| hex.bytes().all(|byte| byte.is_ascii_hexdigit()))
    };
    let is_valid = |part: &str| part.split('%').skip(1).all(is_escape);
    let has_control = url.bytes().any(|byte| byte.is_ascii_control());
    (is_valid(location) && is_valid(fragment) && !has_control).then(|| Parts {
        path: without_authority(location),
        query,
        fragment,
    })
}

/// The request target. `path` is read as a URL, of which only the path and the query count.
pub(crate) fn target(path: &str) -> String {
    let target = match parse(path) {
        Some(parts) => encoded(parts.path, PATH_RESERVED) + &escape(parts.query.as_bytes(), b"\"<>"),
        None => escape(path.as_bytes(), PATH_RESERVED),
    };
    format!("/{}", target.strip_prefix('/').unwrap_or(&target))
}

/// The target as it appears in the URL's text, where an empty path stays empty and the fragment follows.
pub(crate) fn shown_target(path: &str) -> String {
    let Some(parts) = parse(path) else {
        return target(path);
    };
    let shown = target(path).split_off(parts.path.is_empty().into());
    match parts.fragment {
        "" => shown,
        fragment => format!("{shown}#{}", encoded(fragment, FRAGMENT_RESERVED)),
    }
}

/// `part` if it is validly encoded, or else all of it encoded anew.
fn encoded(part: &str, reserved: &[u8]) -> String {
    let is_allowed = |byte: u8| byte.is_ascii_graphic() && !b"\"#<>\\^`{|}".contains(&byte);
    match part.bytes().all(is_allowed) {
        true => part.to_owned(),
        false => escape(&unescape(part), reserved),
    }
}

fn without_authority(location: &str) -> &str {
    let is_scheme = |text: &str| {
        text.starts_with(|first: char| first.is_ascii_alphabetic())
            && text
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte))
    };
    let authority = match location.split_once("://") {
        Some((scheme, rest)) if is_scheme(scheme) => Some(rest),
        _ => location.strip_prefix("//").filter(|rest| !rest.starts_with('/')),
    };
    authority.map_or(location, |rest| &rest[rest.find('/').unwrap_or(rest.len())..])
}

/// Percent-encodes `reserved` and everything but visible ASCII.
fn escape(text: &[u8], reserved: &[u8]) -> String {
    let one = |byte: u8| match byte.is_ascii_graphic() && !reserved.contains(&byte) {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    text.iter().copied().map(one).collect()
}

/// Decodes a text in which two hexadecimal digits follow every `%`.
fn unescape(text: &str) -> Vec<u8> {
    let mut parts = text.split('%');
    let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
    for (hex, rest) in parts.filter_map(|part| part.split_at_checked(2)) {
        bytes.extend(u8::from_str_radix(hex, 16).ok());
        bytes.extend(rest.bytes());
    }
    bytes
}

/// The user's headers and the defaults. An empty `Accept` or `User-Agent` removes that header.
pub(crate) fn headers<'a>(
    get: &'a HTTPGetAction,
    address: &'a str,
    agent: &'a str,
    referer: Option<&'a str>,
) -> Vec<(&'a str, &'a str)> {
    let own = get
        .http_headers
        .iter()
        .flatten()
        .map(|header| (header.name.as_str(), header.value.trim_matches([' ', '\t'])));
    let first = |name: &str| {
        own.clone()
            .find(|(key, _)| key.eq_ignore_ascii_case(name))
            .map(|(_, value)| value)
    };
    let mut headers = vec![(
        "Host",
        first("Host").filter(|host| !host.is_empty()).unwrap_or(address),
    )];
    headers.extend(
        Some(("User-Agent", first("User-Agent").unwrap_or(agent))).filter(|(_, agent)| !agent.is_empty()),
    );
    let keeps_accept = first("Accept") != Some("");
    let mut sorted: Vec<_> = own
        .clone()
        .filter(|(name, _)| match name.to_ascii_lowercase().as_str() {
            // The request has no body for the last three to describe.
            "host" | "user-agent" | "content-length" | "transfer-encoding" | "trailer" => false,
            "accept" => keeps_accept,
            _ => true,
        })
        .collect();
    let is_unset = |(name, _): &(&str, &str)| first(name).is_none();
    sorted.extend(Some(("Accept", "*/*")).filter(is_unset));
    sorted.extend(referer.map(|url| ("Referer", url)).filter(is_unset));
    sorted.sort_by_cached_key(|(name, _)| name.to_ascii_lowercase());
    headers.extend(sorted);
    headers.extend(match agent {
        HOOK_AGENT => Some(("Accept-Encoding", "gzip")).filter(is_unset),
        _ => (first("Connection") != Some("close")).then_some(("Connection", "close")),
    });
    headers
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_path_as_a_url() {
        for (path, expected) in [
            ("", "/"),
            ("healthz?a=1#b", "/healthz?a=1"),
            ("http://localhost:9/index.html?a", "/index.html?a"),
            ("https://localhost", "/"),
            ("//host/a", "/a"),
            ("/a/../b//c", "/a/../b//c"),
            ("/to/http://b", "/to/http://b"),
            ("/a%2F[1]", "/a%2F[1]"),
            ("/a b/%2F/é[", "/a%20b///%C3%A9%5B"),
            ("/100%?a", "/100%25%3Fa"),
        ] {
            assert_eq!(target(path), expected, "{path}");
        }
    }

    #[test]
    fn shows_the_fragment_that_is_not_sent() {
        for (path, shown) in [
            ("/x/../y#part", "/x/../y#part"),
            ("/a#", "/a"),
            ("/100%#b", "/100%25%23b"),
            ("/a%23b#c", "/a%23b#c"),
            ("/a#[b] %41!", "/a#%5Bb%5D%20A!"),
            ("/a#100%", "/a%23100%25"),
            ("/a\tb#c", "/a%09b%23c"),
        ] {
            assert_eq!(shown_target(path), shown);
        }
    }

    #[test]
    fn empty_values_remove_default_headers() {
        let sent = |names: &[&str]| {
            let own: Vec<_> = names
                .iter()
                .map(|name| serde_json::json!({"name": name, "value": ""}))
                .collect();
            let get = serde_json::from_value(serde_json::json!({"port": 1, "httpHeaders": own})).unwrap();
            Vec::from_iter(
                headers(&get, "h:1", "probe", None)
                    .iter()
                    .map(|(name, value)| format!("{name}={value}")),
            )
            .join(" ")
        };
        assert_eq!(sent(&[]), "Host=h:1 User-Agent=probe Accept=*/* Connection=close");
        assert_eq!(
            sent(&["accept", "User-Agent", "Host", "X"]),
            "Host=h:1 X= Connection=close"
        );
    }

    #[test]
    fn headers_are_sorted_and_describe_no_body() {
        let own = [
            ("x-b", " padded "),
            ("Content-Length", "5"),
            ("Authorization", "a"),
        ]
        .map(|(name, value)| serde_json::json!({"name": name, "value": value}));
        let get = serde_json::from_value(serde_json::json!({"port": 1, "httpHeaders": own})).unwrap();
        assert_eq!(
            headers(&get, "h:1", HOOK_AGENT, Some("from"))[2..],
            [
                ("Accept", "*/*"),
                ("Authorization", "a"),
                ("Referer", "from"),
                ("x-b", "padded"),
                ("Accept-Encoding", "gzip")
            ]
        );
    }

    #[test]
    fn shows_an_empty_path_without_a_slash() {
        assert_eq!(
            ["?a", "//host", "/", "a"].map(shown_target),
            ["?a", "", "/", "/a"]
        );
    }
}
