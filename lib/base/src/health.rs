//! `/healthz`, `/livez`, `/readyz`, `/metrics` and `/version`, answered as upstream's components answer.
//!
//! `respond` is pure over its checks; `serve` is the small server for components that have no other one.

mod condition;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use tokio::net::{TcpListener, TcpStream};

pub use condition::{Condition, failed_checks, failure_reason};

use crate::Shutdown;
use crate::listener::{self, Connection, Policy};
use crate::metrics::{CONTENT_TYPE, Registry};

/// Connections a health server keeps open at once.
pub const CONNECTIONS_MAX: usize = 64;

/// `Ok`, or why not.
pub type Check = Arc<dyn Fn() -> Result<(), String> + Send + Sync>;

/// Which endpoints ask a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scope {
    All,
    /// All but `/livez`: what takes its time after the start.
    Started,
    /// `/readyz` alone.
    Ready,
}

/// The named checks of a component, and how they went.
#[derive(Clone)]
pub struct Checks {
    checks: Vec<(String, Scope, Check)>,
    results: Results,
}

impl Default for Checks {
    fn default() -> Self {
        let checks = Self {
            checks: Vec::new(),
            results: Results::default(),
        };
        checks.live("ping", || Ok(()))
    }
}

impl Checks {
    /// A check of liveness; it counts everywhere.
    pub fn live(self, name: &str, check: impl Fn() -> Result<(), String> + Send + Sync + 'static) -> Self {
        self.with(name, Scope::All, check)
    }

    /// A check of what is done after the start; it counts for health and readiness.
    pub fn started(self, name: &str, check: impl Fn() -> Result<(), String> + Send + Sync + 'static) -> Self {
        self.with(name, Scope::Started, check)
    }

    /// A check of readiness alone.
    pub fn ready(self, name: &str, check: impl Fn() -> Result<(), String> + Send + Sync + 'static) -> Self {
        self.with(name, Scope::Ready, check)
    }

    /// One that has the name of another takes its place.
    fn with(
        mut self,
        name: &str,
        scope: Scope,
        check: impl Fn() -> Result<(), String> + Send + Sync + 'static,
    ) -> Self {
        self.checks.retain(|(known, _, _)| known != name);
        self.checks.push((name.to_owned(), scope, Arc::new(check)));
        self
    }

    /// The checks of an endpoint, which counts each that it asks.
    fn of<'a>(&'a self, endpoint: &'a str) -> impl Iterator<Item = (&'a str, &'a Check)> {
        let counts = move |scope: Scope| match scope {
            Scope::All => true,
            Scope::Started => endpoint != "livez",
            Scope::Ready => endpoint == "readyz",
        };
        let own = self.checks.iter().filter(move |(_, scope, _)| counts(*scope));
        own.map(|(name, _, check)| (&**name, check))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct CheckLabels {
    name: String,
    r#type: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ResultLabels {
    #[prometheus(flatten)]
    of: CheckLabels,
    status: &'static str,
}

/// What `/metrics/slis` tells.
#[derive(Clone)]
struct Results {
    registry: Registry,
    last: Family<CheckLabels, Gauge>,
    all: Family<ResultLabels, Counter>,
}

impl Default for Results {
    fn default() -> Self {
        let results = Self {
            registry: Registry::default(),
            last: Family::default(),
            all: Family::default(),
        };
        results.registry.register(
            "kubernetes_healthcheck",
            "This metric records the result of a single healthcheck",
            results.last.clone(),
        );
        results.registry.register(
            "kubernetes_healthchecks",
            "This metric records the results of all healthcheck",
            results.all.clone(),
        );
        results
    }
}

impl Results {
    fn count(&self, endpoint: &str, name: &str, passed: bool) {
        let of = CheckLabels {
            name: name.to_owned(),
            r#type: endpoint.to_owned(),
        };
        self.last.get_or_create(&of).set(i64::from(passed));
        let status = if passed { "success" } else { "error" };
        self.all.get_or_create(&ResultLabels { of, status }).inc();
    }
}

/// The answer to a health, metrics or version path; `None` for any other path.
pub fn respond(
    path: &str,
    query: Option<&str>,
    checks: &Checks,
    metrics: &Registry,
) -> Option<Response<Full<Bytes>>> {
    match path {
        "/metrics" => return Some(text(StatusCode::OK, CONTENT_TYPE, metrics.render())),
        "/metrics/slis" => {
            let results = checks.results.registry.render_registered();
            return Some(text(StatusCode::OK, CONTENT_TYPE, results));
        }
        "/version" => return Some(text(StatusCode::OK, "application/json", version())),
        _ => {}
    }
    let path = path.trim_start_matches('/');
    let (endpoint, one) = match path.split_once('/') {
        Some((endpoint, one)) => (endpoint, Some(one)),
        None => (path, None),
    };
    if !["healthz", "livez", "readyz"].contains(&endpoint) {
        return None;
    }
    let (status, body) = match one {
        Some(one) => single(endpoint, one, checks),
        None => all(endpoint, query.unwrap_or(""), checks),
    };
    let mut response = text(status, "text/plain; charset=utf-8", body);
    let (name, value) = (
        http::header::X_CONTENT_TYPE_OPTIONS,
        http::HeaderValue::from_static("nosniff"),
    );
    response.headers_mut().insert(name, value);
    Some(response)
}

/// One check by its name: who asks for it is told the reason.
fn single(endpoint: &str, one: &str, checks: &Checks) -> (StatusCode, String) {
    match checks.of(endpoint).find(|(name, _)| *name == one) {
        None => (StatusCode::NOT_FOUND, "404 page not found\n".to_owned()),
        Some((_, check)) => match check() {
            Ok(()) => (StatusCode::OK, "ok".to_owned()),
            Err(why) => {
                let body = format!("internal server error: {why}\n");
                (StatusCode::INTERNAL_SERVER_ERROR, body)
            }
        },
    }
}

/// As `respond`, and 404 for any other path.
pub fn answer(path: &str, query: Option<&str>, checks: &Checks, metrics: &Registry) -> Response<Full<Bytes>> {
    respond(path, query, checks, metrics).unwrap_or_else(not_found)
}

fn not_found() -> Response<Full<Bytes>> {
    text(
        StatusCode::NOT_FOUND,
        "text/plain; charset=utf-8",
        "404 page not found\n".to_owned(),
    )
}

fn all(endpoint: &str, query: &str, checks: &Checks) -> (StatusCode, String) {
    let excluded = query.split('&').filter_map(|pair| pair.strip_prefix("exclude="));
    // All that is ever escaped in a check's name.
    let mut excluded: BTreeSet<String> = excluded
        .map(|name| name.replace("%2F", "/").replace("%2f", "/"))
        .collect();
    let requested = excluded.clone();
    let verbose = query
        .split('&')
        .any(|pair| pair == "verbose" || pair.starts_with("verbose="));
    let (mut lines, mut failed) = (String::new(), false);
    for (name, check) in checks.of(endpoint) {
        if excluded.remove(name) {
            lines.push_str(&format!("[+]{name} excluded: ok\n"));
            continue;
        }
        if let Some(group) = group_of(name).filter(|group| requested.contains(group)) {
            lines.push_str(&format!("[+]{name} excluded with {group}: ok\n"));
            continue;
        }
        let outcome = check();
        checks.results.count(endpoint, name, outcome.is_ok());
        match outcome {
            Ok(()) => lines.push_str(&format!("[+]{name} ok\n")),
            Err(why) => {
                // Upstream withholds reasons from the body; the log has them.
                tracing::debug!(endpoint, check = name, why, "health check failed");
                lines.push_str(&format!("[-]{name} failed: reason withheld\n"));
                failed = true;
            }
        }
    }
    if !excluded.is_empty() {
        let names: Vec<String> = excluded.iter().map(|name| format!("{name:?}")).collect();
        let names = names.join(",");
        lines.push_str(&format!(
            "warn: some health checks cannot be excluded: no matches for {names}\n"
        ));
    }
    match (failed, verbose) {
        (true, _) => (
            StatusCode::INTERNAL_SERVER_ERROR,
            format!("{lines}{endpoint} check failed\n"),
        ),
        (false, true) => (StatusCode::OK, format!("{lines}{endpoint} check passed\n")),
        (false, false) => (StatusCode::OK, "ok".to_owned()),
    }
}

/// The check of the main store, which stands for those of further stores too: `etcd-readiness` for `etcd-override-readiness-0`.
fn group_of(check: &str) -> Option<String> {
    let (name, _index) = check.rsplit_once('-')?;
    name.contains("-override").then(|| name.replace("-override", ""))
}

fn version() -> String {
    let (minor, full) = (crate::version::MINOR, crate::version::FULL);
    format!(
        "{{\"major\":\"1\",\"minor\":\"{minor}\",\"gitVersion\":\"{full}\",\"platform\":\"linux/amd64\"}}\n"
    )
}

fn text(status: StatusCode, content_type: &str, body: String) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(Bytes::from(body)));
    *response.status_mut() = status;
    if let Ok(value) = content_type.parse() {
        response.headers_mut().insert(http::header::CONTENT_TYPE, value);
    }
    response
}

/// Serves the paths above to anybody until shutdown, without TLS.
pub async fn serve(listener: TcpListener, checks: Checks, metrics: Registry, shutdown: Shutdown) {
    let state = Arc::new((checks, metrics));
    let policy = Policy::new(CONNECTIONS_MAX);
    listener::accept(listener, policy, shutdown, |stream, connection| {
        serve_connection(stream, connection, state.clone())
    })
    .await;
}

async fn serve_connection(stream: TcpStream, connection: Connection, state: Arc<(Checks, Registry)>) {
    let handler = move |request: Request<Incoming>| {
        let uri = request.uri();
        std::future::ready(answer(uri.path(), uri.query(), &state.0, &state.1))
    };
    connection.serve_http(stream, handler).await;
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;

    use super::*;

    fn checks() -> Checks {
        Checks::default()
            .live("loop", || Ok(()))
            .started("hook/roles", || Ok(()))
            .ready("synced", || Err("informers have not synced".to_owned()))
    }

    async fn ask(checks: &Checks, path: &str) -> (u16, String) {
        let (path, query) = path
            .split_once('?')
            .map_or((path, None), |(path, query)| (path, Some(query)));
        let Some(answer) = respond(path, query, checks, &Registry::default()) else {
            return (0, String::new());
        };
        let status = answer.status().as_u16();
        let body = answer.into_body().collect().await.unwrap().to_bytes();
        (status, String::from_utf8(body.to_vec()).unwrap())
    }

    #[tokio::test]
    async fn answers_are_upstreams() {
        let failed = "[+]ping ok\n[+]loop ok\n[+]hook/roles ok\n[-]synced failed: reason withheld\n\
            readyz check failed\n";
        let unknown = "[+]ping ok\n[+]loop excluded: ok\n\
                       warn: some health checks cannot be excluded: no matches for \"a\",\"b\"\nlivez check passed\n";
        for (path, status, body) in [
            ("/livez", 200, "ok"),
            (
                "/livez?verbose",
                200,
                "[+]ping ok\n[+]loop ok\nlivez check passed\n",
            ),
            ("/livez?verbose&exclude=b&exclude=a&exclude=loop", 200, unknown),
            ("/healthz", 200, "ok"),
            ("/readyz", 500, failed),
            ("/readyz?exclude=synced&exclude=hook%2Froles", 200, "ok"),
            ("/readyz/hook/roles", 200, "ok"),
            (
                "/readyz/synced",
                500,
                "internal server error: informers have not synced\n",
            ),
            ("/livez/synced", 404, "404 page not found\n"),
            ("/other", 0, ""),
        ] {
            assert_eq!(ask(&checks(), path).await, (status, body.to_owned()), "{path}");
        }
    }

    #[tokio::test]
    async fn excludes_further_stores_with_the_main_one() {
        let down = || Err("down".to_owned());
        let checks = Checks::default().live("etcd", down).live("etcd-override-0", down);
        let checks = checks
            .ready("etcd-readiness", down)
            .ready("etcd-override-readiness-0", down);
        assert_eq!(ask(&checks, "/livez?exclude=etcd").await.0, 200);
        assert_eq!(ask(&checks, "/readyz?exclude=etcd").await.0, 500);
        assert_eq!(
            ask(&checks, "/readyz?exclude=etcd&exclude=etcd-readiness")
                .await
                .0,
            200
        );
    }

    #[tokio::test]
    async fn answers_while_another_source_floods_the_port() {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        tokio::spawn(serve(
            listener,
            checks(),
            Registry::default(),
            Shutdown::default(),
        ));
        let mut held = Vec::new();
        for _ in 0..CONNECTIONS_MAX + 8 {
            let socket = tokio::net::TcpSocket::new_v4().unwrap();
            socket.bind(([127, 0, 0, 2], 0).into()).unwrap();
            held.push(socket.connect(address).await.unwrap());
        }
        let (mut other, mut text) = (TcpStream::connect(address).await.unwrap(), String::new());
        other.write_all(b"GET /livez HTTP/1.0\r\n\r\n").await.unwrap();
        // Shorter than the header timeout, which would free the slots.
        let patience = std::time::Duration::from_secs(20);
        tokio::time::timeout(patience, other.read_to_string(&mut text))
            .await
            .unwrap()
            .unwrap();
        assert!(text.ends_with("\r\n\r\nok"), "{text}");
    }

    #[tokio::test]
    async fn results_are_told_as_indicators() {
        let checks = checks();
        for _ in 0..2 {
            ask(&checks, "/readyz").await;
        }
        let (status, text) = ask(&checks, "/metrics/slis").await;
        assert_eq!(status, 200);
        for line in [
            "kubernetes_healthcheck{name=\"synced\",type=\"readyz\"} 0\n",
            "kubernetes_healthcheck{name=\"ping\",type=\"readyz\"} 1\n",
            "kubernetes_healthchecks_total{name=\"synced\",type=\"readyz\",status=\"error\"} 2\n",
        ] {
            assert!(text.contains(line), "{line}{text}");
        }
        assert!(!text.contains("process_"), "{text}");
    }
}
