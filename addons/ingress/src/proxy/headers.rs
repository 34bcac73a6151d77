//! Reads and rewrites message heads. No I/O.

use std::borrow::Cow;
use std::net::IpAddr;

use http::header::{AUTHORIZATION, CONNECTION, CONTENT_LENGTH, COOKIE, HOST, TE, TRANSFER_ENCODING, UPGRADE};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Uri, Version};
use ipnet::IpNet;

use crate::routing::backend::Protocol;
use crate::routing::options::login::Login;
use crate::routing::snippet::HeaderChange;

static FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
static FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
static FORWARDED_PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
static FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
static REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");

pub(super) const CERTIFICATE_HEADERS: [&str; 4] = [
    "ssl-client-verify",
    "ssl-client-subject-dn",
    "ssl-client-issuer-dn",
    "ssl-client-cert",
];

/// Where a request comes from.
#[derive(Clone)]
pub struct Origin {
    pub ip: IpAddr,
    pub https: bool,
    ip_text: HeaderValue,
    pub(super) via_trusted_proxy: bool,
}

impl Origin {
    pub fn new(ip: IpAddr, https: bool) -> Self {
        let ip = ip.to_canonical();
        let ip_text = ip
            .to_string()
            .try_into()
            .expect("an address is a valid header value");
        Self {
            ip,
            https,
            ip_text,
            via_trusted_proxy: false,
        }
    }

    /// The client behind this peer: the last address in `X-Forwarded-For` that is not a trusted proxy.
    /// Returns `None` if that entry is malformed.
    pub fn resolve(&self, headers: &HeaderMap, trusted: &[IpNet]) -> Option<Cow<'_, Self>> {
        let is_trusted = |ip: IpAddr| trusted.iter().any(|network| network.contains(&ip.to_canonical()));
        if !is_trusted(self.ip) {
            return Some(Cow::Borrowed(self));
        }
        let mut hops = tokens(headers, &FORWARDED_FOR);
        let mut ip = self.ip;
        while is_trusted(ip)
            && let Some(hop) = hops.next_back()
        {
            ip = hop
                .parse()
                .or_else(|_| hop.parse().map(|with_port: std::net::SocketAddr| with_port.ip()))
                .ok()?;
        }
        let https = tokens(headers, &FORWARDED_PROTO)
            .next()
            .map_or(self.https, |scheme| scheme == "https");
        Some(Cow::Owned(Self {
            via_trusted_proxy: true,
            ..Self::new(ip, https)
        }))
    }
}

/// The items of a comma-separated header. An item that is not UTF-8 reads as empty.
fn tokens<'a>(
    headers: &'a HeaderMap,
    name: &HeaderName,
) -> impl DoubleEndedIterator<Item = &'a str> + use<'a> {
    let items = headers
        .get_all(name)
        .into_iter()
        .flat_map(|value| value.as_bytes().split(|byte| *byte == b','));
    items.map(|item| str::from_utf8(item.trim_ascii()).unwrap_or_default())
}

/// The requested host and port, as the client wrote them. `None` if missing or ambiguous.
pub fn authority(head: &Parts) -> Option<HeaderValue> {
    let mut hosts = head.headers.get_all(HOST).iter();
    match (head.uri.authority(), hosts.next(), hosts.next()) {
        (Some(authority), ..) => authority.as_str().try_into().ok(),
        (None, Some(host), None) => Some(host.clone()),
        (None, None, _) if head.version == Version::HTTP_10 => Some(HeaderValue::from_static("")),
        _ => None,
    }
}

/// Splits an authority into its normalized host and its port.
pub fn split_authority(authority: &HeaderValue) -> Option<(Cow<'_, str>, Option<u16>)> {
    let text = authority.to_str().ok()?;
    let (host, port) = match text.rsplit_once(':') {
        Some((host, "")) => (host, None),
        Some((_, port)) if port.starts_with('+') => return None,
        Some((host, port)) if !text.ends_with(']') => (host, Some(port.parse().ok()?)),
        _ => (text, None),
    };
    let punctuation = if host.starts_with('[') {
        &b"[:.]"[..]
    } else {
        b".-_"
    };
    if !host
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || punctuation.contains(&byte))
    {
        return None;
    }
    if matches!(host, "" | ".") && !text.is_empty() || host.as_bytes().windows(2).any(|pair| pair == b"..") {
        return None;
    }
    let mut host = Cow::Borrowed(host.trim_end_matches('.'));
    if host.bytes().any(|byte| byte.is_ascii_uppercase()) {
        host.to_mut().make_ascii_lowercase();
    }
    Some((host, port))
}

/// The protocol that the client wants to switch to. A tunnel that carries HTTP would bypass the routing rules.
pub fn requested_upgrade(head: &Parts) -> Option<HeaderValue> {
    let protocol = head
        .headers
        .get(UPGRADE)
        .filter(|_| head.version == Version::HTTP_11)?;
    let name = protocol.to_str().ok()?.to_ascii_lowercase();
    let carries_http = ["h2", "http", "tls"].iter().any(|part| name.contains(part));
    (!carries_http).then(|| protocol.clone())
}

/// Removes the headers that apply to one connection only, and those that `also` selects.
pub fn remove_hop_by_hop(headers: &mut HeaderMap, also: impl Fn(&str) -> bool) {
    let (mut names, mut has_connection) = (Vec::new(), false);
    for (name, value) in &*headers {
        match name.as_str() {
            "connection" if value == "keep-alive" => has_connection = true,
            "connection" => {
                has_connection = true;
                let listed = value.as_bytes().split(|byte| *byte == b',');
                let listed = listed.filter_map(|token| HeaderName::from_bytes(token.trim_ascii()).ok());
                names.extend(listed.filter(|name| name != CONTENT_LENGTH));
            }
            "transfer-encoding" => names.extend([TRANSFER_ENCODING, CONTENT_LENGTH]),
            "keep-alive" | "proxy-connection" | "te" | "upgrade" => names.push(name.clone()),
            other if also(other) => names.push(name.clone()),
            _ => {}
        }
    }
    if has_connection {
        headers.remove(CONNECTION);
    }
    for name in names {
        headers.remove(name);
    }
}

/// Also removes the spellings with `_` for `-`, which CGI does not tell apart.
pub fn remove_every_spelling(headers: &mut HeaderMap, name: &str) {
    let fold = |byte| if byte == b'_' { b'-' } else { byte };
    let is_same = |other: &&HeaderName| other.as_str().bytes().map(fold).eq(name.bytes().map(fold));
    for name in Vec::from_iter(headers.keys().filter(is_same).cloned()) {
        headers.remove(name);
    }
}

pub fn change(headers: &mut HeaderMap, changes: &[HeaderChange]) {
    for change in changes {
        match change {
            HeaderChange::Add(name, value) => _ = headers.append(name, value.clone()),
            HeaderChange::Remove(name) => _ = headers.remove(name),
        }
    }
}

/// Like `change`, but the client cannot keep a removed header by spelling it differently.
pub(super) fn change_request(headers: &mut HeaderMap, changes: &[HeaderChange]) {
    for change in changes {
        match change {
            HeaderChange::Add(name, value) => _ = headers.append(name, value.clone()),
            HeaderChange::Remove(name) => remove_every_spelling(headers, name.as_str()),
        }
    }
}

/// Replaces the client's password and its claims about its identity by the authenticator's `answer`.
pub(super) fn set_identity(headers: &mut HeaderMap, login: &Login, answer: Option<&HeaderMap>) {
    if login.passwords().is_some() {
        headers.remove(AUTHORIZATION);
    }
    let names = login.response_headers.iter().filter(|_| login.url.is_some());
    names
        .clone()
        .for_each(|name| remove_every_spelling(headers, name.as_str()));
    for name in names {
        for value in answer.into_iter().flat_map(|answer| answer.get_all(name)) {
            headers.append(name, value.clone());
        }
    }
}

/// Whether backends take this header for a proxy's statement. CGI reads `_` as `-`.
fn is_forwarding_header(name: &str) -> bool {
    if name.contains('_') {
        return is_forwarding_header(&name.replace('_', "-"));
    }
    name.starts_with("x-forwarded-")
        || matches!(name, "forwarded" | "x-real-ip" | "x-scheme")
        || CERTIFICATE_HEADERS.contains(&name)
}

/// Removes all of a proxy's statements. Returns them without those about a certificate, whose CA a tenant can choose.
pub(super) fn take_forwarded(headers: &mut HeaderMap) -> HeaderMap {
    let mut taken = HeaderMap::new();
    let names = headers.keys().filter(|name| is_forwarding_header(name.as_str()));
    for name in Vec::from_iter(names.cloned()) {
        if let Some(value) = headers.remove(&name)
            && !CERTIFICATE_HEADERS.contains(&name.as_str())
        {
            taken.insert(name, value);
        }
    }
    taken
}

/// Some backends merge a request's trailers into its headers.
pub fn clean_trailers(trailers: &mut HeaderMap, login: &Login) {
    set_identity(trailers, login, None);
    remove_hop_by_hop(trailers, |name| name == "proxy" || is_forwarding_header(name));
}

/// Replaces the client's hop-by-hop and forwarding headers with ours.
pub fn set_forwarded(headers: &mut HeaderMap, origin: &Origin, authority: &HeaderValue, port: Option<u16>) {
    let trailers = tokens(headers, &TE).any(|token| token.eq_ignore_ascii_case("trailers"));
    // hyper answers `Expect` itself, and CGI would turn `Proxy` into HTTP_PROXY.
    remove_hop_by_hop(headers, |name| {
        matches!(name, "expect" | "proxy")
            || (!origin.via_trusted_proxy || name.contains('_')) && is_forwarding_header(name)
    });
    if trailers {
        headers.insert(TE, HeaderValue::from_static("trailers"));
    }
    let (scheme, default_port) = if origin.https {
        ("https", "443")
    } else {
        ("http", "80")
    };
    headers.insert(&FORWARDED_FOR, origin.ip_text.clone());
    headers.insert(&REAL_IP, origin.ip_text.clone());
    headers.insert(&FORWARDED_PROTO, HeaderValue::from_static(scheme));
    if !authority.is_empty() {
        headers
            .entry(&FORWARDED_HOST)
            .or_insert_with(|| authority.clone());
    }
    headers
        .entry(&FORWARDED_PORT)
        .or_insert_with(|| port.map_or(HeaderValue::from_static(default_port), HeaderValue::from));
}

/// Converts a request head to the backend's HTTP version.
pub fn convert(head: &mut Parts, authority: &HeaderValue, protocol: Protocol, has_body: bool) -> Option<()> {
    if protocol.http2 {
        let uri = Uri::builder()
            .scheme(if protocol.tls { "https" } else { "http" })
            .authority(authority.as_bytes());
        head.uri = uri
            .path_and_query(head.uri.path_and_query()?.clone())
            .build()
            .ok()?;
        head.headers.remove(HOST);
        head.version = Version::HTTP_2;
        return Some(());
    }
    if head.uri.authority().is_some() {
        head.uri = head.uri.path_and_query()?.clone().into();
    }
    if head.version == Version::HTTP_2 && head.headers.contains_key(COOKIE) {
        let cookies: Vec<_> = head
            .headers
            .get_all(COOKIE)
            .iter()
            .map(HeaderValue::as_bytes)
            .collect();
        let joined = cookies.join(&b"; "[..]).try_into().ok()?;
        head.headers.insert(COOKIE, joined);
    }
    if !has_body
        && head
            .headers
            .get(CONTENT_LENGTH)
            .is_some_and(|length| length != "0")
    {
        return None;
    }
    if has_body && !head.headers.contains_key(CONTENT_LENGTH) {
        // Otherwise hyper would drop the body of a GET.
        head.headers
            .insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
    }
    head.headers.insert(HOST, authority.clone());
    head.version = Version::HTTP_11;
    Some(())
}
